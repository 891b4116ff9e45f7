//! The global tokens of auth methods. Every datacenter calls its method `jobs`.

use tribune_api::operator::copies::{Settlement, Side};
use tribune_federation::logins::{RemainingTokens, remaining_tokens};
use tribune_federation::settle::SettleError;
use tribune_federation::{differences, settle};
use tribune_state::acl::MethodDetails;
use tribune_state::level::LEVEL_ADDRESSES;
use tribune_state::replication::ConflictKind::{OnlyHere, OnlyThere, Replaced};
use tribune_state::replication::{DELETED_METHODS_MAX, RowId, method_was_deleted_here};
use tribune_state::{Refusal, Restore};

use super::*;

fn create_method(datacenter: &mut Datacenter, name: &str) {
    let details = MethodDetails {
        kind: "jwt".to_owned(),
        display_name: String::new(),
        token_ttl_ns: 0,
        token_locality: "global".to_owned(),
        token_name_format: String::new(),
        config: "{}".into(),
    };
    let method = AclRow::new(name, Details::Method(details));
    datacenter.create(AclRow {
        name: name.to_owned(),
        ..method
    });
}

fn delete_method(datacenter: &mut Datacenter, name: &str) {
    let outcome = datacenter.acl(AclCommand::Delete(AclKind::Method, name.to_owned()));
    assert_eq!(outcome, Outcome::Flag(true));
}

fn login_token(number: u8) -> AclRow {
    let plain = token(number).token().unwrap().clone();
    AclRow::new(
        &id(number),
        Details::Token(TokenDetails {
            method: "jobs".to_owned(),
            ..plain
        }),
    )
}

/// Runs the follower of the tokens until it waits, and lets the source make the deletions that the
/// follower sends.
fn copy_and_revoke(copy: &mut Datacenter, source: &mut Datacenter) {
    copy.obey(source.context().name());
    let mut follower = Follower::new(CopyScope::Access, source.context().name(), Duration::ZERO);
    let mut input = FollowInput::Woken;
    loop {
        input = match follower.step(copy.context(), input) {
            FollowStep::Ask(_, Some(_)) => return,
            FollowStep::Ask(query, None) => FollowInput::Changes(Some(source.answer(query))),
            FollowStep::Store(commands) => {
                copy.write_all(commands);
                FollowInput::Stored(true)
            }
            FollowStep::Revoke(deletions) => {
                for deletion in deletions {
                    source.write(deletion);
                }
                FollowInput::RevocationsSent
            }
            other => panic!("{other:?} with {:?}", follower.status()),
        };
    }
}

/// East has issued token 3, and west has copied it.
fn after_login() -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    create_method(&mut east, "jobs");
    east.create(login_token(3));
    west.copy(&east);
    (east, west)
}

/// East has issued token 3, and follows west now.
fn after_promotion() -> (Datacenter, Datacenter) {
    let (mut east, mut west) = after_login();
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    (east, west)
}

#[test]
fn a_former_primary_ends_the_tokens_of_its_method_at_once_and_then_in_the_primary() {
    let (mut east, mut west) = after_promotion();
    delete_method(&mut east, "JOBS");
    assert!(!east.has_token(3));
    let awaited = RemainingTokens::AwaitingPrimary {
        count: 1,
        primary: "west".to_owned(),
    };
    assert_eq!(remaining_tokens(east.context(), "jobs"), Some(awaited));
    assert_eq!(east.conflicts(), [OnlyThere]);

    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(3));
    assert!(west.has_token(1));
    assert_eq!(remaining_tokens(east.context(), "jobs"), None);
    assert_eq!(east.conflicts(), []);
}

#[test]
fn a_pending_revocation_is_reported_but_not_as_a_row_to_settle() {
    let (mut east, _) = after_promotion();
    delete_method(&mut east, "jobs");
    let scope = CopyScope::Access;
    assert_eq!(
        differences::summary_to_settle(&east.view, &scope, true),
        None
    );
    assert_eq!(
        differences::summary(&east.view, &scope, true).unwrap(),
        "west has yet to delete 1 revoked token, and is asked until it does"
    );
    let listed = differences::list(&east.view, &Permissions::All, &|_| true);
    assert_eq!(listed.count, 1);
    assert_eq!(listed.rows[0].state, "revocation pending");
}

