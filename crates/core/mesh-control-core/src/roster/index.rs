//! An index over an agent's connections to mesh proxies. It finds connections by the version of the
//! configuration that was sent on them, or by the deadline for acknowledging that configuration,
//! without scanning all of them.

use std::ops::Bound::Included;

use tribune_sorted::{SortedMap, SortedSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub(super) u64);

impl ConnectionId {
    pub(super) const MIN: ConnectionId = ConnectionId(u64::MIN);
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct ConnectionIndex {
    /// Finds a proxy's connection and id by the version number of a configuration that was sent to
    /// it. This is needed because acknowledgments and heartbeats identify their proxy only by that
    /// number. Two connections may happen to use the same number, so the connection is part of the
    /// key.
    by_version: SortedMap<(u64, ConnectionId), String>,
    /// The connections whose proxies have yet to acknowledge a configuration that was sent to them.
    /// They are ordered by the deadline for doing so, in seconds.
    by_due_s: SortedSet<(u64, ConnectionId)>,
}

/// The keys under which `ConnectionIndex` stores one connection of a proxy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexKeys {
    pub id: ConnectionId,
    /// The version of the last configuration that was sent to the proxy.
    pub sent_version: u64,
    /// The version of the last configuration that the proxy has acknowledged.
    pub confirmed_version: Option<u64>,
    /// The deadline for the proxy to acknowledge the configuration that was sent to it, or `None`
    /// if no acknowledgment is outstanding.
    pub due_s: Option<u64>,
}

impl ConnectionIndex {
    pub fn insert(&mut self, keys: IndexKeys, proxy: &str) {
        for version in keys.versions() {
            self.by_version.insert((version, keys.id), proxy.to_owned());
        }
        if let Some(due_s) = keys.due_s {
            self.by_due_s.insert((due_s, keys.id));
        }
    }

    pub fn remove(&mut self, keys: IndexKeys) {
        for version in keys.versions() {
            self.by_version.remove(&(version, keys.id));
        }
        if let Some(due_s) = keys.due_s {
            self.by_due_s.remove(&(due_s, keys.id));
        }
    }

    /// Finds the connections to which a proxy's acknowledgment or heartbeat may belong, given the
    /// configuration `version` that it names. A connection matches both the last version that was
    /// sent on it and the last one that was acknowledged. Each result comes with the id of its
    /// proxy.
    pub fn with_version(&self, version: u64) -> Vec<(ConnectionId, String)> {
        let entries = self
            .by_version
            .iter_from(Included(&(version, ConnectionId::MIN)));
        let matching = entries.take_while(|((entry_version, _), _)| *entry_version == version);
        matching
            .map(|((_, id), proxy)| (*id, proxy.clone()))
            .collect()
    }

    /// Returns the earliest deadline that is later than `after_s`.
    pub fn next_due_s(&self, after_s: u64) -> Option<u64> {
        let mut later = self
            .by_due_s
            .iter_from(Included(&(after_s + 1, ConnectionId::MIN)));
        later.next().map(|(due_s, _)| *due_s)
    }
}

impl IndexKeys {
    fn versions(self) -> impl Iterator<Item = u64> {
        self.confirmed_version
            .into_iter()
            .chain([self.sent_version])
    }
}
