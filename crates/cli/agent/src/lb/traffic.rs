//! Describes what has recently happened to the real requests of a route.

use std::time::Duration;

use tribune_outcomes::{ActivityReport, Counts};

/// Describes the requests of the last minute for one service, and the last failure.
pub(super) fn describe(report: &ActivityReport) -> String {
    let service = match report.activity.service.as_str() {
        "" => String::new(),
        service => format!(" for {service}"),
    };
    let Counts { attempts, failures } = report.minute;
    let noun = if attempts == 1 { "request" } else { "requests" };
    let counts = format!("{failures} of {attempts} {noun}{service} failed in the last minute");
    match &report.last_failure {
        None => counts,
        Some(last) => {
            let age_s = Duration::from_millis(last.age_ms).as_secs();
            format!("{counts}; the latest {age_s}s ago: {}", last.failure.error)
        }
    }
}

/// Sums up the requests of the last minute for a table, such as `204` or `204 (3 failed)`.
pub(super) fn summary(traffic: &[ActivityReport]) -> String {
    let all = traffic.iter().map(|report| report.minute);
    match all.fold(Counts::default(), Counts::plus) {
        Counts {
            attempts,
            failures: 0,
        } => attempts.to_string(),
        Counts { attempts, failures } => format!("{attempts} ({failures} failed)"),
    }
}
