//! The timers of a pool, ordered by time.
//! Invariant: each [`Timer`] has at most one time. Setting it again replaces the old time.

use std::ops::Bound::Included;
use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};

use crate::member::NodeName;

/// The purpose of a timer. Timers that are due at the same time fire in the order of these
/// variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The target of the current probe has not answered the direct ping in time.
    ProbeTimeout,
    /// The current probe has run out of time, including its indirect pings.
    ProbeEnd,
    /// The next probe is due.
    Probe,
    /// A node that was probed on behalf of another node has not answered in time.
    ForwardedProbe(u32),
    /// A suspected node is due for one of its final probes, or for being declared dead.
    Suspicion(NodeName),
    Gossip,
    PushPull,
    /// The next attempt to reconnect to a failed member is due.
    Reconnect,
    /// The members that failed or left long ago are due to be removed.
    Reap,
    /// While this node is leaving the pool, the wait for the current step of that procedure is
    /// over.
    Leave,
    /// This node is pretending to have failed, so that Consul's agents stop using it as a server.
    /// It is time to send the next dead message about itself, or to rejoin after the last one.
    Absence,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    order: SortedSet<(Duration, Timer)>,
    times: SortedMap<Timer, Duration>,
}

impl Timers {
    pub fn set(&mut self, timer: Timer, at: Duration) {
        self.clear(&timer);
        self.times.insert(timer.clone(), at);
        self.order.insert((at, timer));
    }

    pub fn clear(&mut self, timer: &Timer) {
        if let Some(old) = self.times.remove(timer) {
            self.order.remove(&(old, timer.clone()));
        }
    }

    pub fn is_set(&self, timer: &Timer) -> bool {
        self.times.contains_key(timer)
    }

    pub fn has_suspicion(&self) -> bool {
        let first = Timer::Suspicion("".into());
        matches!(
            self.times.iter_from(Included(&first)).next(),
            Some((Timer::Suspicion(_), _))
        )
    }

    pub fn next(&self) -> Option<Duration> {
        self.order.first().map(|(at, _)| *at)
    }

    pub fn pop_due(&mut self, now: Duration) -> Option<Timer> {
        if self.next()? > now {
            return None;
        }
        let (_, timer) = self.order.pop_first()?;
        self.times.remove(&timer);
        Some(timer)
    }
}
