//! Collects what this node has applied and who follows keys here, for its report to the leader.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tribune_api::push::{Listener, SyncStatus};
use tribune_sorted::SortedMap;
use tribune_state::Key;
use tribune_state::push::NodeReport;

/// The most reports of `tribune sync` and `tribune run` on one agent.
pub const PROGRAMS_MAX: usize = 64;
/// Further listeners are not listed.
const LISTENERS_BYTES_MAX: usize = 64 << 10;
const LISTENER_BYTES: usize = 64;
/// A client that has had its answer stays a listener for this time: it will ask again.
const LISTENER_PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Reports {
    state: Mutex<State>,
    pub changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// By name.
    blocks: SortedMap<String, SyncStatus>,
    /// By name and prefix, with the time at which each ends unless it is repeated.
    programs: SortedMap<(String, String), (SyncStatus, Instant)>,
    /// With the time at which each was last seen.
    listeners: SortedMap<ListenerKey, (Listening, Instant)>,
    listeners_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerKey {
    pub key: Key,
    pub address: IpAddr,
    pub recurse: bool,
    pub feed: bool,
}

/// A client is a listener while its request holds this.
#[derive(Clone, Debug, Default)]
pub struct Listening(Arc<()>);

impl Reports {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists a block that has not run yet. After a reload, the last status stays until it has.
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

    /// Keeps the status of a program for some time; false if there are too many.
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

    /// None if there are too many listeners.
    pub fn listen(&self, listener: ListenerKey) -> Option<Listening> {
        let mut state = self.state();
        let now = Instant::now();
        if let Some((listening, seen_at)) = state.listeners.get_mut(&listener) {
            *seen_at = now;
            return Some(listening.clone());
        }
        let bytes = state.listeners_bytes + LISTENER_BYTES + listener.key.as_bytes().len();
        if bytes > LISTENERS_BYTES_MAX {
            return None;
        }
        if std::mem::replace(&mut state.listeners_bytes, bytes) == 0 {
            self.changed.notify_one();
        }
        Some(
            state
                .listeners
                .entry(listener)
                .or_insert((Listening::default(), now))
                .0
                .clone(),
        )
    }

    /// The report now. What has ended leaves it.
    pub fn report(&self, node: &str) -> NodeReport {
        let mut state = self.state();
        let now = Instant::now();
        state.programs.retain(|_, (_, until)| now < *until);
        state.listeners.retain(|_, (listening, seen_at)| {
            if Arc::strong_count(&listening.0) > 1 {
                *seen_at = now;
            }
            now < *seen_at + LISTENER_PAUSE_MAX
        });
        let keys = state
            .listeners
            .keys()
            .map(|listener| listener.key.as_bytes().len());
        state.listeners_bytes = keys.map(|bytes| LISTENER_BYTES + bytes).sum();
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
