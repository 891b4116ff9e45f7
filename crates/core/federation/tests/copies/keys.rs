//! Copies of the keys below `app/`.

use tribune_state::Refusal;
use tribune_state::history::{HistoryCommand, KeyOrPrefix, Limits};
use tribune_state::replication::ConflictKind::{Differs, OnlyHere};
use tribune_state::replication::RowId;

use super::*;

fn copier() -> Datacenter {
    let mut west = Datacenter::new("west", 2);
    west.settings
        .key_sources
        .insert("app/".into(), "east".to_owned());
    west
}

fn value<'a>(datacenter: &'a Datacenter, key: &str) -> Option<&'a [u8]> {
    datacenter.view.kv().get(&key.into()).map(|row| row.value())
}

#[test]
fn a_first_copy_keeps_own_keys_and_only_those_can_be_deleted() {
    let mut east = Datacenter::new("east", 1);
    let mut west = copier();
    east.set("app/both", "east");
    west.set("app/both", "west");
    west.set("app/own", "west");
    west.copy(&east);
    assert_eq!(
        (value(&west, "app/both").unwrap(), west.conflicts()),
        (&b"west"[..], vec![Differs, OnlyHere])
    );

    let is_refused = |outcome| matches!(outcome, Outcome::Refused(Refusal::Conflict(_)));
    assert!(is_refused(west.set("app/new", "")));
    assert!(is_refused(
        west.write(Command::Kv(KvCommand::Delete("app/both".into())))
    ));
    assert!(is_refused(
        west.write(Command::Kv(KvCommand::DeleteTree("".into())))
    ));
    assert!(!is_refused(west.set("other", "")));
    west.write(Command::Kv(KvCommand::Delete("app/own".into())));
    assert_eq!(
        (value(&west, "app/own"), west.conflicts()),
        (None, vec![Differs])
    );

    west.copy(&east);
    east.set("app/both", "again");
    west.copy(&east);
    assert_eq!(
        (value(&west, "app/both").unwrap(), west.conflicts()),
        (&b"again"[..], vec![])
    );
}

#[test]
fn a_purge_and_a_history_that_is_turned_off_reach_the_copy() {
    let mut east = Datacenter::new("east", 1);
    let mut west = copier();
    for value in ["old", "new"] {
        east.set("app/secret", value);
        west.copy(&east);
    }
    assert!(west.view.has_old_values("app/"));
    east.write(Command::History(HistoryCommand::Purge(KeyOrPrefix::key(
        "app/secret",
    ))));
    west.copy(&east);
    assert!(!west.view.has_old_values("app/"));

    let off = Limits {
        changes: 0,
        ..Limits::default()
    };
    east.write(Command::History(HistoryCommand::Limit(
        "app/x/".into(),
        Some(off),
    )));
    west.copy(&east);
    assert!(west.view.is_history_off(b"app/x/a") && !west.view.is_history_off(b"app/a"));
}

#[test]
fn the_parts_of_a_plan_take_effect_together_and_only_once() {
    let mut east = Datacenter::new("east", 1);
    let mut west = copier();
    let scope = CopyScope::Keys("app/".into());
    for key in ["app/a", "app/b"] {
        east.set(key, &"x".repeat(200 << 10));
    }
    west.obey("east");
    let mut follower = Follower::new(scope, "east", Duration::ZERO);
    let FollowStep::Ask(query, None) = follower.step(west.context(), FollowInput::Woken) else {
        panic!("the follower does not ask for the rows");
    };
    let changes = FollowInput::Changes(Some(east.answer(query)));
    let FollowStep::Store(parts) = follower.step(west.context(), changes) else {
        panic!("the follower does not store the rows");
    };
    let [first, last] = <[Command; 2]>::try_from(parts).unwrap();
    let has_key = |it: &Datacenter| it.view.copied_row(&RowId::Key("app/a".into())).is_some();
    for (part, is_stored, is_visible) in [
        (&last, false, false),
        (&first, true, false),
        (&last, true, true),
        (&first, false, true),
    ] {
        assert_eq!(
            (west.write(part.clone()), has_key(&west)),
            (Outcome::Flag(is_stored), is_visible)
        );
    }
}

#[test]
fn only_a_purge_moves_the_write_that_an_erasure_waits_for() {
    let mut east = Datacenter::new("east", 1);
    let mut west = copier();
    let has_erased = |east: &Datacenter, west: &Datacenter| {
        let seen = west.view.copies().seen(&CopyScope::Keys("app/".into()));
        seen.knows(&RowId::Key("app/secret".into()), east.view.last_erasure())
    };
    east.set("app/secret", "old");
    west.copy(&east);
    east.set("app/secret", "new");
    assert!(has_erased(&east, &west));
    east.write(Command::History(HistoryCommand::Purge(KeyOrPrefix::key(
        "app/secret",
    ))));
    assert!(!has_erased(&east, &west));
    west.copy(&east);
    assert!(has_erased(&east, &west));
}
