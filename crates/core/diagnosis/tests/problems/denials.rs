//! Calls that intentions deny.

use tribune_mesh_model::intention::Verdict;
use tribune_outcomes::{Cause, Part};

use super::*;

fn denied_calls(source: &str) -> DeniedCalls {
    DeniedCalls {
        source: source.to_owned(),
        destination: "db".to_owned(),
        allowed: 0,
        denied: 10,
    }
}

fn world_with(denied: Vec<DeniedCalls>) -> World {
    let mut world = World::new();
    world.leader.calls = Ok(TroubledCalls {
        failing: Vec::new(),
        denied,
    });
    world.decision.verdict = Verdict::Deny;
    world
}

#[test]
fn denials_are_a_problem_while_nearly_no_call_can_pass() {
    for (verdict, allowed, denied, is_problem) in [
        (Verdict::Deny, 0, 2, false),
        (Verdict::Deny, 0, 3, true),
        // The intentions have just changed.
        (Verdict::Deny, 500, 3, true),
        (Verdict::Allow, 0, 500, false),
        (Verdict::ByRequest, 100, 5, false),
        (Verdict::ByRequest, 11, 89, false),
        (Verdict::ByRequest, 10, 90, true),
    ] {
        let pair = DeniedCalls {
            allowed,
            denied,
            ..denied_calls("web")
        };
        let mut world = world_with(vec![pair.clone()]);
        world.decision.verdict = verdict;
        assert_eq!(
            world.diagnose().total,
            usize::from(is_problem),
            "{verdict:?} {pair:?}"
        );
    }
}

#[test]
fn the_denied_callers_of_a_service_are_one_warning() {
    let busiest = DeniedCalls {
        denied: 20,
        ..denied_calls("api")
    };
    let mut world = world_with(vec![busiest, denied_calls("web")]);
    world.decision.has_intention = false;
    let problem = world.expect(&["warning: Calls from api, web to db are denied."]);
    let cause = "no intention allows them: 20 calls from api were denied in the last minute";
    assert_eq!(
        (&*problem.cause, &*problem.command),
        (cause, "tribune why connection api db")
    );
}

#[test]
fn denials_need_both_services_and_the_intentions_of_the_destination() {
    let mut world = world_with(vec![denied_calls("secret"), denied_calls("web")]);
    let shown = world.diagnose_with(&[(Resource::Service, "web"), (Resource::Service, "db")]);
    assert_eq!(lines(&shown), ["warning: Calls from web to db are denied."]);
    assert!(!serde_json::to_string(&shown).unwrap().contains("secret"));
    assert_eq!(world.diagnose_with(&[(Resource::Service, "web")]).total, 0);

    let all = |resource, access| Rule {
        resource,
        is_prefix: true,
        name: String::new(),
        access,
    };
    let rules = [
        all(Resource::Service, Access::Read),
        all(Resource::Intention, Access::Deny),
    ];
    assert_eq!(world.diagnose_by(rules.into()).total, 0);
    let audience = Audience {
        blocks_calls: true,
        ..Audience::default()
    };
    assert_eq!(
        world
            .diagnose_for(Viewer {
                audience,
                ..Viewer::unlimited()
            })
            .total,
        0
    );
}

#[test]
fn the_first_denial_that_a_new_leader_sees_does_not_end_the_problem() {
    let mut world = world_with(vec![denied_calls("web")]);
    assert_eq!(world.diagnose().total, 1);
    world.change_leader();
    assert_eq!(world.diagnose().total, 1);
    for (verdict, total) in [(Verdict::Deny, 1), (Verdict::Allow, 0)] {
        let first = DeniedCalls {
            denied: 1,
            ..denied_calls("web")
        };
        world.decision.verdict = verdict;
        world.leader.calls.as_mut().unwrap().denied = vec![first];
        assert_eq!(world.diagnose().total, total);
    }
}

#[test]
fn an_intention_ends_the_denials_that_an_earlier_leader_has_counted() {
    let mut world = world_with(vec![denied_calls("web")]);
    assert_eq!(world.diagnose().total, 1);
    world.change_leader();
    assert_eq!(world.diagnose().total, 1);
    world.decision.verdict = Verdict::Allow;
    world.expect(&[]);
}

#[test]
fn a_denied_tcp_connection_that_seems_to_break_is_no_failure() {
    for (is_tcp, cause, verdict, total) in [
        (true, FailureCause::Broken, Verdict::Deny, 0),
        (true, FailureCause::Broken, Verdict::Allow, 1),
        (true, FailureCause::Unreachable, Verdict::Deny, 1),
        (false, FailureCause::Broken, Verdict::Deny, 1),
    ] {
        let mut world = World::new();
        world.decision.verdict = verdict;
        let pair = world.fail_calls("web", "db");
        pair.is_tcp = is_tcp;
        pair.cause = cause;
        assert_eq!(
            world.diagnose().total,
            total,
            "{is_tcp} {cause:?} {verdict:?}"
        );
    }
}

#[test]
fn the_report_of_a_lost_connection_is_no_failure_if_the_call_is_denied() {
    for (caller, cause, verdict, total) in [
        ("web", Cause::ConnectionLost, Verdict::Deny, 0),
        ("web", Cause::ConnectionLost, Verdict::Allow, 1),
        ("web", Cause::Unreachable, Verdict::Deny, 1),
        ("api", Cause::ConnectionLost, Verdict::Deny, 1),
    ] {
        let mut world = World::formed();
        world.decision.verdict = verdict;
        let pair = world.fail_calls("web", "db");
        pair.is_tcp = true;
        pair.cause = FailureCause::Broken;
        let report = world.report("n1", Part::MeshCalls, "db", cause.clone());
        report.activity.name = caller.to_owned();
        let case = format!("{caller} {cause:?} {verdict:?}");
        assert_eq!(world.diagnose().total, total, "{case}");
    }
}
