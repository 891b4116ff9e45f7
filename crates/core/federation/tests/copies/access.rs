//! The verdicts about tokens and roles.

use tribune_api::operator::copies::{Settlement, Side};
use tribune_federation::settle::{self, SettleError};
use tribune_federation::token_lookup::{self, Lookup};
use tribune_state::replication::ConflictKind::{Differs, OnlyHere, OnlyThere, Replaced};
use tribune_state::replication::{CopyDetail, RowId};
use tribune_state::{Refusal, Restore};

use super::*;

fn look_up(copy: &mut Datacenter, source: &Datacenter, number: u8) {
    let query = CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail: CopyDetail::Position,
    };
    let mut answer = source.answer(query);
    answer.rows.extend(
        source
            .view
            .copied_row(&RowId::acl(AclKind::Token, &id(number))),
    );
    let Lookup::Store(command) = token_lookup::step(copy.context(), &answer) else {
        panic!()
    };
    copy.write_all(vec![command]);
}

fn without_token_replication(source: &Datacenter) -> Datacenter {
    let mut north = Datacenter::new("north", 3);
    north.settings.has_all_tokens = false;
    north.copy(source);
    north
}

#[test]
fn a_source_sends_only_its_changes_and_the_copy_refuses_writes() {
    let (mut east, mut west) = pair();
    east.revoke(1);
    east.create(token(3));
    let answer = east.answer(tribune_federation::promotion::query(
        west.context(),
        &CopyScope::Access,
        "east",
    ));
    assert_eq!(
        (answer.is_complete, answer.rows.len(), answer.deleted.len()),
        (false, 1, 1)
    );
    west.copy(&east);
    assert_eq!(
        (west.has_token(1), west.has_token(3), west.conflicts()),
        (false, true, vec![])
    );
    assert_eq!(
        west.revoke(3),
        Outcome::Refused(Refusal::NotOwner("east".to_owned()))
    );
}

#[test]
fn a_first_copy_keeps_own_rows_which_can_be_deleted_there() {
    let east = pair().0;
    let mut north = Datacenter::new("north", 3);
    north.create(token(3));
    north.copy(&east);
    assert!(north.has_token(1) && north.has_token(3));
    assert_eq!(north.conflicts(), [OnlyHere]);
    north.revoke(3);
    assert_eq!((north.has_token(3), north.conflicts()), (false, vec![]));
}

#[test]
fn a_row_that_loses_its_name_to_the_source_stays_under_another() {
    let east = pair().0;
    let mut north = Datacenter::new("north", 3);
    north.create(role(3, "ops"));
    north.copy(&east);
    assert_eq!(
        north.view.acl().named(AclKind::Role, "ops").unwrap().id,
        id(2)
    );
    assert_eq!(
        north
            .view
            .acl()
            .named(AclKind::Role, "ops-kept-00000103")
            .unwrap()
            .id,
        id(3)
    );
    assert_eq!(north.conflicts(), [OnlyHere]);
}

/// The source has lost a revocation, a change and a new token.
fn after_restore() -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    east.revoke(1);
    east.describe(role(2, "ops"), "new");
    east.create(token(3));
    west.copy(&east);
    east.restore(&backup);
    west.copy(&east);
    (east, west)
}

#[test]
fn a_restored_source_takes_nothing_back() {
    let (mut east, mut west) = after_restore();
    assert_eq!((west.has_token(1), west.has_token(3)), (false, true));
    assert_eq!(west.description(AclKind::Role, 2), "new");
    assert_eq!(west.conflicts().len(), 3);
    assert!(
        [Differs, OnlyHere, OnlyThere]
            .iter()
            .all(|kind| west.conflicts().contains(kind))
    );

    east.describe(token(1), "changed");
    east.describe(role(2, "ops"), "newer");
    east.revoke(3);
    west.copy(&east);
    assert_eq!((west.has_token(1), west.has_token(3)), (false, false));
    assert_eq!(
        (west.description(AclKind::Role, 2), west.conflicts()),
        ("newer", vec![OnlyThere])
    );
}

