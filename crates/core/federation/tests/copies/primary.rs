//! Who believes a promotion, when a setting counts, and what stops a takeover.

use tribune_federation::{
    OwnershipReconciler, ReconcileStep, newer_claim, ownership_after_config_change,
};
use tribune_state::acl::templates::MANAGEMENT_ID;
use tribune_state::cluster_settings::ServerRow;
use tribune_state::replication::ConflictKind::Replaced;
use tribune_state::replication::CopyCommand;

use super::*;

/// The obstacle for a datacenter whose settings name itself.
fn obstacle(datacenter: &mut Datacenter, peer: &Datacenter) -> Option<String> {
    let ownership = Ownership {
        is_taking_over: true,
        ..datacenter.context().ownership()
    };
    datacenter.write_all(vec![datacenter.context().reconcile(ownership)]);
    let mut reconciler = OwnershipReconciler::default();
    let step = reconciler.surveyed(datacenter.context(), &[peer.peer()]);
    assert_eq!(
        matches!(step, ReconcileStep::CatchUp(_)),
        reconciler.obstacle().is_none()
    );
    reconciler.obstacle().map(str::to_owned)
}

#[test]
fn a_promotion_is_believed_only_with_the_secret_of_a_manager() {
    let (mut east, mut west) = pair();
    east.create(token_with_policy(3, MANAGEMENT_ID));
    east.settings.replication_token = Default::default();
    let mut stranger = west.clone();
    west.copy(&east);
    for (candidate, is_believed) in [(&mut stranger, false), (&mut west, true)] {
        promote(candidate);
        assert_eq!(
            newer_claim(east.context(), &[candidate.peer()]).is_some(),
            is_believed
        );
    }
}

#[test]
fn a_new_setting_counts_once_most_servers_have_it() {
    let mut east = Datacenter::new("east", 1);
    for raft_id in 1..=3 {
        east.write(Command::System(SystemCommand::PutServer(Box::new(
            ServerRow {
                raft_id,
                node_id: Uuid::from_u64_pair(1, raft_id),
                name: format!("server-{raft_id}").as_str().into(),
                address: format!("10.0.0.{raft_id}:8300"),
                version: String::new(),
                level: LEVEL_MAX,
                boot_count: 1,
            },
        ))));
    }
    for (raft_id, expected) in [(2, "east"), (3, "west")] {
        let configured = CopyCommand::Configured {
            raft_id,
            primary: "west".to_owned(),
        };
        east.write(Command::Copies(Box::new(configured)));
        if let ReconcileStep::Write(write) =
            OwnershipReconciler::default().step(east.context(), None, false)
        {
            east.write(write);
        }
        assert_eq!(east.context().primary(), expected);
    }
}

#[test]
fn a_setting_does_not_promote_a_datacenter_with_only_some_tokens() {
    let (east, mut west) = pair();
    assert_eq!(obstacle(&mut west.clone(), &east), None);
    west.settings.has_all_tokens = false;
    assert!(
        obstacle(&mut west, &east)
            .unwrap()
            .contains("only the tokens that were used")
    );
}

fn with_two_changes() -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    west.obey("west");
    east.describe(role(2, "ops"), "east");
    west.describe(role(2, "ops"), "west");
    (east, west)
}

#[test]
fn a_setting_does_not_drop_the_record_of_a_replaced_row() {
    let (mut east, west) = with_two_changes();
    east.copy(&west);
    assert!(
        obstacle(&mut east, &west)
            .unwrap()
            .contains("tribune operator copies")
    );
}

#[test]
fn catching_up_leaves_a_row_that_both_have_changed_for_the_other_to_name() {
    let (mut east, mut west) = with_two_changes();
    west.revoke(1);
    east.obey("west");
    let query = promotion::query(east.context(), &CopyScope::Access, "west");
    let answer = west.answer(query.clone());
    east.write_all(promotion::catch_up(east.context(), ("west", &query), &answer).unwrap());
    promote(&mut east);
    assert_eq!(
        (east.description(AclKind::Role, 2), east.has_token(1)),
        ("east", false)
    );
    west.copy(&east);
    assert_eq!(west.conflicts(), [Replaced]);
}

