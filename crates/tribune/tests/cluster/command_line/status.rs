//! What `status` prints, and the commands that it suggests.

use serde_json::json;
use tribune_diagnosis::report::{Names, Problem, ProblemKind, Subject};

use super::{run_as, run_with_answer};

fn problem_of(kind: ProblemKind, datacenter: &str) -> Problem {
    Problem {
        kind,
        subject: Subject {
            service: "web".to_owned(),
            node: "n1".to_owned(),
            service_id: "web-1".to_owned(),
            caller: "api".to_owned(),
            datacenter: datacenter.to_owned(),
            prefix: "app/".to_owned(),
            ..Subject::default()
        },
        callers: Names::first_of(&["api".to_owned()]),
        ..Problem::default()
    }
}

/// Returns the commands for every kind, for viewers in the same and in another datacenter.
fn suggested_commands() -> Vec<String> {
    let mut commands = Vec::new();
    for &kind in ProblemKind::ALL {
        for remote in [None, Some("east")] {
            commands.extend(tribune_diagnosis::command(
                &problem_of(kind, "west"),
                remote,
            ));
        }
    }
    let local_calls = problem_of(ProblemKind::CallsFailing, "");
    commands.extend(tribune_diagnosis::command(&local_calls, None));
    commands
}

#[test]
fn every_suggested_command_is_valid_and_removes_nothing() {
    let commands = suggested_commands();
    assert!(commands.len() > ProblemKind::ALL.len());
    for command in commands {
        // No agent runs at the address, and only a valid command gets far enough to notice that.
        let (_, _, errors) = run_as("tribune", command.strip_prefix("tribune ").unwrap());
        assert!(errors.contains("127.0.0.1:1"), "{command}: {errors}");
        assert!(!errors.contains("is ignored"), "{command}: {errors}");
        assert!(
            !command.contains("leave") && !command.contains("remove"),
            "{command}"
        );
    }
}

#[test]
fn a_muted_problem_is_shown_but_does_not_change_the_exit_code() {
    let problem = json!({
        "ID": "requests-failing/web", "Kind": "requests-failing", "Severity": "critical",
        "Summary": "Lookups fail.", "Service": "web", "Part": "dns", "Attempts": 10, "Failures": 9,
        "Mute": { "Reason": "a ticket is open", "Until": "2026-01-02T12:00:00Z", "By": "ann" },
    });
    let answer = json!({
        "Datacenter": "dc1", "Status": "well", "Total": 1, "Muted": 1, "Problems": [problem],
        "Omitted": [], "Unchecked": [],
    });
    let (code, output, _) = run_with_answer("tribune", "status", &answer.to_string());
    let expected = "\
All is well in dc1. Muted: 1 problem.

[muted critical] Lookups fail.
  Failed:  9 of 10 DNS lookups for web
  Muted:   until 2026-01-02T12:00:00Z, by ann: a ticket is open
  ID:      requests-failing/web
";
    assert_eq!((code, output.text().as_str()), (0, expected));
}
