//! Muted problems.

use tribune_diagnosis::PROBLEMS_OF_KIND_MAX;
use tribune_diagnosis::report::{ProblemKind, Severity, Verdict};
use tribune_outcomes::{Cause, Part};

use super::outcomes::world_with_one_of_two_nodes_lost;
use super::*;

fn mute(world: &mut World, id: &str) {
    world.mutes.push(MuteRule {
        id: id.to_owned(),
        reason: "a ticket is open".to_owned(),
        until_ms: world.now_ms + 60_000,
        is_for_warnings_only: false,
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

fn unmuted_ids(world: &mut World) -> Vec<String> {
    let problems = world.diagnose().problems.into_iter();
    let unmuted = problems.filter(|problem| problem.mute.is_none());
    unmuted.map(|problem| problem.id).collect()
}

#[test]
fn a_mute_hides_failing_requests_only_if_no_instance_is_left() {
    let mut world = world_with_one_of_two_nodes_lost();
    world.report("n3", Part::Route, "web", Cause::TimedOut);
    world.fail_calls("shop", "web");
    assert_eq!(world.ids(), ["node-lost/n1"]);
    mute(&mut world, "node-lost/n1");
    assert_eq!(
        unmuted_ids(&mut world),
        ["requests-failing/web", "calls-failing/web"]
    );

    world.remove_node("n2");
    assert_eq!(world.ids(), ["node-lost/n1"]);
    assert_eq!(world.diagnose().status, Verdict::Well);
}

#[test]
fn a_problem_that_is_not_muted_may_explain_what_a_muted_one_does_not() {
    let mut world = world_with_one_of_two_nodes_lost();
    world.set_instance("n4", "web", "passing");
    world.set_node("n4", "serfHealth", "critical");
    world.report("n3", Part::Route, "web", Cause::TimedOut);
    mute(&mut world, "node-lost/n1");
    assert_eq!(unmuted_ids(&mut world), ["node-lost/n4"]);
    assert_eq!(world.diagnose().problems[0].requests.len(), 1);
}

#[test]
fn a_mute_does_not_hide_the_failures_of_a_caller_that_still_has_instances() {
    let mut world = World::formed();
    world.set_with_sidecar("n1", "db", "critical");
    for (source, destination) in [("shop", "web"), ("web", "api"), ("api", "db")] {
        world.fail_calls(source, destination);
    }
    assert_eq!(world.ids(), ["service-failing/db"]);
    mute(&mut world, "service-failing/db");
    assert_eq!(unmuted_ids(&mut world), ["calls-failing/api"]);
}

#[test]
fn a_mute_hides_failing_calls_if_no_sidecar_is_left() {
    let hanging = CheckRow {
        output: "Success\nThe proxy fails calls: it seems to hang.".to_owned(),
        ..check("db:1", "passing")
    };
    for (check, id) in [
        (check("db:1", "critical"), "sidecar-failing/db"),
        (hanging, "proxy-failing/db"),
    ] {
        let mut world = World::formed();
        world.set_with_sidecar("n1", "db", "passing");
        world.set_with_sidecar("n2", "db", "passing");
        world.register("n1", Some(sidecar("db")), check.clone());
        world.fail_calls("web", "db");
        mute(&mut world, id);
        assert_eq!(unmuted_ids(&mut world), ["calls-failing/db"]);
        world.register("n2", Some(sidecar("db")), check);
        assert_eq!(world.ids(), [id]);
    }
}

#[test]
fn a_mute_silences_all_callers_of_a_retired_service() {
    let mut world = World::formed();
    world
        .report("n1", Part::Dns, "shop", Cause::NoInstance)
        .has_succeeded = true;
    world.fail_calls("web", "shop").cause = FailureCause::NoInstance;
    mute(&mut world, "service-missing/shop");
    assert_eq!(world.diagnose().status, Verdict::Well);
}

#[test]
fn the_mute_of_a_warning_does_not_hide_the_outage_that_follows() {
    let mut world = World::formed();
    world.set_instance("n1", "db", "critical");
    world.set_instance("n2", "db", "passing");
    mute(&mut world, "service-failing/DB");
    world.mutes[0].is_for_warnings_only = true;
    assert_eq!(world.diagnose().status, Verdict::Well);
    world.set_instance("n2", "db", "critical");
    assert_eq!(world.diagnose().status, Verdict::Critical);
}

#[test]
fn a_mute_still_applies_when_more_or_fewer_nodes_have_the_problem() {
    let mut world = World::formed();
    for node in ["n1", "n2", "n3"] {
        world.report(node, Part::Reload, "", Cause::InvalidConfiguration);
    }
    mute(&mut world, "agent-failing/n1/reload");
    mute(&mut world, "agent-failing/n2/reload");
    assert_eq!(unmuted_ids(&mut world), ["agent-failing/n3/reload"]);

    world.mutes.clear();
    mute(&mut world, "agent-failing/*/reload/invalid-configuration");
    assert_eq!(world.diagnose().status, Verdict::Well);
    world.outcomes.reports.pop();
    assert_eq!(world.diagnose().status, Verdict::Well);
}

#[test]
fn the_mute_of_a_nodes_maintenance_covers_the_services_that_leave_with_it() {
    let mut world = World::formed();
    for (node, service) in [("n1", "db"), ("n2", "web")] {
        world.set_instance(node, service, "passing");
        world.diagnose();
        world.remove_node(node);
        world.report("n3", Part::Dns, service, Cause::NoInstance);
    }
    mute(&mut world, "node-maintenance");
    mute(&mut world, "node-maintenance/n1");
    assert_eq!(unmuted_ids(&mut world), ["service-missing/web"]);

    // The node is back, but without its service.
    world.set_node("n1", "serfHealth", "passing");
    assert_eq!(unmuted_ids(&mut world).len(), 2);
}
