//! The report that a process sends to the servers. It travels as JSON, so that a later version can
//! add fields, parts and causes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::activity::{Activity, Part};
use crate::balancer::BalancerState;
use crate::cause::{Cause, Failure};
use crate::server_notes::ServerNotes;

/// The largest encoded report. The leader has room for at least a dozen of this size.
pub const REPORT_BYTES_MAX: usize = 48 << 10;
/// More routes than this never fit into [`REPORT_BYTES_MAX`], however short their names are.
pub const REPORT_ROUTES_MAX: usize = 600;
/// Limits how many names one report lists whose lookups have never found an instance. Clients can
/// look up any number of made-up names.
const UNRESOLVED_NAMES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Report {
    pub reporter: Reporter,
    /// The results of the process's requests and background jobs, with the failing ones first. A
    /// process that runs load balancers also lists the working routes that had traffic in the last
    /// minute.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub activities: Vec<ActivityReport>,
    /// The number of failing activities for which the report had no room.
    pub omitted: usize,
    /// The balancers that the process runs. It keeps reporting while it has any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<BalancerState>,
    /// What a server wants the other servers to know. This is set only in the reports that servers
    /// send for that purpose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notes: Option<ServerNotes>,
}

impl Report {
    /// Makes a report of those `activities` that the servers need to know.
    pub fn new(
        reporter: Reporter,
        activities: Vec<ActivityReport>,
        balancers: Vec<BalancerState>,
    ) -> Report {
        let (failing, mut working): (Vec<_>, Vec<_>) =
            activities.into_iter().partition(ActivityReport::is_failing);
        let (mut unresolved, mut selected): (Vec<_>, Vec<_>) = failing
            .into_iter()
            .partition(ActivityReport::is_unresolved_name);
        // Keep the names that began to fail most recently, because they are the most likely to
        // belong to a removed service.
        unresolved.sort_by_key(|row| row.failing.map(|failing| failing.age_ms));
        unresolved.truncate(UNRESOLVED_NAMES_MAX);
        selected.append(&mut unresolved);
        if !balancers.is_empty() {
            working.retain(|route| route.activity.part == Part::Route && route.minute.attempts > 0);
            selected.append(&mut working);
        }
        Report {
            reporter,
            activities: selected,
            omitted: 0,
            balancers,
            notes: None,
        }
    }

    /// Returns the empty report that a process sends when it stops, so that the servers expect no
    /// further reports from it.
    pub fn last_of(reporter: Reporter) -> Report {
        Report {
            reporter,
            ..Report::default()
        }
    }

    pub fn failing(&self) -> impl Iterator<Item = &ActivityReport> {
        self.activities.iter().filter(|report| report.is_failing())
    }

    /// True if the reporter will send another report, so that its silence would be a problem.
    pub fn promises_another(&self) -> bool {
        !self.balancers.is_empty() || self.failing().next().is_some()
    }

    /// Encodes the report, and leaves out its last activities if it would exceed
    /// [`REPORT_BYTES_MAX`]. If that is not enough, it also leaves out its last balancers.
    pub fn into_json(mut self) -> Vec<u8> {
        loop {
            // Encoding fails only for maps whose keys are not strings, and a report has none.
            let json = serde_json::to_vec(&self).unwrap_or_default();
            let has_rows = !self.activities.is_empty() || !self.balancers.is_empty();
            if json.len() <= REPORT_BYTES_MAX || !has_rows {
                return json;
            }
            let fitting = |count: usize| count * REPORT_BYTES_MAX / json.len();
            if self.activities.is_empty() {
                self.balancers.truncate(fitting(self.balancers.len()));
            } else {
                let left_out = self.activities.drain(fitting(self.activities.len())..);
                let failing = left_out.filter(|row| row.is_failing() && !row.is_unresolved_name());
                self.omitted = self.omitted.saturating_add(failing.count());
            }
        }
    }

    /// # Errors
    /// If the bytes are not a report in JSON.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Report> {
        serde_json::from_slice(json)
    }
}

/// The process that sends a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Reporter {
    pub kind: ReporterKind,
    /// The agent's node. For a balancer outside an agent, this is the node of the agent it uses.
    pub node: String,
    /// Identifies the process, and stays the same across restarts. For an agent, it consists of the
    /// node name and the address, because two agents may share a node name. For a load balancer, it
    /// consists of the machine and the first listener.
    #[serde(rename = "ID")]
    pub id: String,
    /// The address that an agent advertises. Other reporters have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

impl Reporter {
    pub fn agent(node: &str, address: IpAddr) -> Reporter {
        Reporter {
            kind: ReporterKind::Agent,
            node: node.to_owned(),
            id: format!("{node} at {address}"),
            address: Some(address),
        }
    }

    /// Describes a `tribune lb` process that reports through the agent of `node`.
    pub fn balancer(node: &str, id: String) -> Reporter {
        Reporter {
            kind: ReporterKind::Balancer,
            node: node.to_owned(),
            id,
            address: None,
        }
    }

