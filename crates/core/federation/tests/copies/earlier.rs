//! Copying while servers record no lineage.

use std::sync::Arc;

use proptest::prelude::*;
use tribune_api::operator::copies::{Settlement, Side};
use tribune_api::push::PUSH_KEYS_MAX;
use tribune_federation::rolling_upgrade::plan;
use tribune_federation::settle::{self, SettleError};
use tribune_federation::token_lookup::{Lookup, earlier_step};
use tribune_federation::{CopyError, EarlierRows};
use tribune_state::kv::{KvRow, Lock};
use tribune_state::level::LEVEL_MESH;
use tribune_state::replication::{CopiedRow, RowId};
use tribune_state::secret::HIDDEN;
use tribune_state::{Index, Tenancy};

use super::*;

fn old_pair() -> (Datacenter, Datacenter) {
    (
        Datacenter::at_level("east", 1, LEVEL_MESH),
        Datacenter::at_level("west", 2, LEVEL_MESH),
    )
}

fn rows(source: &Datacenter) -> EarlierRows {
    let rows = source
        .view
        .acl()
        .all()
        .cloned()
        .map(CopiedRow::Acl)
        .collect();
    let origins: Vec<_> = source
        .view
        .acl()
        .origin()
        .map(|it| it.to_string())
        .into_iter()
        .collect();
    EarlierRows {
        rows,
        origins,
        ..EarlierRows::default()
    }
}

/// One round must leave nothing for the next.
fn store(copy: &mut Datacenter, scope: &CopyScope, rows: &EarlierRows) -> Result<(), CopyError> {
    copy.write_all(plan(copy.context(), scope, "east", rows)?);
    assert_eq!(plan(copy.context(), scope, "east", rows), Ok(Vec::new()));
    Ok(())
}

fn copy(copy: &mut Datacenter, source: &Datacenter) -> Result<(), CopyError> {
    store(copy, &CopyScope::Access, &rows(source))
}

