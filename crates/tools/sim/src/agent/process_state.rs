//! What the agent's process holds in memory, and loses when it ends.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tribune_agent_core::{AgentCore, ProbeResult, Save};
use tribune_sorted::SortedMap;
use tribune_state::View;
use tribune_state::catalog::{CheckRow, ServiceRow};

/// A running process.
#[derive(Debug)]
pub struct Agent {
    pub core: AgentCore,
    pub wall_ms_at_zero: u64,
    /// The published services and checks.
    pub services: SortedMap<String, Arc<ServiceRow>>,
    pub checks: SortedMap<String, Arc<CheckRow>>,
    /// The running probes.
    pub probes: SortedMap<u64, RunningProbe>,
    /// The current save, and the last change in it.
    pub saving: Option<(Save, u64)>,
    /// True while a write to the catalog is pending.
    pub is_proposing: bool,
    /// The state that a slow read will return.
    pub reading: Option<View>,
    /// The last outputs of each check, each with the time when it began.
    pub said: SortedMap<String, VecDeque<(Duration, String)>>,
    /// The time of the next timer event.
    pub timer_at: Option<Duration>,
    pub timer: u64,
}

impl Agent {
    /// Records the output of a check.
    pub fn says(&mut self, check: &str, output: &str, now: Duration) {
        let said = self.said.entry(check.to_owned()).or_default();
        if said.back().is_none_or(|(_, last)| last != output) {
            said.push_back((now, output.to_owned()));
        }
        if said.len() > SAID_MAX {
            said.pop_front();
        }
    }

    /// True if the check had this output at any time since `since`.
    pub fn said_since(&self, check: &str, output: &str, since: Duration) -> bool {
        let Some(said) = self.said.get(check) else {
            return false;
        };
        let ends = said
            .iter()
            .skip(1)
            .map(|(next, _)| *next)
            .chain([Duration::MAX]);
        said.iter()
            .zip(ends)
            .any(|((_, text), end)| text == output && end >= since)
    }
}

/// The maximum number of recorded outputs per check.
const SAID_MAX: usize = 256;

/// A running probe.
#[derive(Debug)]
pub struct RunningProbe {
    pub result: ProbeResult,
    pub incarnation: u64,
    pub began: super::machine::Mark,
}