    /// The key under which the leader holds the process's last report. It includes the node, so
    /// that a report through one agent never replaces a report through another.
    pub fn key(&self) -> String {
        let Reporter { kind, node, id, .. } = self;
        format!("{kind:?} {node:?} {id}")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReporterKind {
    Agent,
    /// `tribune lb`, which reports through an agent.
    Balancer,
    /// A kind of process that only a later version knows.
    #[default]
    #[serde(other)]
    Other,
}

/// What has recently happened in one activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ActivityReport {
    pub activity: Activity,
    /// The attempts of the last minute.
    pub minute: Counts,
    /// True if any attempt has succeeded. This distinguishes a service that has disappeared from a
    /// name that never existed.
    pub has_succeeded: bool,
    /// The last failure, if it was in the last minute or the activity is still failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<LastFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failing>,
}

impl ActivityReport {
    pub fn is_failing(&self) -> bool {
        self.failing.is_some()
    }

    /// True for the lookups of a name that has never had an instance, as far as the agent knows.
    /// Only the servers can tell whether that is a problem, and it usually is not.
    pub fn is_unresolved_name(&self) -> bool {
        let last = self.last_failure.as_ref();
        self.activity.part.is_lookup()
            && self.activity.datacenter.is_empty()
            && !self.has_succeeded
            && last.is_some_and(|last| last.failure.cause == Cause::NoInstance)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Counts {
    /// All attempts, including those that failed.
    pub attempts: u64,
    pub failures: u64,
}

impl Counts {
    pub fn fails_at_least_one_in(self, attempts: u64) -> bool {
        self.failures.saturating_mul(attempts) >= self.attempts
    }

    #[must_use]
    pub fn plus(self, other: Counts) -> Counts {
        Counts {
            attempts: self.attempts.saturating_add(other.attempts),
            failures: self.failures.saturating_add(other.failures),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LastFailure {
    pub failure: Failure,
    pub age_ms: u64,
}

/// Failures that have lasted long enough to be a problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Failing {
    /// The time since the first of the failures.
    pub age_ms: u64,
    /// The attempts and failures since ten seconds before the last failure. They give the current
    /// failure rate.
    pub recent: Counts,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(service: &str, is_failing: bool) -> ActivityReport {
        ActivityReport {
            activity: Activity::of(Part::Route).for_service(service),
            minute: Counts {
                attempts: 9,
                failures: 0,
            },
            failing: is_failing.then(Failing::default),
            ..ActivityReport::default()
        }
    }

    fn services(report: &Report) -> Vec<&str> {
        let activities = report.activities.iter();
        activities.map(|row| &*row.activity.service).collect()
    }

    #[test]
    fn only_a_process_with_balancers_reports_what_works() {
        let activities = vec![route("blog", false), route("shop", true)];
        let plain = Report::new(Reporter::default(), activities.clone(), Vec::new());
        assert_eq!(services(&plain), ["shop"]);

        let balancers = vec![BalancerState::default()];
        let front_door = Report::new(Reporter::default(), activities, balancers);
        assert_eq!(services(&front_door), ["shop", "blog"]);
    }

    #[test]
    fn a_large_report_counts_the_failures_that_it_leaves_out() {
        let activities = (0..4000)
            .map(|number| route(&format!("service-{number}"), number % 2 == 0))
            .collect();
        let balancers = vec![BalancerState::default()];
        let json = Report::new(Reporter::default(), activities, balancers).into_json();
        assert!((REPORT_BYTES_MAX * 9 / 10..=REPORT_BYTES_MAX).contains(&json.len()));
        let report = Report::from_json(&json).unwrap();
        assert_eq!(report.failing().count() + report.omitted, 2000);
    }

    #[test]
    fn names_that_never_resolved_displace_no_failure_and_are_not_missed() {
        let unresolved = |age_ms: u64| ActivityReport {
            activity: Activity::of(Part::Dns).for_service(&format!("never-{age_ms}")),
            last_failure: Some(LastFailure {
                failure: Failure::new(Cause::NoInstance, &"none"),
                age_ms: 0,
            }),
            failing: Some(Failing {
                age_ms,
                ..Failing::default()
            }),
            ..ActivityReport::default()
        };
        let mut activities: Vec<_> = (0..2000).rev().map(unresolved).collect();
        activities.push(route("shop", true));
        let json = Report::new(Reporter::default(), activities, Vec::new()).into_json();
        let report = Report::from_json(&json).unwrap();
        assert_eq!(services(&report)[..2], ["shop", "never-0"]);
        assert_eq!(report.activities.len(), 1 + UNRESOLVED_NAMES_MAX);
        assert_eq!(report.omitted, 0);
    }

    #[test]
    fn a_report_with_too_many_balancers_is_shortened_too() {
        let balancers = vec![BalancerState::default(); 16_000];
        let json = Report::new(Reporter::default(), Vec::new(), balancers).into_json();
        assert!(json.len() <= REPORT_BYTES_MAX);
        assert!(Report::from_json(&json).unwrap().promises_another());
    }

    #[test]
    fn no_id_gives_a_reporter_the_key_of_another_node() {
        let key = |node: &str, id: &str| Reporter::balancer(node, id.to_owned()).key();
        assert_ne!(key("a", "edge"), key("b", "edge"));
        assert_ne!(key("a", "b edge"), key("a b", "edge"));
    }
}
