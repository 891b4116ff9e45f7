//! What the answers of a pool say about a change of the keyring.

use tribune_gossip::KeyAction;
use tribune_gossip_driver::keys::PoolReport;
use tribune_operations::keyring::PoolOutcome;
use tribune_state::Secret;

/// Three nodes use the key `[0]`, and `silent` of them do not answer.
fn outcome(silent: usize, counts: Option<(usize, usize)>) -> PoolOutcome {
    let keys = Secret::new(
        counts
            .map(|counts| ("AA==".into(), counts))
            .into_iter()
            .collect(),
    );
    let messages = Default::default();
    let report = PoolReport {
        is_wan: false,
        nodes: 3,
        failed: 0,
        silent,
        messages,
        keys,
    };
    PoolOutcome {
        datacenter: "west".into(),
        report: Ok(report),
    }
}

#[test]
fn a_pool_follows_only_if_each_of_its_agents_can() {
    let lacking = "nodes cannot follow: Requested key is not in the keyring";
    let using = "nodes cannot follow: Removing the primary key is not allowed";
    for (action, key, silent, counts, expected) in [
        (KeyAction::Use, 0, 0, (3, 0), None),
        (KeyAction::Use, 0, 0, (2, 0), Some(format!("1/3 {lacking}"))),
        (KeyAction::Use, 1, 0, (3, 3), Some(format!("3/3 {lacking}"))),
        (KeyAction::Remove, 0, 0, (3, 0), None),
        (KeyAction::Remove, 1, 0, (3, 3), None),
        (
            KeyAction::Remove,
            0,
            0,
            (3, 1),
            Some(format!("1/3 {using}")),
        ),
        (
            KeyAction::Remove,
            0,
            1,
            (2, 0),
            Some("2/3 nodes reported success".to_owned()),
        ),
    ] {
        let expected: Vec<_> = expected
            .map(|why| format!("west (LAN) error: {why}"))
            .into_iter()
            .collect();
        assert_eq!(
            outcome(silent, Some(counts)).obstacles(action, &[key]),
            expected
        );
    }
}

#[test]
fn only_agents_that_confirm_a_change_count_as_changed() {
    assert_eq!(outcome(0, None).change().unwrap(), "west (LAN)");
    assert_eq!(
        outcome(1, None).change().unwrap(),
        "west (LAN) on 2/3 nodes"
    );
    assert_eq!(outcome(3, None).change(), None);
    assert_eq!(
        outcome(1, Some((2, 0))).change(),
        None,
        "the server has only listed the keys"
    );
}
