//! The model after any entry, not only after the last one: servers that are behind answer stale
//! reads from older states.

use std::collections::BTreeMap;

use tribune_sorted::SortedMap;
use tribune_state::{Key, SessionId};

use super::{Change, Keys, Row};

/// The versions of every key, and the life of every session.
#[derive(Clone, Debug, Default)]
pub struct Past {
    /// The rows of each key with the index of the entry that wrote it; none for a deletion.
    keys: BTreeMap<Key, Vec<(u64, Option<Row>)>>,
    /// A restore gives a session another life.
    sessions: SortedMap<SessionId, Vec<Life>>,
}

/// The entries that began and ended a session, and its TTL in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Life {
    begun: u64,
    ended: u64,
    ttl_ms: u64,
}

/// The model after one entry.
#[derive(Clone, Copy, Debug)]
pub struct ModelAt<'a> {
    pub at: u64,
    past: &'a Past,
}

impl Past {
    /// The entry `at` made these changes, and left the keys like this.
    pub(super) fn add(&mut self, at: u64, keys: &Keys, changes: &[Change]) {
        for change in changes {
            match change {
                Change::Key(key) => {
                    let versions = self.keys.entry(key.clone()).or_default();
                    versions.pop_if(|(written, _)| *written == at);
                    versions.push((at, keys.rows.get(key).cloned()));
                }
                Change::Begun { id, ttl_ms } => {
                    let life = Life {
                        begun: at,
                        ended: u64::MAX,
                        ttl_ms: *ttl_ms,
                    };
                    self.sessions.entry(*id).or_default().push(life);
                }
                Change::Ended { id, .. } => {
                    if let Some(life) = self.sessions.get_mut(id).and_then(|lives| lives.last_mut())
                    {
                        life.ended = at;
                    }
                }
                Change::Locked { .. } => {}
            }
        }
    }

    /// The model after the entry `at`.
    pub fn at(&self, at: u64) -> ModelAt<'_> {
        ModelAt { at, past: self }
    }

    /// True if another session held a key at some time from the entry `from` on.
    pub fn was_held(&self, key: &Key, from: u64, own_session: &str) -> bool {
        let versions = self.keys.get(key).map(Vec::as_slice).unwrap_or_default();
        let first = versions
            .partition_point(|(at, _)| *at <= from)
            .saturating_sub(1);
        let holders = versions
            .iter()
            .skip(first)
            .filter_map(|(_, row)| row.as_ref()?.session);
        holders
            .into_iter()
            .any(|holder| holder.to_string() != own_session)
    }
}

impl<'a> ModelAt<'a> {
    /// The row of a key.
    pub fn row(self, key: &Key) -> Option<&'a Row> {
        self.newest(self.past.keys.get(key)?)
    }

    /// The rows under a prefix.
    pub fn under(self, prefix: &Key) -> impl Iterator<Item = (&'a Key, &'a Row)> {
        self.past
            .keys
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
            .filter_map(move |(key, versions)| Some((key, self.newest(versions)?)))
    }

    fn newest(self, versions: &[(u64, Option<Row>)]) -> Option<&Row> {
        let end = versions.partition_point(|(at, _)| *at <= self.at);
        versions.get(end.checked_sub(1)?)?.1.as_ref()
    }

    /// The sessions with their TTL in milliseconds.
    pub fn sessions(self) -> impl Iterator<Item = (SessionId, u64)> {
        let exists = move |life: &&Life| life.begun <= self.at && self.at < life.ended;
        let sessions = self.past.sessions.iter();
        sessions.filter_map(move |(id, lives)| Some((*id, lives.iter().find(exists)?.ttl_ms)))
    }
}
