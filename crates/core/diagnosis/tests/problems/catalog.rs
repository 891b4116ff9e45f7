//! Services, nodes, proxies and calls, and how their causes are folded.

use tribune_api::time::GoTime;
use tribune_diagnosis::report::{ProblemKind, Severity, UncheckedReason, Verdict};
use tribune_diagnosis::{FailingRows, PROBLEMS_OF_KIND_MAX, of_old_servers, without_servers};
use tribune_state::catalog::Deregister;

use super::*;

#[test]
fn a_service_is_one_problem_with_its_cause_time_and_command() {
    let mut world = World::new();
    world.set_instance("n1", "web", "passing");
    world.set_instance("n2", "web", "passing");
    assert_eq!(world.diagnose().status, Verdict::Well);

    world.now_ms += 5000;
    world.set_instance("n2", "web", "critical");
    world.now_ms += 5000;
    let first = world.expect(&["warning: web: 1 of 2 instances does not pass."]);
    assert_eq!(first.cause, r#"check "web" of web on n2: it is critical"#);
    assert_eq!(first.since, GoTime::from_unix_ms(START_MS + 5000));
    assert_eq!(first.command, "tribune why service web");

    world.set_instance("n1", "web", "critical");
    let second = world.expect(&["critical: web has no healthy instance."]);
    assert_eq!((second.id, second.since), (first.id, first.since));
}

#[test]
fn a_failing_check_is_not_listed_again_for_its_sidecar_its_flapping_or_its_calls() {
    let mut world = World::new();
    for status in ["critical", "passing", "critical", "passing", "critical"] {
        world.set_with_sidecar("n1", "db", status);
    }
    world.fail_calls("api", "db");
    world.fail_calls("web", "api");
    let problem = world.expect(&["critical: db has no healthy instance."]);
    assert!(problem.is_flapping);
    assert_eq!(problem.callers.names, ["api", "web"]);

    // The calls count as failing for a moment longer.
    world.set_with_sidecar("n1", "db", "passing");
    world.expect(&[r#"warning: The check "db" of db on n1 is flapping."#]);
    world.now_ms += 601_000;
    world.expect(&["critical: Calls to db fail."]);
}

#[test]
fn a_sidecar_is_a_problem_only_if_its_instance_is_not() {
    let mut world = World::new();
    world.set_with_sidecar("n1", "db", "passing");
    world.register("n1", Some(sidecar("db")), check("db:1", "critical"));
    world.expect(&["critical: db has no healthy sidecar."]);
    world.set_instance("n1", "db", "warning");
    world.expect(&["critical: db has no healthy sidecar."]);
    world.set_instance("n1", "db", "critical");
    world.expect(&["critical: db has no healthy instance."]);
}

#[test]
fn a_lost_node_is_listed_once_with_its_services() {
    let mut world = World::new();
    world.set_with_sidecar("n1", "db", "critical");
    world.set_instance("n1", "web", "passing");
    world.set_instance("n2", "web", "passing");
    world.set_node("n1", "disk", "warning");
    world.set_node("n1", "serfHealth", "critical");
    world.fail_calls("web", "db");
    let problem = world.expect(&["critical: The node n1 is lost, with 2 instances."]);
    assert_eq!(problem.unavailable.names, ["db"]);
    assert_eq!(problem.affected.names, ["web"]);
    assert_eq!(problem.callers.names, ["web"]);
}

#[test]
fn a_check_of_a_node_is_not_repeated_by_aliases_and_hides_no_other_failure() {
    let mut world = World::new();
    world.set_with_sidecar("n1", "db", "passing");
    world.set_node("n1", "disk", "critical");
    let alias = CheckRow {
        kind: "alias".into(),
        ..check("db:2", "critical")
    };
    world.register("n1", Some(sidecar("db")), alias);
    world.expect(&["critical: A check of the node n1 fails."]);
    world.set_instance("n1", "web", "critical");
    world.expect(&[
        "critical: A check of the node n1 fails.",
        "critical: web has no healthy instance.",
    ]);
}

#[test]
fn planned_work_is_a_warning_until_calls_fail() {
    let mut world = World::new();
    world.set_node("n1", "_node_maintenance", "critical");
    world.register(
        "n2",
        Some(instance("web")),
        check("_service_drain:web", "warning"),
    );
    world.set_with_sidecar("n2", "db", "passing");
    world.register(
        "n2",
        Some(instance("db")),
        check("_service_maintenance:db", "critical"),
    );
    let alias = CheckRow {
        kind: "alias".into(),
        ..check("db:2", "critical")
    };
    world.register("n2", Some(sidecar("db")), alias);
    world.expect(&[
        "warning: The node n1 is in maintenance.",
        "warning: db: 1 of 1 instance is in maintenance.",
        "warning: web: 1 of 1 instance is drained.",
    ]);
    world.fail_calls("web", "db");
    let diagnosis = world.diagnose();
    assert_eq!((diagnosis.status, diagnosis.total), (Verdict::Critical, 3));
    assert_eq!(
        diagnosis.problems[0].command,
        "tribune maint -disable -node=n2 -service=db"
    );
}

#[test]
fn only_the_note_of_a_proxy_says_that_it_is_outdated() {
    let mut world = World::new();
    let output = "TCP connect: Success\nThe proxy may have an old configuration: it is away.";
    let noted = |id| CheckRow {
        output: output.to_owned(),
        ..check(id, "passing")
    };
    world.register("n1", Some(instance("db")), noted("db"));
    world.expect(&[]);
    world.now_ms += 60_000;
    world.register("n1", Some(sidecar("db")), noted("db:1"));
    let problem = world.expect(&["warning: db: 1 of 1 instance has a proxy that is out of date."]);
    let note = "The proxy may have an old configuration: it is away.";
    assert_eq!(problem.cause, format!("db-sidecar-proxy on n1: {note}"));
}

#[test]
fn a_proxy_that_hangs_or_cannot_listen_is_critical_once_no_other_is_left() {
    for (why, total_with_calls) in [("it seems to hang", 1), ("cannot listen on :5432", 2)] {
        let output = format!("Success\nThe proxy fails calls: {why}.");
        let noted = CheckRow {
            output,
            ..check("db:1", "passing")
        };
        let mut world = World::new();
        world.set_with_sidecar("n1", "db", "passing");
        world.set_with_sidecar("n2", "db", "passing");
        world.register("n1", Some(sidecar("db")), noted.clone());
        let fault = "a proxy that hangs or cannot open a port";
        world.expect(&[&format!("warning: db: 1 of 2 instances has {fault}.")]);
        world.register("n2", Some(sidecar("db")), noted);
        world.expect(&[&format!("critical: db: 2 of 2 instances have {fault}.")]);
        world.fail_calls("web", "db");
        assert_eq!(world.diagnose().total, total_with_calls);
    }
}

#[test]
fn failing_calls_are_one_problem_for_a_chain_and_for_a_circle() {
    let mut world = World::new();
    for (source, destination) in [("web", "api"), ("api", "db"), ("a", "b"), ("b", "a")] {
        world.fail_calls(source, destination);
    }
    world.expect(&["critical: Calls to a fail.", "critical: Calls to db fail."]);
    let of_db = world.diagnose().problems.remove(1);
    assert_eq!(of_db.callers.names, ["api", "web"]);
    assert_eq!(of_db.command, "tribune why connection api db");
}

#[test]
fn a_service_that_calls_do_not_reach_stays_listed_when_its_own_calls_fail() {
    let mut world = World::new();
    world.fail_calls("web", "api").cause = FailureCause::ApplicationDown;
    world.fail_calls("api", "db");
    world.expect(&[
        "critical: Calls to api fail.",
        "critical: Calls to db fail.",
    ]);
}

#[test]
fn an_error_without_a_cause_is_not_a_response_if_the_service_speaks_tcp() {
    let mut world = World::new();
    world.fail_calls("api", "db").cause = FailureCause::ErrorResponses;
    let pair = world.fail_calls("web", "api");
    pair.cause = FailureCause::ErrorResponses;
    pair.is_tcp = true;
    let problems = world.diagnose().problems;
    let causes: Vec<_> = problems
        .iter()
        .filter_map(|found| found.cause.split(':').next())
        .collect();
    let of_tcp = "its proxy cannot reach the application";
    assert_eq!(causes, [of_tcp, "the service responds with errors"]);
}

#[test]
fn only_a_critical_check_explains_failing_calls_and_keeps_their_cause() {
    let mut world = World::new();
    world.fail_calls("web", "db");
    world.set_instance("n1", "db", "warning");
    world.expect(&[
        "critical: Calls to db fail.",
        "warning: db: 1 of 1 instance does not pass.",
    ]);
    world.set_instance("n1", "db", "critical");
    let problem = world.expect(&["critical: db has no healthy instance."]);
    let calls = "no response in time: 9 of 10 calls from web failed in the last minute";
    assert_eq!(problem.calls, calls);
}

#[test]
fn a_service_that_is_an_alias_of_a_failing_one_is_its_effect() {
    let mut world = World::new();
    let output = tribune_api::messages::alias_failing("answers", "it is critical");
    let alias = CheckRow {
        kind: "alias".into(),
        output,
        ..check("front", "critical")
    };
    world.register("n1", Some(instance("front")), alias);
    world.expect(&["critical: front has no healthy instance."]);
    let origin = CheckRow {
        name: "answers".into(),
        ..check("store", "critical")
    };
    world.register("n1", Some(instance("store")), origin);
    let problem = world.expect(&["critical: store has no healthy instance."]);
    assert_eq!(problem.affected.names, ["front"]);
}

#[test]
fn an_alias_follows_the_check_of_its_own_node_if_several_have_the_name() {
    let mut world = World::new();
    for (node, service) in [("n1", "cache"), ("n2", "store")] {
        let origin = CheckRow {
            name: "answers".into(),
            ..check(service, "critical")
        };
        world.register(node, Some(instance(service)), origin);
    }
    let output = tribune_api::messages::alias_failing("answers", "it is critical");
    let alias = CheckRow {
        kind: "alias".into(),
        output,
        ..check("front", "critical")
    };
    world.register("n2", Some(instance("front")), alias);
    let problems = world.diagnose().problems;
    let affected: Vec<_> = problems
        .iter()
        .map(|problem| problem.affected.names.concat())
        .collect();
    assert_eq!(affected, ["", "front"]);
}

#[test]
fn calls_are_hidden_without_the_intentions_of_their_destination() {
    let mut world = World::new();
    world.fail_calls("web", "db");
    let all = |resource, access| Rule {
        resource,
        is_prefix: true,
        name: String::new(),
        access,
    };
    assert_eq!(
        world
            .diagnose_by([all(Resource::Service, Access::Read)].into())
            .total,
        1
    );
    let rules = [
        all(Resource::Service, Access::Read),
        all(Resource::Intention, Access::Deny),
    ];
    let diagnosis = world.diagnose_by(rules.into());
    assert_eq!(
        (diagnosis.total, diagnosis.unchecked[0].detail.as_str()),
        (0, "intention:read")
    );
}

#[test]
fn removing_a_lost_node_does_not_hide_the_calls_that_still_fail() {
    let mut world = World::new();
    world.set_instance("n1", "db", "passing");
    world.set_node("n1", "serfHealth", "critical");
    world.fail_calls("web", "db");
    world.expect(&["critical: The node n1 is lost, with 1 instance."]);
    let removal = Deregister {
        node: "n1".into(),
        ..Deregister::default()
    };
    world.write(Command::Catalog(CatalogCommand::Deregister(removal)));
    world.expect(&["critical: Calls to db fail."]);
}

#[test]
fn a_node_whose_token_is_refused_is_not_well() {
    let mut world = World::new();
    let name = "n1".to_owned();
    world.agents = vec![RunningAgent {
        name,
        has_refused_token: true,
        ..RunningAgent::default()
    }];
    world.expect(&["critical: The catalog may be wrong about the node n1."]);
    assert_eq!(world.diagnose_with(&[(Resource::Node, "n2")]).total, 0);
}

#[test]
fn a_limited_token_learns_nothing_of_other_rows_and_is_told_so() {
    let mut world = World::new();
    world.set_instance("n1", "secret", "critical");
    world.set_instance("hidden", "web", "critical");
    world.set_node("hidden", "serfHealth", "critical");
    world.fail_calls("secret", "web");
    let readable = [(Resource::Service, "web"), (Resource::Node, "n1")];
    let diagnosis = world.diagnose_with(&readable);
    assert_eq!((diagnosis.status, diagnosis.total), (Verdict::Unknown, 0));
    let missing: Vec<_> = diagnosis
        .unchecked
        .iter()
        .map(|gap| gap.detail.as_str())
        .collect();
    assert_eq!(
        missing,
        [
            "intention:read",
            "key:read",
            "node:read",
            "operator:read",
            "service:read"
        ]
    );

    world.set_instance("n1", "web", "passing");
    world.set_node("n1", "disk", "critical");
    let json = serde_json::to_string(&world.diagnose_with(&readable)).unwrap();
    assert!(
        json.contains("web") && !json.contains("secret") && !json.contains("hidden"),
        "{json}"
    );
}

#[test]
fn blocked_routes_hide_their_problems() {
    let mut world = World::new();
    world.set_instance("n1", "web", "critical");
    let audience = Audience {
        blocks_catalog: true,
        ..Audience::default()
    };
    let diagnosis = world.diagnose_for(Viewer {
        audience,
        ..Viewer::unlimited()
    });
    assert_eq!(diagnosis.status, Verdict::Unknown);
    assert_eq!(diagnosis.unchecked[0].reason, UncheckedReason::Blocked);
}

#[test]
fn a_command_is_safe_to_paste_or_absent() {
    let audience = Audience {
        is_remote: true,
        ..Audience::default()
    };
    let long = "a".repeat(300);
    for (name, arguments) in [
        ("web", Some("web")),
        ("a b'; $(c)", Some(r"'a b'\''; $(c)'")),
        ("-token=x", None),
        ("a\nb", None),
        (&long, None),
    ] {
        let mut world = World::new();
        world.set_instance("n1", name, "critical");
        let diagnosis = world.diagnose_for(Viewer {
            audience,
            ..Viewer::unlimited()
        });
        let expected = arguments.map(|name| format!("tribune why service -datacenter=east {name}"));
        assert_eq!(diagnosis.problems[0].command, expected.unwrap_or_default());
    }
}

#[test]
fn many_problems_of_one_kind_are_counted_and_hide_no_other() {
    let mut world = World::new();
    for number in 0..PROBLEMS_OF_KIND_MAX + 20 {
        world.set_instance("n1", &format!("service-{number}"), "critical");
    }
    world.set_node("n2", "_node_maintenance", "critical");
    let diagnosis = world.diagnose();
    assert_eq!(diagnosis.problems.len(), PROBLEMS_OF_KIND_MAX + 1);
    assert_eq!(diagnosis.total, PROBLEMS_OF_KIND_MAX + 21);
    let failing = diagnosis.count(ProblemKind::ServiceFailing, Severity::Critical);
    assert_eq!(failing, PROBLEMS_OF_KIND_MAX + 20);
}

#[test]
fn an_agent_without_an_answer_is_never_well() {
    let cut_off = without_servers("east", "no server is known", Some(START_MS));
    assert_eq!(cut_off.problems[0].since, GoTime::from_unix_ms(START_MS));
    assert_eq!(lines(&cut_off), ["critical: This agent reaches no server."]);
    assert_eq!(
        cut_off.unchecked[0].summary,
        "everything: no server answers"
    );
    assert_eq!(
        of_old_servers("east", &FailingRows::default(), None).status,
        Verdict::Unknown
    );
}

#[test]
fn kinds_of_a_later_version_can_be_read() {
    let json = r#"{"Kind": "new-kind", "Severity": "critical", "NewField": 1}"#;
    assert_eq!(
        serde_json::from_slice::<Problem>(json.as_bytes())
            .unwrap()
            .kind,
        ProblemKind::Other
    );
}

#[test]
fn the_note_about_a_stopped_proxy_is_a_sentence_of_its_own() {
    let mut world = World::formed();
    world.set_instance("n1", "db", "passing");
    let note = "The proxy may have an old configuration: it is away.";
    let failing = CheckRow {
        output: format!("connection refused\n{note}"),
        ..check("db:1", "critical")
    };
    world.register("n1", Some(sidecar("db")), failing);
    let cause = world
        .expect(&["critical: db has no healthy sidecar."])
        .cause;
    assert!(cause.ends_with(&format!("refused. {note}")), "{cause}");
}