#[test]
fn keeping_the_source_cannot_undo_a_pending_revocation() {
    let (mut east, mut west) = after_login();
    promote(&mut west);
    east.create(token(4));
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    delete_method(&mut east, "jobs");
    let [revoked, other] = [3, 4].map(|number| RowId::acl(AclKind::Token, &id(number)));
    let choose = |east: &Datacenter, names: &[&str]| {
        let names = names.iter().map(ToString::to_string).collect();
        settle::choose(
            east.context(),
            &Permissions::All,
            &Settlement {
                keep: Side::Source,
                names,
            },
        )
    };
    let refusal = Err(SettleError::Revoked(format!("token/{}", id(3))));
    assert_eq!(choose(&east, &[]), Ok([other.clone()].into()));
    assert_eq!(choose(&east, &["*"]), Ok([other.clone()].into()));
    assert_eq!(choose(&east, &[&id(3)]), refusal);

    let both = [revoked, other].into();
    east.write_all(settle::for_copy(
        east.context(),
        &CopyScope::Access,
        &both,
        Side::Source,
    ));
    assert!(!east.has_token(3));
    assert!(!east.has_token(4));
    assert_eq!(choose(&east, &[]), refusal);

    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(3));
}

#[test]
fn a_deletion_in_a_primary_that_was_replaced_meanwhile_reaches_the_new_one() {
    let (mut east, mut west) = after_login();
    promote(&mut west);
    delete_method(&mut east, "jobs");
    follow_claim_of(&mut east, &west);
    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(3));
    assert_eq!(east.conflicts(), []);
}

#[test]
fn a_secondary_leaves_the_tokens_of_another_method_with_the_same_name() {
    let (mut east, mut west) = after_promotion();
    create_method(&mut west, "jobs");
    west.create(login_token(4));
    east.copy(&west);
    delete_method(&mut east, "jobs");
    west.create(login_token(5));
    copy_and_revoke(&mut east, &mut west);
    for datacenter in [&east, &west] {
        assert_eq!(
            [3, 4, 5].map(|number| datacenter.has_token(number)),
            [false, true, true]
        );
    }
}

#[test]
fn a_secondary_that_was_restored_from_the_primary_leaves_the_tokens_of_the_primary() {
    let (mut east, mut west) = after_login();
    west.restore(&east);
    west.copy(&east);
    delete_method(&mut west, "jobs");
    assert_eq!(remaining_tokens(west.context(), "jobs"), None);
    copy_and_revoke(&mut west, &mut east);
    assert!(east.has_token(3));
    assert!(west.has_token(3));
}

#[test]
fn the_primary_ends_all_global_tokens_with_the_name_of_its_method() {
    let (mut east, mut west) = after_promotion();
    create_method(&mut west, "jobs");
    delete_method(&mut west, "jobs");
    east.copy(&west);
    assert!(!east.has_token(3));
}

#[test]
fn a_method_that_is_created_again_does_not_inherit_the_deletion() {
    let (mut east, mut west) = after_login();
    delete_method(&mut east, "jobs");
    create_method(&mut east, "jobs");
    let backup = east.clone();
    east.create(login_token(4));
    west.copy(&east);
    promote(&mut west);
    east.restore(&backup);
    follow_claim_of(&mut east, &west);
    copy_and_revoke(&mut east, &mut west);
    assert!(east.has_token(4));
}

#[test]
fn a_token_that_a_restore_of_the_primary_brings_back_ends_again() {
    let (mut east, mut west) = after_promotion();
    let backup = west.clone();
    delete_method(&mut east, "jobs");
    copy_and_revoke(&mut east, &mut west);
    west.restore(&backup);
    assert!(west.has_token(3));
    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(3));
}

