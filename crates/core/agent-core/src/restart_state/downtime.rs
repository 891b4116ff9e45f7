//! Decides whether the check results that an agent has saved are still valid when it starts again.
//!
//! A running agent writes a [`Heartbeat`] to its data directory every few seconds. The next start
//! compares it with the clocks. The file needs no sync: after a power failure, no result is valid.
//!
//! Invariant: no check result from before a reboot of the machine is restored.

use std::time::Duration;

use tribune_api::messages::SERVICE_DRAIN_CHECK;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::CheckId;

use crate::restart_state::{PersistedState, SavedRegistrations};

/// How long an agent was not running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Downtime {
    /// The agent was restarted quickly. It restores all health check results that it had saved to
    /// disk, so that no check flaps.
    Brief,
    /// The agent was stopped for more than a minute, so the health check results that it had saved
    /// to disk are discarded. Results of TTL checks are the exception, because they have their own
    /// expiry time.
    Long,
    /// The machine has rebooted, and its services have stopped with it. All saved check results are
    /// discarded.
    Reboot,
}

impl Downtime {
    /// Classifies how long the agent was stopped. `last` holds the clock readings that the agent
    /// last wrote to disk before it stopped, and `now` the current ones.
    pub fn between(last: Heartbeat, now: Heartbeat) -> Downtime {
        let by_wall_clock = now.unix_time.abs_diff(last.unix_time);
        // The uptime goes back only if the machine has started again.
        let Some(by_uptime) = now.uptime.checked_sub(last.uptime) else {
            return Downtime::Reboot;
        };
        let predates_this_boot = by_wall_clock > now.uptime;
        if predates_this_boot {
            Downtime::Reboot
        } else if by_wall_clock.max(by_uptime) > BRIEF_DOWNTIME_MAX {
            Downtime::Long
        } else {
            Downtime::Brief
        }
    }
}

/// Readings of the machine's wall clock and uptime. A running agent writes them to disk regularly,
/// so that its next start can tell how long it was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub unix_time: Duration,
    /// The time since the machine was started.
    pub uptime: Duration,
}

impl Heartbeat {
    /// Estimates when the previous agent last ran, if it left no heartbeat file. That applies to
    /// Consul's agent and to older versions of Tribune.
    ///
    /// `last_write_unix_time` is when that agent last modified its data. It may have kept running
    /// long after that, so this time is only used to detect a reboot. If the write came after the
    /// machine booted, the agent is assumed to have run until now. Otherwise, the result indicates
    /// a reboot.
    pub fn assumed(last_write_unix_time: Duration, now: Heartbeat) -> Heartbeat {
        let boot_unix_time = now.unix_time.saturating_sub(now.uptime);
        if last_write_unix_time >= boot_unix_time {
            now
        } else {
            Heartbeat {
                unix_time: last_write_unix_time,
                uptime: Duration::ZERO,
            }
        }
    }

    /// Formats these clock readings as the content of the heartbeat file. The length is fixed, so
    /// that the file can be overwritten in place.
    pub fn encode(self) -> String {
        format!(
            "{:020} {:020}\n",
            self.unix_time.as_millis(),
            self.uptime.as_millis()
        )
    }

    /// Parses the content of the heartbeat file, as written by `encode`. Returns `None` if it is
    /// damaged.
    pub fn decode(bytes: &[u8]) -> Option<Heartbeat> {
        let line = str::from_utf8(bytes).ok()?.strip_suffix('\n')?;
        let (unix_ms, uptime_ms) = line.split_once(' ')?;
        Some(Heartbeat {
            unix_time: Duration::from_millis(unix_ms.parse().ok()?),
            uptime: Duration::from_millis(uptime_ms.parse().ok()?),
        })
    }
}

/// Discards the saved check results that cannot be trusted because the agent was stopped for too
/// long, or the machine has rebooted. A check from a configuration file then starts with the
/// initial status that the file gives it.
pub(crate) fn reset_old_results(saved: &mut SavedRegistrations, downtime: Downtime) {
    match downtime {
        Downtime::Brief => return,
        // The agent was stopped for a long time, so the saved check results are outdated. Keep only
        // those of TTL checks, which are saved with their own expiry time and so cannot outlive
        // their TTL.
        Downtime::Long => saved.states.retain(|_, state| is_ttl_result(state)),
        // The machine has rebooted, so no saved check result can be trusted. Keep only the special
        // checks with which an operator moves traffic away from a service ("drains"). Those are
        // instructions and not measurements, so they still apply.
        Downtime::Reboot => saved.states.retain(|id, _| is_drain(id)),
    }
    // An agent that replaces a Consul agent normally initializes its checks with their statuses
    // from the catalog. But at this point we know that the agent was stopped for a long time, or
    // that the machine has rebooted. The statuses in the catalog are then outdated too, so do not
    // use them.
    saved.inherits_statuses = false;
    // `saved.checks` holds the checks that applications have registered through the API. Those
    // applications may have stopped while the agent was down, so the initial status that they asked
    // for cannot be trusted. A check without a valid saved result therefore starts as critical.
    //
    // Skip the checks with which an operator drains traffic from a service, because their status is
    // an instruction and does not go out of date.
    for id in saved.checks.keys().filter(|id| !is_drain(id)) {
        saved
            .states
            .entry(id.clone())
            .or_insert_with(|| PersistedState {
                check: id.clone(),
                status: CheckStatus::Critical,
                output: String::new(),
                until_wall_ms: None,
            });
    }
}

/// True for the result of a TTL check, which is the only kind that has a deadline.
fn is_ttl_result(state: &PersistedState) -> bool {
    state.until_wall_ms.is_some()
}

/// True for the special check with which an operator drains traffic from a service. It is
/// registered as a TTL check, but its status is an instruction and not a measurement. So it stays
/// valid however long the agent was stopped.
fn is_drain(id: &CheckId) -> bool {
    id.as_str().starts_with(SERVICE_DRAIN_CHECK)
}

/// The name of the file in the data directory to which a running agent regularly writes the current
/// time. At its next start, the agent reads the file to find out how long it was stopped.
pub const HEARTBEAT_FILE: &str = "heartbeat";

/// How often a running agent writes the current time to its heartbeat file. The next start uses
/// that time to compute how long the agent was stopped, and may overestimate it by this much.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// If the agent was stopped for at most this long, and the machine has not rebooted, the agent
/// restores the check results that it had saved. The time is enough to restart or upgrade the
/// agent.
const BRIEF_DOWNTIME_MAX: Duration = Duration::from_secs(60);
