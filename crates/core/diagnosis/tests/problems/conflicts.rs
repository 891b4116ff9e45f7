//! Rows that differ between a copy and its source, as both datacenters report them.

use tribune_diagnosis::facts::{CopyState, RemoteConflicts};
use tribune_state::replication::{ConflictCounts, SourceRelation, UnsettledConflicts};

use super::{START_MS, World};

const HERE: &str = "warning: Some copied rows differ from those in west.";
const THERE: &str = "warning: Some copied rows in west differ from those here.";

fn copy_of_west(subject: &str, count: usize, source: SourceRelation) -> CopyState {
    CopyState {
        subject: subject.to_owned(),
        source: "west".to_owned(),
        differences: Some(UnsettledConflicts { count, source }),
        ..CopyState::default()
    }
}

fn found_in_west(counts: ConflictCounts) -> RemoteConflicts {
    RemoteConflicts {
        datacenter: "west".to_owned(),
        asked_at_ms: START_MS,
        counts,
        revocations_since_ms: None,
    }
}

#[test]
fn the_conflicts_of_every_copy_are_counted() {
    let mut world = World::new();
    world.federation.copies = vec![
        copy_of_west("tokens", 1, SourceRelation::Related),
        copy_of_west("app/", 3, SourceRelation::Related),
    ];
    let problem = world.expect(&[HERE]);
    assert_eq!(problem.id, "copy-differs/west");
    assert_eq!(problem.cause, "1 row of tokens, 3 rows of app/ differ");
}

#[test]
fn a_source_that_has_lost_its_data_is_named_as_the_cause() {
    let mut world = World::new();
    world.federation.copies = vec![
        copy_of_west("tokens", 1, SourceRelation::Related),
        copy_of_west("app/", 3, SourceRelation::Foreign),
    ];
    let problem = world.expect(&[HERE]);
    assert!(problem.cause.starts_with("west has lost its data"));
    assert!(problem.next_step.starts_with("Restore the source"));
}

#[test]
fn the_source_reports_the_conflicts_that_a_copy_has_found() {
    let mut world = World::new();
    world.federation.remote_conflicts = vec![found_in_west(ConflictCounts::default())];
    world.expect(&[]);

    world.federation.remote_conflicts = vec![found_in_west(ConflictCounts {
        access: 1,
        keys: 2,
        ..ConflictCounts::default()
    })];
    let problem = world.expect(&[THERE]);
    assert_eq!(problem.id, "copy-differs/west/copy");
    assert_eq!(
        problem.cause,
        "1 row of tokens and policies, 2 rows of keys differ"
    );
    assert_eq!(problem.command, "tribune operator copies -datacenter=west");

    // Conflicts in the other direction are resolved elsewhere, so they are another problem.
    world.federation.copies = vec![copy_of_west("app/", 1, SourceRelation::Related)];
    world.expect(&[HERE, THERE]);
}

#[test]
fn a_revocation_is_reported_only_if_it_does_not_arrive_by_itself() {
    let mut world = World::new();
    let pending_for = |duration_ms: u64| RemoteConflicts {
        revocations_since_ms: Some(START_MS - duration_ms),
        ..found_in_west(ConflictCounts {
            revocations: 1,
            ..ConflictCounts::default()
        })
    };
    world.federation.remote_conflicts = vec![pending_for(3000)];
    world.expect(&[]);
    world.federation.remote_conflicts = vec![pending_for(6000)];
    let problem = world.expect(&[THERE]);
    assert_eq!(problem.cause, "1 row of revoked tokens differs");
}