#[test]
fn of_two_promotions_in_a_split_one_follows_the_other() {
    let (east, mut west) = pair();
    let mut north = Datacenter::new("north", 3);
    north.copy(&east);
    promote(&mut west);
    promote(&mut north);
    follow_claim_of(&mut west, &north);
    follow_claim_of(&mut north, &west);
    assert_eq!(
        [west.context().primary(), north.context().primary()],
        ["west"; 2]
    );
}

#[test]
fn a_promotion_leaves_a_secondary_its_own_tokens() {
    let (_, mut west) = pair();
    let mut north = Datacenter::new("north", 3);
    north.settings.replication_token = Default::default();
    north.obey("east");
    promote(&mut west);
    follow_claim_of(&mut north, &west);
    assert_eq!(
        (north.context().primary(), north.context().has_own_tokens()),
        ("west", true)
    );
}

#[test]
fn a_setting_that_is_read_after_the_next_promotion_does_not_undo_it() {
    let (mut east, mut west) = pair();
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    let mut at_once = east.clone();
    promote(&mut east);
    assert_eq!(
        ownership_after_config_change(east.context(), "west").primary,
        "east"
    );
    let ownership = ownership_after_config_change(at_once.context(), "west");
    at_once.write_all(vec![at_once.context().reconcile(ownership)]);
    assert!(ownership_after_config_change(at_once.context(), "east").is_taking_over);
}

#[test]
fn a_setting_that_comes_too_late_is_named() {
    let (mut east, mut west) = pair();
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    assert_eq!(east.context().ignored_setting(), None);
    promote(&mut east);
    follow_claim_of(&mut west, &east);
    assert_eq!(west.context().ignored_setting(), None);
    west.write_all(vec![
        west.context()
            .reconcile(ownership_after_config_change(west.context(), "west")),
    ]);
    assert!(
        west.context()
            .ignored_setting()
            .unwrap()
            .contains("operator promote west")
    );
}

#[test]
fn turning_token_replication_on_counts_only_after_a_copy() {
    let (mut east, mut west) = pair();
    let obstacles = |west: &Datacenter| promotion::check(west.context(), &[], None).obstacles;
    west.settings.has_all_tokens = false;
    east.create(token(3));
    west.copy(&east);
    west.settings.has_all_tokens = true;
    west.obey("east");
    assert!(obstacles(&west)[0].ends_with("was off at its last copy"));
    assert!(!west.peer().status.unwrap().has_all_tokens);
    west.copy(&east);
    west.obey("north");
    assert_eq!(obstacles(&west), [""; 0]);
}

#[test]
fn a_planned_promotion_waits_until_the_differences_are_known() {
    let (east, mut west) = pair();
    west.obey("west");
    west.obey("east");
    let obstacles =
        |west: &Datacenter| promotion::check(west.context(), &[east.peer()], None).obstacles;
    assert_eq!(
        obstacles(&west),
        ["west is comparing its rows with east: try again"]
    );
    west.copy(&east);
    assert_eq!(obstacles(&west), [""; 0]);
}

#[test]
fn catching_up_without_a_lineage_does_not_make_own_rows_pass_for_copies() {
    let east = pair().0;
    let mut north = Datacenter::new("north", 3);
    north.create(role(3, "ops"));
    north.obey("east");
    for _ in 0..2 {
        let query = promotion::query(north.context(), &CopyScope::Access, "east");
        let answer = east.answer(query.clone());
        north.write_all(promotion::catch_up(north.context(), ("east", &query), &answer).unwrap());
    }
    assert_eq!(
        north.view.acl().named(AclKind::Role, "ops").unwrap().id,
        id(3)
    );
    assert!(north.has_token(1));
}

#[test]
fn the_checks_of_a_promotion_hold_only_for_one_primary() {
    let (east, mut west) = pair();
    let report = promotion::check(west.context(), &[east.peer()], None);
    assert!(!promotion::is_outdated(west.context(), &report));
    west.obey("north");
    assert!(promotion::is_outdated(west.context(), &report));
}
