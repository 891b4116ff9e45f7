//! The history of a check's runs: when the last one began, its delay, duration and result, and how
//! often the status has changed. It decides nothing.

use std::time::Duration;

use tribune_sorted::SortedSet;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::CheckId;

use crate::input::SeenIndexes;

/// The history of a check's runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Whether the check is idle, waiting for its turn, or being run at this moment.
    pub run_state: RunState,
    /// The number of results since the registration.
    pub results: u64,
    pub last: Option<LastRun>,
    /// The number of consecutive successful results. This is only a statistic, and is separate from
    /// the count for `success_before_passing`.
    pub successes: u32,
    /// The number of consecutive failed results. This is only a statistic, and is separate from the
    /// count for `failures_before_critical`.
    pub failures: u32,
    /// How often a result has changed the status. The first result does not count.
    pub transitions: u64,
    /// Only for an alias check of another node: the catalog indexes at which that node was last
    /// read. The next blocking query waits for higher ones.
    pub seen: SeenIndexes,
    /// True if the agent appended a line to the last probe's output. It does that for the checks of
    /// a mesh proxy, to say what is wrong with the proxy's configuration.
    pub had_note: bool,
}

/// Whether a health check is being run at this moment. In the variants below, the field `due` is
/// the time for which the run was scheduled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RunState {
    #[default]
    Idle,
    /// The check is due, but waits because too many other probes are running.
    Queued { due: Duration },
    /// The check's probe is under way.
    Running { due: Duration, began: Duration },
}

/// The agent's progress in learning the statuses of its health checks, after it has replaced a
/// Consul agent on a node.
///
/// Most statuses are not on disk, so the checks would start as critical, and take healthy services
/// out of discovery. To prevent that, the agent delays its writes to the catalog until it has read
/// the last statuses from there, or has run the checks.
#[derive(Debug, Default)]
pub(crate) enum Inheritance {
    #[default]
    Complete,
    /// The agent has replaced a Consul agent, and waits for its first read of the catalog. The set
    /// holds the ids of the checks whose status it does not know. It copies their statuses from the
    /// catalog, because they would otherwise start as critical.
    AwaitsCatalog(SortedSet<CheckId>),
    /// The agent has read the catalog, but found no status there for some of its checks. The set
    /// holds the ids of those checks, except for TTL checks, which the agent cannot run. For a
    /// limited time, the agent delays its catalog writes until each check in the set has run once.
    /// Otherwise it would report them as critical merely because they have not run yet.
    AwaitsResults(SortedSet<CheckId>),
}

/// The timing and the result of a check's most recent completed run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastRun {
    pub began: Duration,
    /// How long after its scheduled time this run of the check began.
    pub late: Duration,
    pub took: Duration,
    /// The status that the run reported.
    pub found: CheckStatus,
}

impl History {
    /// Counts a result. Returns true if it is the check's first.
    pub fn count(&mut self, status: &CheckStatus) -> bool {
        self.results = self.results.saturating_add(1);
        if is_failure(status) {
            self.successes = 0;
            self.failures = self.failures.saturating_add(1);
        } else {
            self.failures = 0;
            self.successes = self.successes.saturating_add(1);
        }
        self.results == 1
    }
}

/// True for a result that counts as a failure.
pub(crate) fn is_failure(status: &CheckStatus) -> bool {
    !matches!(status, CheckStatus::Passing | CheckStatus::Warning)
}
