//! The two rules that `tribune status` must keep:
//!
//! 1. If a client has failed for 15 seconds, `status` is not well, and it reports the affected
//!    service or node.
//! 2. If no client has failed and only ordinary work was done, `status` is well.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::clients::{Client, Failing};
use super::cluster::Host;
use super::report::{Problem, Report};
use super::watch::Observation;

const TIME_TO_REPORT: Duration = Duration::from_secs(15);
/// For how long `check-flapping` counts the changes of a check.
const FLAPPING_TIME: Duration = Duration::from_secs(600);

pub fn is_reported(client: Client, report: &Report) -> bool {
    let concerns_client = |problem: &Problem| problem.concerns(client.host, client.service());
    !report.is_well && report.problems.iter().any(concerns_client)
}

/// Checks the first rule. A report that leaves out a failing client breaks it only if the client
/// fails once more afterwards. Otherwise, `status` may just have seen the recovery first.
#[derive(Default)]
pub struct FirstRule {
    omissions: Vec<Omission>,
}

struct Omission {
    failing: Failing,
    reported_at: Instant,
    report: String,
}

impl FirstRule {
    /// Takes the next observation, and describes the violation that it proves, if any.
    pub fn check(&mut self, observation: &Observation) -> Option<String> {
        let proven = self.omissions.iter().find(|omission| {
            observation.failing.iter().any(|now| {
                now.client == omission.failing.client
                    && now.first == omission.failing.first
                    && now.last_began >= omission.reported_at
            })
        });
        if let Some(Omission {
            failing, report, ..
        }) = proven
        {
            return Some(format!(
                "{} has failed for {:.0?} ({}), but status says: {report}",
                failing.client.name(),
                failing.duration(),
                failing.last_error,
            ));
        }
        for failing in &observation.failing {
            if failing.duration() >= TIME_TO_REPORT
                && !is_reported(failing.client, &observation.report)
            {
                self.omissions.push(Omission {
                    failing: failing.clone(),
                    reported_at: observation.ended,
                    report: observation.report.summary(),
                });
            }
        }
        None
    }
}

/// Remembers where faults were. `check-flapping` rightly goes on to report the changes that they
/// caused, so such a problem neither raises a false alarm nor reports a later fault.
#[derive(Default)]
pub struct PastFaults(BTreeMap<Host, Instant>);

impl PastFaults {
    pub fn add(&mut self, host: Host) {
        self.0.insert(host, Instant::now());
    }

    pub fn remove_echoes(&self, report: &mut Report) {
        let count = report.problems.len();
        report.problems.retain(|problem| !self.is_echo(problem));
        let has_only_echoes = count > 0 && report.problems.is_empty();
        report.is_well |= has_only_echoes && !report.is_incomplete;
    }

    fn is_echo(&self, problem: &Problem) -> bool {
        problem.kind == "check-flapping"
            && self.0.iter().any(|(host, at)| {
                at.elapsed() < FLAPPING_TIME && problem.nodes.contains(&host.node())
            })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::clients::Request;
    use super::super::cluster::CLIENT_AGENTS;
    use super::*;

    fn report(problems: &[Value]) -> Report {
        Report {
            is_well: problems.is_empty(),
            problems: problems.iter().map(Problem::parse).collect(),
            ..Report::default()
        }
    }

    /// Observes a client that has failed from `first` until `last`, in seconds.
    fn observation(first: Instant, last: u64, problems: &[Value]) -> Observation {
        let last = first + Duration::from_secs(last);
        let failing = Failing {
            client: Client {
                request: Request::Dns("shop"),
                host: CLIENT_AGENTS[0],
            },
            first,
            last,
            last_began: last,
            count: 2,
            last_error: String::new(),
        };
        Observation {
            at: last,
            ended: last + Duration::from_millis(50),
            report: report(problems),
            failing: vec![failing],
        }
    }

    fn breaks_first_rule(seconds: u64, problems: &[Value]) -> bool {
        let first = Instant::now();
        let mut rule = FirstRule::default();
        let mut check = |last| rule.check(&observation(first, last, problems));
        check(seconds).or_else(|| check(seconds + 1)).is_some()
    }

    #[test]
    fn status_may_be_well_once_the_client_has_failed_for_the_last_time() {
        let observation = observation(Instant::now(), 20, &[]);
        let mut rule = FirstRule::default();
        assert_eq!(rule.check(&observation), None);
        assert_eq!(rule.check(&observation), None);
    }

    #[test]
    fn a_failing_client_needs_a_problem_about_its_service_or_node() {
        assert!(!breaks_first_rule(14, &[]));
        assert!(breaks_first_rule(15, &[]));
        let elsewhere = json!({ "Kind": "service-failing", "Service": "blog", "Node": "node-22" });
        assert!(breaks_first_rule(15, &[elsewhere]));
        for problem in [
            json!({ "Kind": "service-failing", "Service": "shop" }),
            json!({ "Kind": "node-lost", "Unavailable": { "Names": ["shop"] } }),
            json!({ "Kind": "node-cut-off", "Nodes": { "Names": ["node-21"] } }),
            json!({ "Kind": "no-leader" }),
        ] {
            assert!(!breaks_first_rule(15, &[problem]));
        }
    }

    #[test]
    fn only_flapping_on_a_host_that_had_a_fault_is_an_echo() {
        let mut past = PastFaults::default();
        past.add(CLIENT_AGENTS[0]);
        for (kind, node, is_echo) in [
            ("check-flapping", "node-21", true),
            ("check-flapping", "node-22", false),
            ("service-failing", "node-21", false),
        ] {
            let mut report = report(&[json!({ "Kind": kind, "Node": node })]);
            past.remove_echoes(&mut report);
            assert_eq!(report.is_well, is_echo, "{kind} on {node}");
        }
    }
}