#[test]
fn a_token_that_its_issuer_has_lost_ends_in_the_copies() {
    for (has_compared, conflicts) in [(false, vec![Replaced, OnlyHere]), (true, vec![OnlyHere])] {
        let (mut east, mut west) = after_login();
        let backup = east.clone();
        east.create(login_token(4));
        east.create(token(5));
        west.copy(&east);
        east.restore(&backup);
        if has_compared {
            west.copy(&east);
        }
        delete_method(&mut east, "jobs");
        west.copy(&east);
        assert_eq!(
            [3, 4, 5].map(|number| west.has_token(number)),
            [false, false, true]
        );
        assert_eq!(west.conflicts(), conflicts);
    }
}

#[test]
fn a_token_that_the_new_primary_has_adopted_still_ends_with_its_method() {
    let (mut east, mut west) = after_login();
    promote(&mut west);
    east.create(login_token(4));
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    let chosen = [RowId::acl(AclKind::Token, &id(4))].into();
    west.write_all(settle::for_source(
        east.context(),
        &CopyScope::Access,
        &chosen,
    ));
    east.write_all(settle::for_copy(
        east.context(),
        &CopyScope::Access,
        &chosen,
        Side::Copy,
    ));
    east.copy(&west);
    assert!(west.has_token(4));

    delete_method(&mut east, "jobs");
    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(4));
}

#[test]
fn a_token_keeps_its_issuer_through_a_backup_without_lineage() {
    let (mut east, mut west) = after_promotion();
    let mut backup = Datacenter::at_level("west", 2, tribune_state::level::LEVEL_MESH);
    create_method(&mut backup, "jobs");
    backup.create(login_token(3));
    backup.create(token_with_policy(
        6,
        tribune_state::acl::templates::MANAGEMENT_ID,
    ));
    west.restore(&backup);
    let restored = west
        .view
        .copied_row(&RowId::acl(AclKind::Token, &id(3)))
        .unwrap();
    delete_method(&mut east, "jobs");
    assert!(method_was_deleted_here(east.view.copies(), &restored));
}

#[test]
fn a_primary_that_refuses_the_deletions_does_not_stop_the_copying() {
    let (mut east, mut west) = after_promotion();
    delete_method(&mut east, "jobs");
    west.create(token(4));
    let mut follower = Follower::new(CopyScope::Access, "west", Duration::ZERO);
    let mut input = FollowInput::Woken;
    loop {
        input = match follower.step(east.context(), input) {
            FollowStep::Revoke(_) => FollowInput::RevocationsSent,
            FollowStep::Ask(query, None) => FollowInput::Changes(Some(west.answer(query))),
            FollowStep::Store(commands) => {
                east.write_all(commands);
                FollowInput::Stored(true)
            }
            FollowStep::Pause(_) => break,
            other => panic!("{other:?}"),
        };
    }
    assert!(east.has_token(4));
    assert!(!east.has_token(3));
    assert!(matches!(
        follower.step(east.context(), FollowInput::Woken),
        FollowStep::Revoke(_)
    ));
}

#[test]
fn during_an_upgrade_the_tokens_that_stay_are_reported() {
    let mut east = Datacenter::at_level("east", 1, LEVEL_ADDRESSES);
    let mut west = Datacenter::new("west", 2);
    create_method(&mut east, "jobs");
    east.create(login_token(3));
    west.copy(&east);
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    delete_method(&mut east, "jobs");
    let remaining = RemainingTokens::EarlierVersion { count: 1 };
    assert_eq!(remaining_tokens(east.context(), "jobs"), Some(remaining));
}

#[test]
fn the_new_primary_can_change_a_token_of_the_former_one_but_cannot_issue_one() {
    let (_, mut west) = after_promotion();
    west.describe(login_token(3), "narrowed");
    let outcome = west.acl(AclCommand::Create(login_token(4).into()));
    assert!(
        matches!(outcome, Outcome::Refused(Refusal::Acl(_))),
        "{outcome:?}"
    );
}

