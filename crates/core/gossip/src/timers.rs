//! The timers of the gossip protocol, ordered by the time at which they are due.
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
    /// A node that was probed on behalf of another node has not answered in time. The number is
    /// the sequence number of the ping.
    ForwardedProbe(u32),
    /// A suspected node is due to be declared dead, or to get one of the few pings that give it a
    /// last chance just before that.
    Suspicion(NodeName),
    /// The next round of gossip messages is due.
    Gossip,
    /// The next exchange of the whole member list with another node is due.
    PushPull,
    /// The next attempt to reconnect to a failed member is due.
    Reconnect,
    /// The members that failed or left long ago are due to be removed.
    Reap,
    /// A node leaves the pool in stages, such as broadcasting its intent to leave. This timer fires
    /// when the time limit of the current stage is reached.
    Leave,
    /// During a migration back to Consul, a server must make Consul's agents stop using it, which
    /// they do only when it fails. So it sends a dead message about itself, several times in case
    /// packets are lost, and then rejoins with tags that do not mark it as a server. This timer
    /// fires when the next of those messages is due.
    Absence,
}

/// The timers that are set. Both fields hold the same timers, each with its due time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    by_time: SortedSet<(Duration, Timer)>,
    by_timer: SortedMap<Timer, Duration>,
}

impl Timers {
    pub fn set(&mut self, timer: Timer, at: Duration) {
        self.clear(&timer);
        self.by_timer.insert(timer.clone(), at);
        self.by_time.insert((at, timer));
    }

    pub fn clear(&mut self, timer: &Timer) {
        if let Some(old) = self.by_timer.remove(timer) {
            self.by_time.remove(&(old, timer.clone()));
        }
    }

    pub fn is_set(&self, timer: &Timer) -> bool {
        self.by_timer.contains_key(timer)
    }

    /// True if a suspicion timer is set for any node.
    pub fn has_suspicion(&self) -> bool {
        // The empty name sorts before every node's name.
        let lowest_suspicion = Timer::Suspicion("".into());
        let next_entry = self.by_timer.iter_from(Included(&lowest_suspicion)).next();
        matches!(next_entry, Some((Timer::Suspicion(_), _)))
    }

    /// Returns the time at which the earliest timer is due.
    pub fn next(&self) -> Option<Duration> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub fn pop_due(&mut self, now: Duration) -> Option<Timer> {
        if self.next()? > now {
            return None;
        }
        let (_, timer) = self.by_time.pop_first()?;
        self.by_timer.remove(&timer);
        Some(timer)
    }
}
