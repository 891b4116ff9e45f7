//! Muted problems.

use tribune_diagnosis::PROBLEMS_OF_KIND_MAX;
use tribune_diagnosis::report::{ProblemKind, Severity, Verdict};

use super::*;

fn mute(world: &mut World, id: &str) {
    world.mutes.push(MuteRule {
        id: id.to_owned(),
        reason: "a ticket is open".to_owned(),
        until_ms: world.now_ms + 60_000,
        by: "ann".to_owned(),
    });
}

#[test]
fn a_muted_problem_is_listed_last_and_raises_no_alarm_until_the_mute_ends() {
    let mut world = World::new();
    world.set_instance("n1", "db", "critical");
    world.set_instance("n1", "web", "warning");
    mute(&mut world, "service-failing/db");
    let diagnosis = world.diagnose();
    assert_eq!(diagnosis.status, Verdict::Warning);
    assert_eq!((diagnosis.total, diagnosis.muted), (2, 1));
    assert_eq!(diagnosis.problems[1].mute.as_ref().unwrap().by, "ann");
    assert_eq!(
        diagnosis.count(ProblemKind::ServiceFailing, Severity::Critical),
        0
    );

    world.now_ms += 60_000;
    assert_eq!(world.diagnose().status, Verdict::Critical);
}

#[test]
fn a_muted_kind_includes_the_problems_that_are_only_counted() {
    let mut world = World::new();
    for number in 0..PROBLEMS_OF_KIND_MAX + 1 {
        world.set_instance("n1", &format!("service-{number}"), "critical");
    }
    mute(&mut world, "service-failing");
    let diagnosis = world.diagnose();
    assert_eq!(
        (diagnosis.status, diagnosis.muted),
        (Verdict::Well, diagnosis.total)
    );
    assert_eq!(
        diagnosis.count(ProblemKind::ServiceFailing, Severity::Critical),
        0
    );
}

#[test]
fn only_an_operator_reads_who_muted_a_problem_and_why() {
    let mut world = World::new();
    world.set_instance("n1", "db", "critical");
    mute(&mut world, "service-failing/db");
    let mut diagnosis = world.diagnose_with(&[(Resource::Service, ""), (Resource::Node, "")]);
    let mute = diagnosis.problems.remove(0).mute.unwrap();
    assert_eq!((mute.reason.as_str(), mute.by.as_str()), ("", ""));
}