#[test]
fn a_settlement_makes_both_equal_in_either_direction() {
    for keep in [Side::Copy, Side::Source] {
        let (mut east, mut west) = after_restore();
        let settlement = Settlement {
            keep,
            names: Vec::new(),
        };
        let chosen = settle::choose(west.context(), &Permissions::All, &settlement).unwrap();
        if keep == Side::Copy {
            east.write_all(settle::for_source(
                west.context(),
                &CopyScope::Access,
                &chosen,
            ));
        }
        west.write_all(settle::for_copy(
            west.context(),
            &CopyScope::Access,
            &chosen,
            keep,
        ));
        west.copy(&east);
        for side in [&east, &west] {
            let expected = (keep == Side::Source, keep == Side::Copy, vec![]);
            assert_eq!(
                (side.has_token(1), side.has_token(3), side.conflicts()),
                expected
            );
        }
    }
}

#[test]
fn a_restored_copy_gets_the_revocations_since_its_backup() {
    let (mut east, mut west) = pair();
    let backup = west.clone();
    east.revoke(1);
    west.copy(&east);
    west.restore(&backup);
    let lineage = |it: &Datacenter| it.view.copied_row(&RowId::acl(AclKind::Token, &id(1)));
    assert_eq!(
        lineage(&west).unwrap().version,
        lineage(&backup).unwrap().version
    );
    west.copy(&east);
    assert_eq!((west.has_token(1), west.conflicts()), (false, vec![]));
}

#[test]
fn a_snapshot_has_the_lineage_and_the_conflicts() {
    let (east, west) = after_restore();
    for view in [east.view, west.view] {
        let mut bytes = Vec::new();
        let mut restart = Restore::default();
        view.records().for_each(|record| record.put(&mut bytes));
        restart.load(&bytes).unwrap();
        let loaded = restart.finish().unwrap().view();
        assert_eq!(
            format!("{:?}", loaded.copies()),
            format!("{:?}", view.copies())
        );
    }
}

#[test]
fn a_new_cluster_can_only_revoke() {
    let mut west = pair().1;
    let mut empty = Datacenter::new("east", 9);
    empty.create(token(3));
    west.copy(&empty);
    assert_eq!((west.has_token(1), west.has_token(3)), (true, false));
    empty.revoke(1);
    west.copy(&empty);
    assert!(!west.has_token(1));
}

#[test]
fn of_two_changes_the_source_wins_and_the_other_is_named() {
    let (mut east, mut west) = pair();
    west.obey("west");
    east.describe(role(2, "ops"), "east");
    west.describe(role(2, "ops"), "west");
    east.copy(&west);
    assert_eq!(
        (east.description(AclKind::Role, 2), east.conflicts()),
        ("west", vec![Replaced])
    );
}

#[test]
fn without_token_replication_only_used_tokens_are_kept() {
    let mut east = pair().0;
    let mut north = without_token_replication(&east);
    assert!(!north.has_token(1));
    look_up(&mut north, &east, 1);
    north.copy(&east);
    assert!(north.has_token(1));
    east.revoke(1);
    north.copy(&east);
    assert!(!north.has_token(1));
}

#[test]
fn a_primary_with_some_of_the_tokens_deletes_none_of_the_others() {
    let (east, mut west) = pair();
    let mut north = without_token_replication(&east);
    north.obey("north");
    west.copy(&north);
    assert_eq!(
        (west.has_token(1), west.conflicts()),
        (true, vec![OnlyHere])
    );
}

#[test]
fn a_token_for_which_no_source_has_vouched_stays_revoked() {
    let (mut east, mut west) = pair();
    east.create(token(3));
    let mut north = without_token_replication(&east);
    look_up(&mut north, &east, 3);
    north.obey("north");
    west.copy(&north);
    assert!(west.has_token(3));
    north.revoke(3);
    west.copy(&north);
    west.copy(&east);
    assert!(!west.has_token(3));
}

