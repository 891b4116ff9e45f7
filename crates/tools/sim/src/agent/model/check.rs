//! A check of the model.

use std::collections::VecDeque;

use tribune_state::catalog::CheckStatus;

use super::Moment;
use crate::agent::desired::{DesiredCheck, Kind};
use crate::agent::machine::Mark;

/// A registered check.
#[derive(Clone, Debug)]
pub struct Check {
    pub desired: DesiredCheck,
    pub declared: bool,
    /// The number of the registration. Results of an older one do not count.
    pub incarnation: u64,
    pub status: CheckStatus,
    pub output: String,
    /// The number of consecutive successes and failures.
    pub streak: (u32, u32),
    /// The time from which the critical status counts for the removal of the service.
    pub removal: Option<Removal>,
    /// The start of this registration.
    pub begun: Mark,
    /// False while a check of the service's address is still starting.
    pub steady: bool,
    /// The last report for a TTL check; none after it has expired.
    pub last_report: Option<super::LastReport>,
    /// The time of the last result, or of the start.
    pub ran: Mark,
    /// The current probe.
    pub probing: Option<u64>,
    /// The states that the disk may contain.
    pub states: VecDeque<Persisted>,
    /// After a restart, the states that the agent may have restored.
    pub candidates: Vec<Persisted>,
    /// The number of its last change.
    pub changed: u64,
}

/// A state that the disk may contain.
#[derive(Clone, Debug)]
pub struct Persisted {
    pub seq: u64,
    pub status: CheckStatus,
    /// The wall time at which a TTL check expires; none if unknown.
    pub until_ms: Option<u64>,
    /// True if a TTL check may have saved this state, which then outlasts a long stop.
    pub is_of_ttl: bool,
}

/// The time since which a check is critical.
#[derive(Clone, Copy, Debug)]
pub struct Removal {
    /// The earliest possible time.
    pub from: Mark,
    /// The latest possible time; none while the check may still be starting.
    pub sure: Option<Mark>,
}

impl Check {
    /// A check that is not registered yet.
    pub fn new(desired: DesiredCheck, declared: bool) -> Check {
        Check {
            status: desired.initial.clone().unwrap_or(CheckStatus::Critical),
            desired,
            declared,
            incarnation: 0,
            output: String::new(),
            streak: (0, 0),
            removal: None,
            begun: Mark::default(),
            steady: false,
            last_report: None,
            ran: Mark::default(),
            probing: None,
            states: VecDeque::new(),
            candidates: Vec::new(),
            changed: 0,
        }
    }

    pub fn id(&self) -> String {
        self.desired.id.clone()
    }

    /// Starts a registration.
    pub fn begin(&mut self, incarnation: u64, seq: u64, now: Moment) {
        self.incarnation = incarnation;
        self.changed = seq;
        self.begun = now.mark;
        self.ran = now.mark;
        self.probing = None;
        self.steady = !matches!(self.desired.kind, Kind::ServiceAddress(_));
        self.streak = match self.desired.kind.probe() {
            Some(probe) => (probe.thresholds[0], probe.thresholds[2]),
            None => (0, 0),
        };
        self.renew(now);
    }

    /// A client repeats the registration.
    pub fn renew(&mut self, now: Moment) {
        self.removal = None;
        self.arm_if_critical(now);
        if matches!(self.desired.kind, Kind::Ttl(_)) {
            self.last_report = Some(super::LastReport::at(now.mark));
        }
    }

    pub fn arm_if_critical(&mut self, now: Moment) {
        // A check of the service's address counts from its first failure after the start.
        if self.status == CheckStatus::Critical && self.steady {
            self.arm(now.mark, true);
        }
    }

    /// Starts the time until the removal, unless it has already started.
    pub fn arm(&mut self, now: Mark, sure: bool) {
        if self.desired.remove_after.is_none() || self.desired.service.is_empty() {
            return;
        }
        let removal = self.removal.get_or_insert(Removal {
            from: now,
            sure: None,
        });
        if sure && removal.sure.is_none() {
            removal.sure = Some(now);
        }
    }

    /// Sets the status. True if it has changed.
    pub fn set(&mut self, status: CheckStatus, output: &str) -> bool {
        let other = self.status != status;
        if status != CheckStatus::Critical {
            self.removal = None;
        }
        self.status = status;
        output.clone_into(&mut self.output);
        other
    }

    /// Adds the current status to the states that the disk may contain.
    pub fn keep(&mut self, seq: u64, now: Moment) {
        let until_ms = match (&self.desired.kind, self.last_report) {
            (Kind::Ttl(ttl), Some(last_report)) => {
                let until = (last_report.mark.clock + *ttl).saturating_sub(last_report.head_start);
                let until = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
                Some(now.wall_ms_at_zero.saturating_add(until))
            }
            _ => None,
        };
        let is_of_ttl = matches!(self.desired.kind, Kind::Ttl(_));
        self.states.push_back(Persisted {
            seq,
            status: self.status.clone(),
            until_ms,
            is_of_ttl,
        });
    }

    /// The disk contains the newest state up to `seq`, or a later one.
    pub fn forget_states(&mut self, seq: u64) {
        while self.states.get(1).is_some_and(|second| second.seq <= seq) {
            self.states.pop_front();
        }
    }
}
