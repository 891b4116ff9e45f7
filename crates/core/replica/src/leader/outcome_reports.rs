//! Holds the last report of outcomes from each agent and balancer, until the servers have fetched
//! it for their diagnosis. The leader does not decode the reports. See ADR 45.

use std::time::Duration;

use bytes::Bytes;
use tribune_sorted::SortedMap;

use crate::clock::whole_ms;
use crate::request_types::SignalOutcome;
use crate::request_types::outcomes::{HeldOutcomes, OutcomeReport};

/// How long every report is held. Each server fetches the reports every five seconds.
const HOLD_TIME: Duration = Duration::from_secs(20);
/// How long a report is held if another should have followed it, and there is room. It shows a
/// server that has just started which reporters have gone silent.
const SILENT_HOLD_TIME: Duration = Duration::from_secs(3600);
/// How often old reports are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most bytes that are held. They must fit into one message between servers.
const HELD_BYTES_MAX: usize = 768 << 10;
/// The most bytes that are held when a report without failures arrives. Every agent sends one when
/// it starts, and these must leave room for failures.
const HELD_BYTES_FOR_ALL_CLEAR_MAX: usize = HELD_BYTES_MAX / 4;
/// The longest key of a reporter. It holds little more than two host names and an address.
const REPORTER_BYTES_MAX: usize = 4 << 10;
/// What a report costs in addition to its reporter and its JSON.
const REPORT_OVERHEAD_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct OutcomeReports {
    elected_at: Duration,
    /// The last report of each reporter.
    reports: SortedMap<String, HeldReport>,
    held_bytes: usize,
    next_expiry_at: Duration,
    /// Until when the servers are told that a report was refused for lack of room.
    overflow_until: Duration,
}

#[derive(Debug)]
struct HeldReport {
    arrived_at: Duration,
    json: Bytes,
    is_all_clear: bool,
}

impl OutcomeReports {
    pub fn new(now: Duration) -> OutcomeReports {
        OutcomeReports {
            elected_at: now,
            ..OutcomeReports::default()
        }
    }

    /// Replaces the reporter's last report. Answers `NotFound` if the report is too large, or if
    /// there is no room for a failure.
    pub fn keep(&mut self, now: Duration, report: &OutcomeReport) -> SignalOutcome {
        if report.json.len() > OutcomeReport::JSON_BYTES_MAX
            || report.reporter.len() > REPORTER_BYTES_MAX
        {
            return SignalOutcome::NotFound;
        }
        self.expire(now);
        if let Some(last) = self.reports.remove(&report.reporter) {
            self.held_bytes -= size_of_report(&report.reporter, &last.json);
        }
        let held_bytes = self.held_bytes + size_of_report(&report.reporter, &report.json);
        if report.is_all_clear && held_bytes > HELD_BYTES_FOR_ALL_CLEAR_MAX {
            return SignalOutcome::Done;
        }
        if held_bytes > HELD_BYTES_MAX {
            self.overflow_until = now + HOLD_TIME;
            return SignalOutcome::NotFound;
        }
        self.held_bytes = held_bytes;
        let held = HeldReport {
            arrived_at: now,
            // The JSON is copied, because it may be a slice of a much larger network buffer.
            json: Bytes::copy_from_slice(&report.json),
            is_all_clear: report.is_all_clear,
        };
        self.reports.insert(report.reporter.clone(), held);
        SignalOutcome::Done
    }

    pub fn list(&mut self, now: Duration) -> HeldOutcomes {
        self.expire(now);
        let with_age = |held: &HeldReport| {
            (
                whole_ms(now.saturating_sub(held.arrived_at)),
                held.json.clone(),
            )
        };
        HeldOutcomes {
            reports: self.reports.values().map(with_age).collect(),
            leader_age_ms: whole_ms(now.saturating_sub(self.elected_at)),
            is_incomplete: now < self.overflow_until,
        }
    }

    fn expire(&mut self, now: Duration) {
        if now < self.next_expiry_at {
            return;
        }
        self.next_expiry_at = now + EXPIRY_INTERVAL;
        let has_room = self.held_bytes <= HELD_BYTES_MAX / 2;
        self.reports.retain(|_, held| {
            let hold_time = if has_room && !held.is_all_clear {
                SILENT_HOLD_TIME
            } else {
                HOLD_TIME
            };
            now.saturating_sub(held.arrived_at) < hold_time
        });
        let reports = self.reports.iter();
        self.held_bytes = reports
            .map(|(reporter, held)| size_of_report(reporter, &held.json))
            .sum();
    }
}

fn size_of_report(reporter: &str, json: &Bytes) -> usize {
    REPORT_OVERHEAD_BYTES + reporter.len() + json.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(number: usize, is_all_clear: bool) -> OutcomeReport {
        OutcomeReport {
            reporter: format!("agent-{number}"),
            json: vec![b' '; 1000].into(),
            is_all_clear,
        }
    }

    #[test]
    fn healthy_agents_leave_room_for_failures_and_an_overflow_is_told() {
        let now = Duration::ZERO;
        let mut held = OutcomeReports::new(now);
        for number in 0..10_000 {
            assert_eq!(held.keep(now, &report(number, true)), SignalOutcome::Done);
        }
        for number in 10_000..10_500 {
            assert_eq!(held.keep(now, &report(number, false)), SignalOutcome::Done);
        }
        assert!(!held.list(now).is_incomplete);

        for number in 10_500..11_000 {
            held.keep(now, &report(number, false));
        }
        assert!(held.list(now).is_incomplete);
        assert!(held.held_bytes <= HELD_BYTES_MAX);

        let later = held.list(HOLD_TIME);
        assert!(later.reports.is_empty() && !later.is_incomplete);
    }

    #[test]
    fn the_last_report_of_a_silent_reporter_outlasts_an_all_clear() {
        let mut held = OutcomeReports::new(Duration::ZERO);
        held.keep(Duration::ZERO, &report(1, false));
        held.keep(Duration::ZERO, &report(2, true));
        let times = [Duration::ZERO, HOLD_TIME, SILENT_HOLD_TIME];
        assert_eq!(times.map(|now| held.list(now).reports.len()), [2, 1, 0]);
    }

    #[test]
    fn a_report_replaces_the_last_one_of_its_reporter() {
        let mut held = OutcomeReports::new(Duration::ZERO);
        held.keep(Duration::from_secs(1), &report(1, false));
        held.keep(Duration::from_secs(4), &report(1, true));
        let list = held.list(Duration::from_secs(5));
        let ages_ms: Vec<u64> = list.reports.iter().map(|(age_ms, _)| *age_ms).collect();
        assert_eq!((ages_ms, list.leader_age_ms), (vec![1000], 5000));
    }

    #[test]
    fn a_report_that_is_too_large_is_refused_and_replaces_nothing() {
        let now = Duration::ZERO;
        let with_json = |bytes| OutcomeReport {
            json: vec![b' '; bytes].into(),
            ..report(1, false)
        };
        let largest = with_json(OutcomeReport::JSON_BYTES_MAX);
        let mut held = OutcomeReports::new(now);
        assert_eq!(held.keep(now, &largest), SignalOutcome::Done);

        let long_reporter = OutcomeReport {
            reporter: "x".repeat(REPORTER_BYTES_MAX + 1),
            ..report(2, false)
        };
        for refused in [with_json(OutcomeReport::JSON_BYTES_MAX + 1), long_reporter] {
            assert_eq!(held.keep(now, &refused), SignalOutcome::NotFound);
        }
        assert_eq!(held.list(now).reports, [(0, largest.json)]);
    }
}
