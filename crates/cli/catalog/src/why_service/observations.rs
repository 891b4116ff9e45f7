//! Formats what has really happened to a service: its recent requests, and the steps of a probe.

use std::time::Duration;

use tribune_client::api::duration::GoDuration;
use tribune_outcomes::{ActivityList, ActivityReport, KnownReport, Part, ProbeStep, ReporterKind};

use super::{escaped_lines, rounded};

/// Limits the activities that are printed, because thousands of agents may report the same failure.
const ACTIVITIES_MAX: usize = 20;

/// Formats the requests to the service, those that fail first. Returns `None` if there were none.
pub(super) fn format_requests(list: &ActivityList) -> Option<String> {
    let mut failing = Vec::new();
    let mut working = Vec::new();
    for known in &list.reports {
        for row in &known.report.activities {
            let Some(lines) = request_lines(known, row) else {
                continue;
            };
            if row.is_failing() {
                failing.push(lines);
            } else {
                working.push(lines);
            }
        }
    }
    let count = failing.len() + working.len();
    if count == 0 {
        return None;
    }

    let mut lines = vec!["Requests in the last minute".to_owned()];
    let shown = failing.into_iter().chain(working).take(ACTIVITIES_MAX);
    lines.extend(shown.flatten());
    if count > ACTIVITIES_MAX {
        let rest = count - ACTIVITIES_MAX;
        lines.push(format!("  and {rest} more; -format=json lists them all"));
    }
    let limitation = if list.is_complete {
        "Other agents report DNS lookups and mesh calls only while they keep failing."
    } else {
        "The reports of other agents and load balancers may be missing."
    };
    lines.push(format!("  {limitation}"));
    Some(escaped_lines(&lines))
}

/// Formats one activity. Returns `None` if it is not about the requests of clients.
fn request_lines(known: &KnownReport, row: &ActivityReport) -> Option<Vec<String>> {
    let name = &row.activity.name;
    let requests = match row.activity.part {
        Part::Dns => "DNS lookups".to_owned(),
        Part::Route => format!("route {name}"),
        Part::MeshCalls => format!("mesh calls from {name}"),
        _ => return None,
    };
    let reporter = &known.report.reporter;
    let place = match reporter.kind {
        ReporterKind::Agent => &reporter.node,
        ReporterKind::Balancer | ReporterKind::Other => &reporter.id,
    };
    let age = |age_ms: u64| {
        let age = Duration::from_millis(age_ms.saturating_add(known.age_ms));
        rounded(GoDuration::from(age))
    };

    let failures = row.minute.failures;
    let attempts = row.minute.attempts;
    let mut summary = format!("  {requests} on {place}: {failures} of {attempts} failed");
    if known.is_silent {
        summary += &format!("; its last report is {} old", age(0));
    } else if let Some(failing) = row.failing {
        summary += &format!("; failing for {}", age(failing.age_ms));
    }
    let mut lines = vec![summary];
    if let Some(last) = &row.last_failure {
        let error = &last.failure.error;
        lines.push(format!("    last error, {} ago: {error}", age(last.age_ms)));
    }
    Some(lines)
}

pub(super) fn format_probe(steps: &[ProbeStep]) -> String {
    let mut lines = vec!["Probe from the agent's machine".to_owned()];
    for step in steps {
        lines.push(match &step.failure {
            None => format!("  ok      {}: {}", step.action, step.result),
            Some(failure) => format!("  FAILED  {}: {}", step.action, failure.error),
        });
    }
    escaped_lines(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_requests_come_first_with_their_last_error() {
        let json = r#"{"IsComplete": false, "Reports": [{"AgeMs": 1000, "IsSilent": false,
            "Report": {"Reporter": {"Kind": "agent", "Node": "c1"}, "Activities": [
                {"Activity": {"Part": "dns"}, "Minute": {"Attempts": 9}},
                {"Activity": {"Part": "checks"}, "Minute": {"Attempts": 1}},
                {"Activity": {"Part": "route", "Name": "shop"},
                 "Minute": {"Attempts": 204, "Failures": 204}, "Failing": {"AgeMs": 29000},
                 "LastFailure": {"AgeMs": 1000, "Failure": {"Error": "refused\nok"}}}]}}]}"#;
        let list = ActivityList::from_json(json.as_bytes()).unwrap();
        let text = format_requests(&list).unwrap();
        let expected = [
            "Requests in the last minute",
            "  route shop on c1: 204 of 204 failed; failing for 30s",
            r"    last error, 2s ago: refused\nok",
            "  DNS lookups on c1: 0 of 9 failed",
            "  The reports of other agents and load balancers may be missing.",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
        assert_eq!(format_requests(&ActivityList::default()), None);
    }
}