#[test]
fn a_row_that_both_have_renamed_is_settled_by_the_name_in_the_list() {
    let (mut east, mut west) = pair();
    west.obey("west");
    east.describe(role(2, "east-ops"), "");
    west.describe(role(2, "west-ops"), "");
    east.copy(&west);
    let listed =
        tribune_federation::differences::list(&east.view, &Permissions::All, &|_| true).rows;
    let settlement = Settlement {
        keep: Side::Copy,
        names: vec![listed[0].name.clone()],
    };
    assert_eq!(
        settle::choose(east.context(), &Permissions::All, &settlement)
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn a_revocation_arrives_although_a_third_datacenter_has_passed_on_its_lineage() {
    let (mut east, mut west) = pair();
    let mut north = Datacenter::new("north", 3);
    north.create(token(3));
    east.revoke(3);
    west.copy(&east);
    north.copy(&west);
    assert_eq!(
        (north.has_token(3), north.conflicts()),
        (true, vec![OnlyHere])
    );
    north.copy(&east);
    assert_eq!(
        (north.has_token(3), north.conflicts()),
        (false, vec![Replaced])
    );
}

#[test]
fn a_lookup_waits_for_a_stream_that_is_not_arranged_yet() {
    let east = pair().0;
    let mut west = Datacenter::new("west", 2);
    west.settings.primary = "east".to_owned();
    let detail = CopyDetail::All;
    let mut answer = east.answer(CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail,
    });
    assert!(matches!(
        token_lookup::step(west.context(), &answer),
        Lookup::Wait
    ));
    answer.rows.clear();
    assert!(matches!(
        token_lookup::step(west.context(), &answer),
        Lookup::Done
    ));
}

#[test]
fn rows_that_a_promoted_datacenter_had_dropped_stay_named_in_another_copy() {
    let (east, mut west) = after_restore();
    let mut north = west.clone();
    north.settings.datacenter = "north".to_owned();
    let settlement = Settlement {
        keep: Side::Source,
        names: Vec::new(),
    };
    let chosen = settle::choose(west.context(), &Permissions::All, &settlement).unwrap();
    west.write_all(settle::for_copy(
        west.context(),
        &CopyScope::Access,
        &chosen,
        Side::Source,
    ));
    west.copy(&east);
    promote(&mut west);
    north.copy(&west);
    let kind = |kind, number| {
        north
            .view
            .copies()
            .conflict(&RowId::acl(kind, &id(number)))
            .unwrap()
            .kind
    };
    assert_eq!(
        [kind(AclKind::Token, 3), kind(AclKind::Role, 2)],
        [Replaced; 2]
    );
}

#[test]
fn a_copy_that_has_missed_a_lost_write_is_not_kept_as_a_whole() {
    for (is_deleted, restores_twice) in [(false, false), (true, false), (false, true)] {
        let (mut east, mut west) = pair();
        let backup = east.clone();
        let mut north = Datacenter::new("north", 3);
        if is_deleted {
            _ = east.acl(AclCommand::Delete(AclKind::Role, id(2)))
        } else {
            east.describe(role(2, "ops"), "wide")
        }
        north.copy(&east);
        west.copy(&east);
        if restores_twice {
            east.restore(&backup);
        }
        east.create(token(3));
        west.copy(&east);
        east.restore(&backup);
        west.copy(&east);
        north.copy(&east);
        let scope = CopyScope::Access;
        let chosen = [RowId::acl(AclKind::Role, &id(2))].into();
        let check = |own: &Datacenter, peer: &Datacenter| {
            let query = CopyQuery {
                scope: scope.clone(),
                after: None,
                detail: CopyDetail::Position,
            };
            settle::check_peer(
                own.context(),
                (&scope, &chosen),
                ("peer", &peer.answer(query).head),
            )
        };
        assert_eq!(check(&west, &north), Ok(()));
        assert_eq!(
            check(&north, &west),
            Err(SettleError::Behind("peer".into()))
        );
        let all = Settlement {
            keep: Side::Copy,
            names: vec!["*".to_owned()],
        };
        assert_eq!(
            settle::choose(north.context(), &Permissions::All, &all),
            Ok(chosen)
        );
    }
}

#[test]
fn a_token_is_not_kept_without_its_role() {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    let mut holder = token(3);
    let Details::Token(details) = &mut holder.details else {
        panic!()
    };
    details.grants.push(Grant::Link {
        kind: AclKind::Role,
        id: id(4),
        name: String::new(),
    });
    east.create(role(4, "denies"));
    east.create(holder);
    west.copy(&east);
    east.restore(&backup);
    west.copy(&east);
    let [token, role] =
        [(AclKind::Token, 3), (AclKind::Role, 4)].map(|(kind, n)| RowId::acl(kind, &id(n)));
    let refusal = settle::check_links(west.context(), &[token.clone()].into()).unwrap_err();
    assert!(
        refusal.to_string().ends_with("as well: role/denies"),
        "{refusal}"
    );
    let refusal = settle::check_users(west.context(), &[role.clone()].into()).unwrap_err();
    assert!(
        refusal
            .to_string()
            .starts_with("role/denies may deny something to token/"),
        "{refusal}"
    );
    let both = [token, role].into();
    assert_eq!(settle::check_links(west.context(), &both), Ok(()));
    assert_eq!(settle::check_users(west.context(), &both), Ok(()));
}

#[test]
fn a_role_is_not_dropped_while_a_local_token_has_it() {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    east.create(role(4, "denies"));
    west.copy(&east);
    let mut holder = local_token(3);
    let Details::Token(details) = &mut holder.details else {
        panic!()
    };
    details.grants.push(Grant::Link {
        kind: AclKind::Role,
        id: id(4),
        name: String::new(),
    });
    west.create(holder);
    east.restore(&backup);
    west.copy(&east);
    assert_eq!(west.conflicts(), [OnlyHere]);

    let chosen = [RowId::acl(AclKind::Role, &id(4))].into();
    let refusal = settle::check_users(west.context(), &chosen).unwrap_err();
    let expected = format!(
        "role/denies may deny something to the local token {}",
        id(3)
    );
    assert!(refusal.to_string().starts_with(&expected), "{refusal}");
    west.revoke(3);
    assert_eq!(settle::check_users(west.context(), &chosen), Ok(()));
}

fn role_with_policy(policy: &str) -> AclRow {
    let link = Grant::Link {
        kind: AclKind::Policy,
        id: policy.to_owned(),
        name: String::new(),
    };
    AclRow {
        details: Details::Role(vec![link]),
        ..role(2, "ops")
    }
}

#[test]
fn a_version_that_a_promoted_copy_has_replaced_is_not_kept_without_its_name() {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    let mut north = Datacenter::new("north", 3);
    east.describe(role(2, "ops"), "wide");
    north.copy(&east);
    east.describe(role(2, "ops"), "");
    west.copy(&east);
    east.restore(&backup);
    west.copy(&east);
    north.copy(&east);
    let scope = CopyScope::Access;
    let chosen = [RowId::acl(AclKind::Role, &id(2))].into();
    let check = |own: &Datacenter, source: &Datacenter| {
        let query = CopyQuery {
            scope: scope.clone(),
            after: None,
            detail: CopyDetail::Position,
        };
        settle::check_source(
            own.context(),
            (&scope, &chosen),
            ("it", &source.answer(query).head),
        )
    };
    assert_eq!(check(&north, &east), Ok(()));
    promote(&mut west);
    north.copy(&west);
    assert_eq!(
        check(&north, &west),
        Err(SettleError::Superseded("it".into(), "role/ops".into()))
    );
}

#[test]
fn a_new_description_does_not_bring_back_the_permissions_of_a_backup() {
    let (mut east, mut west) = pair();
    let wide = role_with_policy(tribune_state::acl::templates::MANAGEMENT_ID);
    east.describe(wide.clone(), "");
    let backup = east.clone();
    east.describe(role(2, "ops"), "");
    west.copy(&east);
    east.restore(&backup);
    west.copy(&east);
    east.describe(wide, "edited");
    west.copy(&east);
    assert!(
        west.view
            .acl()
            .get(AclKind::Role, &id(2))
            .unwrap()
            .grants()
            .is_empty()
    );
    assert_eq!(west.conflicts(), [ConflictKind::Differs]);
    east.describe(
        role_with_policy(tribune_state::acl::templates::READ_ONLY_ID),
        "edited",
    );
    west.copy(&east);
    assert_eq!(
        (west.description(AclKind::Role, 2), west.conflicts()),
        ("edited", vec![])
    );
}