/// Returns the number of keys afterwards, or of those that stand in the way.
fn copy_keys(
    copy: &mut Datacenter,
    keys: &str,
    cluster: &str,
    is_restored: bool,
) -> Result<usize, usize> {
    let row = |key| {
        let key = format!("a/{key}");
        KvRow::new(
            Tenancy::default(),
            key.as_bytes(),
            b"",
            0,
            Lock::default(),
            Index(1),
        )
    };
    let rows = keys
        .split_whitespace()
        .map(|key| CopiedRow::Key(row(key).into()))
        .collect();
    let rows = EarlierRows {
        rows,
        origins: vec![cluster.to_owned()],
        is_restored,
        index: Index(1),
    };
    match store(copy, &CopyScope::Keys("a/".into()), &rows) {
        Ok(()) => Ok(copy.view.kv().under(&"a/".into()).count()),
        Err(CopyError::OwnRows(own)) => Err(own.len()),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn rows_of_another_origin_are_never_deleted() {
    let (mut east, mut west) = old_pair();
    let own = |number| {
        Err(CopyError::OwnRows(
            [RowId::acl(AclKind::Role, &id(number))].into(),
        ))
    };
    east.create(role(1, "one"));
    west.create(role(2, "two"));
    assert_eq!(copy(&mut west, &east), own(2));
    west.acl(AclCommand::Delete(AclKind::Role, id(2)));
    copy(&mut west, &east).unwrap();
    assert_eq!(
        copy(&mut west, &Datacenter::at_level("east", 3, LEVEL_MESH)),
        own(1)
    );

    west.create(local_token(3));
    east.create(token(3));
    assert_eq!(
        plan(west.context(), &CopyScope::Access, "east", &rows(&east)),
        Ok(Vec::new())
    );
    assert!(matches!(
        earlier_step(west.context(), &token(3)),
        Lookup::Done
    ));
}

#[test]
fn without_token_replication_only_used_tokens_are_kept() {
    let (mut east, mut west) = old_pair();
    west.settings.has_all_tokens = false;
    east.create(token(1));
    copy(&mut west, &east).unwrap();
    assert!(!west.has_token(1));
    let Lookup::Store(used) = earlier_step(west.context(), &token(1)) else {
        panic!()
    };
    west.write(used);
    copy(&mut west, &east).unwrap();
    assert!(west.has_token(1));
    east.revoke(1);
    copy(&mut west, &east).unwrap();
    assert!(!west.has_token(1));
}

#[test]
fn a_token_with_a_reused_accessor_does_not_inherit_the_old_secret() {
    let (mut east, mut west) = old_pair();
    let mut has_it_without_secrets = |east: &Datacenter, has_all_tokens: bool| {
        let mut rows = rows(east);
        for row in rows.rows.iter_mut().filter(|_| !has_all_tokens) {
            if let CopiedRow::Acl(row) = row
                && let Details::Token(token) = &mut Arc::make_mut(row).details
            {
                token.secret = HIDDEN.into();
            }
        }
        west.settings.has_all_tokens = has_all_tokens;
        store(&mut west, &CopyScope::Access, &rows).unwrap();
        west.view
            .acl()
            .token(&token(1).token().unwrap().secret)
            .is_some()
    };
    east.create(token(1));
    assert!(has_it_without_secrets(&east, true) && has_it_without_secrets(&east, false));
    east.revoke(1);
    east.create(token(1));
    assert!(!has_it_without_secrets(&east, false));
}

#[test]
fn the_initial_token_of_a_secondary_goes_only_when_the_upgrade_is_complete() {
    let (mut east, mut west) = old_pair();
    west.settings.initial_management = token(3).token().unwrap().secret.expose().into();
    west.create(token(3));
    copy(&mut west, &east).unwrap();
    assert!(west.has_token(3));
    for datacenter in [&mut east, &mut west] {
        datacenter.write(Command::System(SystemCommand::Level(LEVEL_MAX)));
    }
    west.copy(&east);
    assert_eq!((west.has_token(3), west.conflicts()), (false, vec![]));
}

#[test]
fn the_first_comparison_with_lineage_trusts_the_recorded_source() {
    let (mut east, mut west) = old_pair();
    east.create(token(1));
    copy(&mut west, &east).unwrap();
    east.revoke(1);
    for datacenter in [&mut east, &mut west] {
        datacenter.write(Command::System(SystemCommand::Level(LEVEL_MAX)));
    }
    let mut misled = west.clone();
    misled.copy(&Datacenter::new("east", 3));
    west.copy(&east);
    assert_eq!(
        (misled.has_token(1), west.has_token(1), west.conflicts()),
        (true, false, vec![])
    );
}

#[test]
fn only_the_cluster_that_had_the_keys_or_a_restored_one_deletes_them() {
    let mut west = old_pair().1;
    west.set("a/a", "");
    for (keys, cluster, is_restored, expected) in [
        ("", "one", false, Err(1)),
        ("a c d", "one", false, Ok(3)),
        ("a x", "two", false, Err(2)),
        ("a c d", "two", false, Ok(3)),
        ("a c", "two", false, Ok(2)),
        ("a", "three", true, Ok(1)),
        ("", "three", false, Ok(0)),
    ] {
        assert_eq!(
            copy_keys(&mut west, keys, cluster, is_restored),
            expected,
            "{keys} of {cluster}"
        );
    }
}

#[test]
fn a_difference_that_exceeds_a_push_is_split() {
    let keys: String = (0..=PUSH_KEYS_MAX)
        .map(|number| format!("{number} "))
        .collect();
    assert_eq!(
        copy_keys(&mut old_pair().1, &keys, "one", false),
        Ok(PUSH_KEYS_MAX + 1)
    );
}

proptest! {
    #[test]
    fn one_round_makes_the_copies_equal_and_keeps_local_tokens(
        steps in prop::collection::vec((0..7_u8, 0..3_u8, 0..3_u8), 0..40),
    ) {
        let (mut east, mut west) = old_pair();
        west.create(local_token(9));
        for (step, number, other) in steps.into_iter().chain([(6, 0, 0)]) {
            let role = role(number, &format!("r{other}")).into();
            east.acl(match step {
                0 => AclCommand::Create(role),
                1 | 2 => AclCommand::Update(role),
                3 => AclCommand::Delete(AclKind::Role, id(number)),
                4 if other == 0 => AclCommand::Create(local_token(number).into()),
                4 => AclCommand::Create(token(number).into()),
                5 => AclCommand::Delete(AclKind::Token, id(number)),
                _ => {
                    copy(&mut west, &east).unwrap();
                    continue;
                }
            });
        }
        let global = |it: &Datacenter| {
            let rows = it.view.acl().all().filter(|row| row.is_global());
            Vec::from_iter(rows.map(|row| row.as_stored()))
        };
        prop_assert_eq!(global(&west), global(&east));
        prop_assert!(west.has_token(9));
    }
}

#[test]
fn a_promotion_during_an_upgrade_says_so() {
    let (east, mut west) = old_pair();
    copy(&mut west, &east).unwrap();
    west.settings.has_mesh = false;
    west.write(Command::System(SystemCommand::Level(LEVEL_MAX)));
    west.obey("east");
    let obstacles = promotion::check(west.context(), &[], None).obstacles;
    assert!(
        obstacles[0].contains("only with a version before 0.5"),
        "{obstacles:?}"
    );

    let mut east = east;
    promote(&mut west);
    east.create(token(1));
    east.write(Command::System(SystemCommand::Level(LEVEL_MAX)));
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    let summary =
        tribune_federation::differences::summary(&east.view, &CopyScope::Access, true).unwrap();
    assert!(
        summary.contains("promoted before this one was upgraded"),
        "{summary}"
    );
    let all = Settlement {
        keep: Side::Copy,
        names: Vec::new(),
    };
    let refusal = settle::choose(east.context(), &Permissions::All, &all);
    assert_eq!(refusal, Err(SettleError::Unrelated("west".to_owned())));
}

#[test]
fn the_first_comparison_with_lineage_brings_no_token_back_that_was_deleted_here() {
    let (mut east, mut west) = old_pair();
    east.create(token(1));
    copy(&mut west, &east).unwrap();
    for datacenter in [&mut east, &mut west] {
        datacenter.write(Command::System(SystemCommand::Level(LEVEL_MAX)));
    }
    west.revoke(1);
    west.copy(&east);
    assert_eq!(
        (west.has_token(1), west.conflicts()),
        (false, vec![ConflictKind::OnlyThere])
    );
}
