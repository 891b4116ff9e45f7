//! Collects this node's report to the leader: which versions of the keys it has applied, and which
//! clients ("listeners") watch keys through this agent.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tribune_api::push::{Listener, SyncStatus};
use tribune_sorted::SortedMap;
use tribune_state::Key;
use tribune_state::push::NodeReport;

/// The most `tribune sync` and `tribune run` processes whose status one agent keeps.
pub const PROGRAMS_MAX: usize = 64;
/// An agent reports to the leader which of its clients watch KV keys. This is the size limit of
/// that list. Clients that do not fit are left out.
const LISTENERS_BYTES_MAX: usize = 64 << 10;
/// The estimated size of the record for one client that watches a KV key, excluding the key itself.
const LISTENER_BYTES: usize = 64;
/// How long a client still counts as watching a KV key after its blocking query has returned. The
/// client will probably send another query soon.
const LISTENER_PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Reports {
    state: Mutex<State>,
    /// Notified when `state` has changed. This wakes the task that tells the leader which KV keys
    /// this node has synced and which ones its clients watch.
    pub changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The status of each `sync` block of the configuration, by the block's name.
    blocks: SortedMap<String, SyncStatus>,
    /// The status of each `tribune sync` or `tribune run` process, by name and prefix, with the
    /// time at which it expires unless the process reports again.
    programs: SortedMap<(String, String), (SyncStatus, Instant)>,
    /// The clients that watch keys, with the time at which each was last seen.
    listeners: SortedMap<ListenerKey, (Listening, Instant)>,
    /// The estimated size of `listeners`, which `LISTENERS_BYTES_MAX` limits.
    listeners_bytes: usize,
}

/// Identifies an HTTP client that is watching a KV key or prefix for changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerKey {
    pub key: Key,
    pub address: IpAddr,
    /// True if `key` is a prefix, and the client watches all keys under it.
    pub recurse: bool,
    /// True if the client streams changes from `/v1/feed`, and false if it uses a blocking query.
    pub feed: bool,
}

/// A guard that a request holds while it watches a KV key. As long as the guard is held, the agent
/// reports the client as watching that key.
#[derive(Clone, Debug, Default)]
pub struct Listening(Arc<()>);

impl State {
    /// Forgets the `tribune sync` and `tribune run` processes (`programs`) that have stopped
    /// reporting their status. Also forgets the clients (`listeners`) that have not watched their
    /// KV key for `LISTENER_PAUSE_MAX`.
    fn forget_expired(&mut self, now: Instant) {
        self.programs.retain(|_, (_, expires_at)| now < *expires_at);
        self.listeners.retain(|_, (listening, seen_at)| {
            // Each request that watches a KV key holds a clone of this `Arc`, and the list holds
            // one too. So a count above 1 means that the client is still watching.
            let is_watching = Arc::strong_count(&listening.0) > 1;
            if is_watching {
                *seen_at = now;
            }
            now < *seen_at + LISTENER_PAUSE_MAX
        });
        self.listeners_bytes = self.listeners.keys().map(estimated_bytes).sum();
    }
}

fn estimated_bytes(listener: &ListenerKey) -> usize {
    LISTENER_BYTES + listener.key.as_bytes().len()
}

impl Reports {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the initial status of a `sync` block (a part of the agent's configuration that keeps
    /// files equal to KV keys). If the block already has a status, as after a reload, that status
    /// is kept until the block runs again.
    pub fn add_block(&self, status: &SyncStatus) {
        self.state()
            .blocks
            .entry(status.name.clone())
            .or_insert_with(|| status.clone());
        self.changed.notify_one();
    }

    pub fn set_block(&self, status: &SyncStatus) {
        self.state()
            .blocks
            .insert(status.name.clone(), status.clone());
        self.changed.notify_one();
    }

    pub fn remove_block(&self, name: &str) {
        self.state().blocks.remove(name);
        self.changed.notify_one();
    }

    /// Keeps the status of a `tribune sync` or `tribune run` process for `time`. Returns false if
    /// there are too many such processes.
    pub fn set_program(&self, status: SyncStatus, time: Duration) -> bool {
        let mut state = self.state();
        let key = (status.name.clone(), status.prefix.clone());
        let has_room = state.programs.len() < PROGRAMS_MAX || state.programs.contains_key(&key);
        if has_room {
            state.programs.insert(key, (status, Instant::now() + time));
            self.changed.notify_one();
        }
        has_room
    }

    /// Records that a client watches a KV key, so that operators can list who is watching it.
    /// Returns `None`, and records nothing, if the list of watching clients has reached its size
    /// limit.
    pub fn listen(&self, listener: ListenerKey) -> Option<Listening> {
        let mut state = self.state();
        let now = Instant::now();
        if let Some((listening, seen_at)) = state.listeners.get_mut(&listener) {
            *seen_at = now;
            return Some(listening.clone());
        }
        let total_bytes = state.listeners_bytes + estimated_bytes(&listener);
        if total_bytes > LISTENERS_BYTES_MAX {
            return None;
        }
        let is_first_listener = state.listeners_bytes == 0;
        state.listeners_bytes = total_bytes;
        // A background task tells the leader which clients watch keys through this agent. It sleeps
        // while it has nothing to tell, so wake it for the first client. It then checks for changes
        // periodically, and need not be woken for further clients.
        if is_first_listener {
            self.changed.notify_one();
        }
        let (listening, _) = state
            .listeners
            .entry(listener)
            .or_insert((Listening::default(), now));
        Some(listening.clone())
    }

    /// Builds this node's status report for the leader. The report says which version of the KV
    /// keys has reached the files and programs on this node, and which clients watch keys through
    /// this agent.
    ///
    /// Part of this data comes from `tribune sync` and `tribune run` processes, which send their
    /// status to the agent. Any such process or watching client that has been silent for too long
    /// is left out and forgotten.
    pub fn report(&self, node: &str) -> NodeReport {
        let mut state = self.state();
        state.forget_expired(Instant::now());

        let programs = state.programs.values().map(|(status, _)| status);
        let listeners = state.listeners.keys().map(|listener| Listener {
            node: node.to_owned(),
            address: listener.address.to_string(),
            key: listener.key.to_string(),
            recurse: listener.recurse,
            feed: listener.feed,
        });
        let syncs = state.blocks.values().chain(programs).cloned().collect();
        NodeReport {
            node: node.into(),
            syncs,
            listeners: listeners.collect(),
        }
    }
}
