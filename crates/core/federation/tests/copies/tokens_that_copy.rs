//! Replication tokens that are refused, too weak, or gone.

use tribune_federation::CopyError;
use tribune_state::acl::templates::{MANAGEMENT_ID, READ_ONLY_ID};

use super::*;

/// The secondary copies with this token.
fn pair_with(token: AclRow) -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    west.settings.replication_token = token.token().unwrap().secret.expose().into();
    east.create(token);
    west.copy(&east);
    (east, west)
}

/// The error after one question to the source.
fn error(copy: &Datacenter, source: &Datacenter) -> Option<CopyError> {
    let mut follower = Follower::new(CopyScope::Access, source.context().name(), Duration::ZERO);
    if let FollowStep::Ask(query, _) = follower.step(copy.context(), FollowInput::Woken) {
        follower.step(
            copy.context(),
            FollowInput::Changes(Some(source.answer(query))),
        );
    }
    follower.status().error.clone()
}

#[test]
fn a_token_that_cannot_read_secrets_is_reported_before_it_is_needed() {
    for (policy, expected) in [
        (MANAGEMENT_ID, None),
        (READ_ONLY_ID, Some(CopyError::HiddenSecrets)),
    ] {
        let (east, mut west) = pair_with(token_with_policy(3, policy));
        assert_eq!(error(&west, &east), expected);
        west.settings.has_all_tokens = false;
        west.copy(&east);
        assert_eq!(error(&west, &east), None);
    }
}

#[test]
fn a_refusal_drops_the_copy_of_the_token_only_if_that_could_copy() {
    for (row, stays) in [
        (token_with_policy(3, MANAGEMENT_ID), false),
        (token(3), true),
    ] {
        let (mut east, mut west) = pair_with(row);
        east.revoke(3);
        let mut follower = Follower::new(CopyScope::Access, "east", Duration::ZERO);
        let refusal = FollowInput::Failed(CopyError::Denied(String::new()));
        if let FollowStep::AskStatus = follower.step(west.context(), refusal)
            && let FollowStep::Store(commands) = follower.step(
                west.context(),
                FollowInput::FederationStatus(east.peer().status.unwrap()),
            )
        {
            west.write_all(commands);
        }
        assert_eq!(west.has_token(3), stays);
    }
}

#[test]
fn a_former_primary_says_when_the_token_that_it_has_borrowed_is_gone() {
    let (mut east, mut west) = pair_with(token_with_policy(3, MANAGEMENT_ID));
    east.settings.replication_token = Default::default();
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    east.copy(&west);
    assert_eq!(error(&east, &west), None);
    west.revoke(3);
    let query = promotion::query(east.context(), &CopyScope::Access, "west");
    let answer = west.answer(query.clone());
    east.write_all(promotion::catch_up(east.context(), ("west", &query), &answer).unwrap());
    assert_eq!(error(&east, &west), Some(CopyError::NoBorrowedToken));
}

#[test]
fn a_former_primary_keeps_its_initial_token_when_the_new_one_loses_its_data() {
    let (mut east, mut west) = pair();
    east.settings.initial_management = token(1).token().unwrap().secret.expose().into();
    promote(&mut west);
    let mut promoted = east.clone();
    follow_claim_of(&mut promoted, &west);
    east.copy(&west);
    for former in [&mut east, &mut promoted] {
        former.copy(&Datacenter::new("west", 9));
        assert!(former.has_token(1));
    }
}
