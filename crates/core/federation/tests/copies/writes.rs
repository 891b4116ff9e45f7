//! Writes that meet a move of the primary.

use tribune_federation::route::{earlier_outcome, may_send_on};

use super::*;

#[test]
fn a_write_visits_three_datacenters_at_most_and_never_its_own() {
    assert_eq!(
        [1, 2, 3].map(|hops| may_send_on("west", hops, "north")),
        [true, true, false]
    );
    assert!(!may_send_on("west", 1, "west"));
}

#[test]
fn a_former_primary_answers_for_the_writes_that_it_has_applied_and_for_no_others() {
    let (mut east, mut west) = pair();
    let [applied, refused, new] = [1, 2, 3].map(|sequence| Origin {
        process: 7,
        sequence,
        answered: 0,
    });
    let revoke = || Command::Acl(AclCommand::Delete(AclKind::Token, id(1)));
    east.write_of(Some(applied), revoke());
    promote(&mut west);
    east.copy(&west);
    east.write_of(
        Some(refused),
        Command::Acl(AclCommand::Create(token(3).into())),
    );
    let outcomes = [applied, refused, new].map(|origin| earlier_outcome(&east.view, &origin));
    assert_eq!(outcomes, [Some(Outcome::Flag(true)), None, None]);
}

#[test]
fn a_former_primary_refuses_a_bootstrap_without_blaming_its_settings() {
    let (mut east, mut west) = pair();
    promote(&mut west);
    follow_claim_of(&mut east, &west);
    let mut bootstrap = Command::Acl(AclCommand::Bootstrap {
        accessor: id(3),
        secret: "s".into(),
    });
    let route = tribune_federation::route::route(
        east.context(),
        &mut bootstrap,
        &Default::default(),
        &|_| false,
    );
    assert!(
        format!("{route:?}").contains("west has become the primary"),
        "{route:?}"
    );
}