#[test]
fn a_deleted_method_outlasts_a_restart_and_is_forgotten_after_too_many_others() {
    let (mut east, west) = after_login();
    let token = west
        .view
        .copied_row(&RowId::acl(AclKind::Token, &id(3)))
        .unwrap();
    delete_method(&mut east, "jobs");
    let mut bytes = Vec::new();
    east.view
        .records()
        .for_each(|record| record.put(&mut bytes));
    let mut restarted = Restore::default();
    restarted.load(&bytes).unwrap();
    east.store = restarted.finish().unwrap();
    east.view = east.store.view();

    for number in 0..DELETED_METHODS_MAX {
        assert!(method_was_deleted_here(east.view.copies(), &token));
        create_method(&mut east, &format!("other-{number}"));
        delete_method(&mut east, &format!("other-{number}"));
    }
    assert!(!method_was_deleted_here(east.view.copies(), &token));
}

#[test]
fn a_logout_in_a_primary_that_was_replaced_meanwhile_reaches_the_new_one() {
    for has_all_tokens in [true, false] {
        let (mut east, mut west) = after_login();
        east.settings.has_all_tokens = has_all_tokens;
        promote(&mut west);
        east.revoke(3);
        follow_claim_of(&mut east, &west);
        copy_and_revoke(&mut east, &mut west);
        assert!(!west.has_token(3));
        assert_eq!(east.conflicts(), []);
    }
}

#[test]
fn a_restore_of_the_primary_undoes_no_logout_but_leaves_other_tokens_to_the_operator() {
    let (mut east, mut west) = after_login();
    let backup = east.clone();
    east.revoke(1);
    east.revoke(3);
    west.copy(&east);
    east.restore(&backup);
    copy_and_revoke(&mut west, &mut east);
    assert_eq!([1, 3].map(|number| east.has_token(number)), [true, false]);
    assert_eq!(west.conflicts(), [OnlyThere]);
}

#[test]
fn a_token_that_a_restored_secondary_has_revoked_never_returns() {
    let (mut east, mut west) = after_login();
    west.restore(&east);
    delete_method(&mut west, "jobs");
    copy_and_revoke(&mut west, &mut east);
    assert!(!east.has_token(3));
    assert!(!west.has_token(3));
    assert_eq!(west.conflicts(), []);
    assert_eq!(remaining_tokens(west.context(), "jobs"), None);
}

#[test]
fn a_primary_that_was_restored_from_the_former_one_does_not_pass_for_the_issuer() {
    let (mut east, mut west) = after_login();
    west.restore(&east);
    west.copy(&east);
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    delete_method(&mut east, "jobs");
    copy_and_revoke(&mut east, &mut west);
    assert!(!west.has_token(3));
}

#[test]
fn a_restore_ends_a_good_status_while_revocations_are_under_way() {
    let (mut east, west) = after_promotion();
    let backup = east.clone();
    delete_method(&mut east, "jobs");
    let mut follower = Follower::new(CopyScope::Access, "west", Duration::ZERO);
    let mut input = FollowInput::Woken;
    loop {
        input = match follower.step(east.context(), input) {
            FollowStep::Revoke(_) if follower.status().behind_since.is_none() => break,
            FollowStep::Revoke(_) => FollowInput::RevocationsSent,
            FollowStep::Ask(query, None) => FollowInput::Changes(Some(west.answer(query))),
            FollowStep::Store(commands) => {
                east.write_all(commands);
                FollowInput::Stored(true)
            }
            FollowStep::Pause(_) => FollowInput::Woken,
            other => panic!("{other:?} with {:?}", follower.status()),
        };
    }
    assert!(follower.is_interruptible());
    let read = follower.step(east.context(), FollowInput::RevocationsSent);
    assert!(matches!(read, FollowStep::Ask(_, None)));
    assert!(follower.is_interruptible());

    east.restore(&backup);
    assert!(follower.is_outdated(east.context()));
    assert!(matches!(
        follower.step(east.context(), FollowInput::Woken),
        FollowStep::Ask(_, None)
    ));
    assert!(follower.status().behind_since.is_some());
    assert!(!follower.is_interruptible());
}
