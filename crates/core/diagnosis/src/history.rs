//! What a server remembers of earlier facts: since when each problem exists, and which causes have
//! just ended. Their effects last a moment longer, and are not new problems.

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::ServiceName;

use crate::facts::Facts;
use crate::finding::Finding;
use crate::report::ProblemKind;
use crate::viewer::Viewer;

/// The leader counts calls as failing for up to eight seconds after the last failure.
const AFTERMATH_MS: u64 = 9000;
/// After a leader appears, it adds the other voters, and client agents connect and say so by
/// gossip. That takes longer in a larger pool.
const FORMING_MS_MIN: u64 = 6000;
const FORMING_MS_PER_AGENT: u64 = 10;
const FORMING_MS_MAX: u64 = 60_000;

#[derive(Clone, Debug, Default)]
pub struct History {
    /// By the id of the problem.
    since_ms: SortedMap<String, u64>,
    /// By the name of the server.
    unhealthy_since_ms: SortedMap<String, u64>,
    /// Since when there has been a leader without a gap, as far as this server has seen.
    led_since_ms: Option<u64>,
    broken: SortedSet<Dependency>,
    recovered_at_ms: SortedMap<Dependency, u64>,
}

/// Something whose failure makes other things fail.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dependency {
    /// In lower case.
    Service(ServiceName),
    Datacenter(String),
}

impl Dependency {
    pub fn broken_by(finding: &Finding) -> impl Iterator<Item = Dependency> {
        let is_datacenter = matches!(
            finding.kind,
            ProblemKind::DatacenterUnreachable
                | ProblemKind::DatacenterNoLeader
                | ProblemKind::DatacenterNameShared
        );
        let datacenter = is_datacenter.then(|| finding.subject.datacenter.clone());
        let services = finding
            .effects
            .breaks
            .iter()
            .cloned()
            .map(Dependency::Service);
        services.chain(datacenter.map(Dependency::Datacenter))
    }
}

impl History {
    /// To be called with all facts, in their order. Times from a clock that was ahead are moved to
    /// the present.
    pub fn observe(&mut self, facts: &Facts) {
        let now_ms = facts.now_ms;
        let has_leader = facts.leader.absence.is_none();
        self.led_since_ms = has_leader.then(|| self.led_since_ms.unwrap_or(now_ms));
        let unhealthy = facts
            .leader
            .servers
            .iter()
            .flatten()
            .filter(|server| !server.is_healthy);
        let unhealthy = unhealthy.map(|server| {
            let since_ms = self.unhealthy_since_ms.get(&server.name).copied();
            (server.name.clone(), since_ms.unwrap_or(now_ms).min(now_ms))
        });
        self.unhealthy_since_ms = unhealthy.collect();

        let findings = crate::find(facts, self, Viewer::unlimited());
        let since = findings.iter().map(|finding| {
            let id = finding.id();
            let since_ms = self.since_ms(&id).or(finding.since_ms).unwrap_or(now_ms);
            (id, since_ms.min(now_ms))
        });
        self.since_ms = since.collect();

        let broken = SortedSet::from_iter(findings.iter().flat_map(Dependency::broken_by));
        self.recovered_at_ms
            .retain(|_, at_ms| now_ms.abs_diff(*at_ms) < AFTERMATH_MS);
        let recovered = self.broken.iter().filter(|cause| !broken.contains(*cause));
        self.recovered_at_ms
            .extend(recovered.map(|cause| (cause.clone(), now_ms)));
        self.broken = broken;
    }

    pub(crate) fn since_ms(&self, id: &str) -> Option<u64> {
        self.since_ms.get(id).copied()
    }

    /// True without a leader, and for a short time after one has appeared.
    pub(crate) fn is_forming(&self, facts: &Facts) -> bool {
        let agents = u64::try_from(facts.agents.len()).unwrap_or(u64::MAX);
        let more_ms = FORMING_MS_PER_AGENT.saturating_mul(agents);
        let forming_ms = FORMING_MS_MAX.min(FORMING_MS_MIN.saturating_add(more_ms));
        self.led_since_ms
            .is_none_or(|since_ms| facts.now_ms.abs_diff(since_ms) < forming_ms)
    }

    pub(crate) fn unhealthy_since_ms(&self, server: &str) -> Option<u64> {
        self.unhealthy_since_ms.get(server).copied()
    }

    /// True if a failure that began at this time may be the aftermath of one of `dependency`.
    pub(crate) fn is_aftermath(&self, dependency: &Dependency, since_ms: u64) -> bool {
        self.recovered_at_ms
            .get(dependency)
            .is_some_and(|at_ms| since_ms <= *at_ms)
    }
}
