//! No wake-up is lost: after a change was announced, no query waits whose answer has a high enough
//! index. Every change is announced soon.
//!
//! The rule derives the affected queries from the changes of the model, not from the topics of the
//! server.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::kv::KvQuery;
use tribune_state::{Index, Key, Permissions, Query, View};

use super::{RuleResult, hold};
use crate::server::client::request::PendingRequest;
use crate::server::model::Change;

/// The waiting queries, and the changes since the last announcement.
#[derive(Debug, Default)]
pub struct Wakeups {
    waiting: SortedMap<u64, (Query, Index)>,
    keys: BTreeSet<Key>,
    sessions: bool,
    /// The running time at which the first of these changes was published.
    since: Option<Duration>,
    /// True if the server is about to announce them.
    is_scheduled: bool,
}

/// The maximum time between a change and its announcement.
const ANNOUNCED_AFTER: Duration = Duration::from_millis(20);

impl Wakeups {
    /// A query begins to wait.
    pub fn waits(&mut self, watch: u64, query: Query, index: Index) {
        self.waiting.insert(watch, (query, index));
    }

    /// A query no longer waits.
    pub fn left(&mut self, watch: u64) {
        self.waiting.remove(&watch);
    }

    /// The server restarted, so that no query waits.
    pub fn restarted(&mut self) {
        *self = Wakeups::default();
    }

    /// A change was published. If no query waits, it need not be announced.
    pub fn changed(&mut self, change: &Change) {
        match change {
            _ if self.waiting.is_empty() => {}
            Change::Key(key) => {
                self.keys.insert(key.clone());
            }
            Change::Begun { .. } | Change::Ended { .. } => self.sessions = true,
            Change::Locked { .. } => {}
        }
    }

    /// The server may skip an announcement only if it would wake nobody.
    pub fn published(&mut self, is_scheduled: bool, view: &View) -> RuleResult {
        self.is_scheduled |= is_scheduled;
        if self.is_scheduled {
            Ok(())
        } else {
            self.announced(view)
        }
    }

    /// Checks that no announcement is overdue at this running time.
    pub fn on_time(&mut self, running: Duration, view: &View) -> RuleResult {
        if self.keys.is_empty() && !self.sessions {
            return Ok(());
        }
        if running <= *self.since.get_or_insert(running) + ANNOUNCED_AFTER {
            return Ok(());
        }
        self.announced(view)
    }

    /// All changes up to this state were announced.
    pub fn announced(&mut self, view: &View) -> RuleResult {
        self.since = None;
        self.is_scheduled = false;
        let keys = std::mem::take(&mut self.keys);
        let sessions = std::mem::take(&mut self.sessions);
        for (query, index) in self.waiting.values() {
            if concerns(query, &keys, sessions) {
                awake(view, query, *index)?;
            }
        }
        Ok(())
    }

    /// Checks all waiting queries, regardless of the changes.
    pub fn quiet(&self, view: &View) -> RuleResult {
        self.waiting
            .values()
            .try_for_each(|(query, index)| awake(view, query, *index))
    }
}

/// Checks that no query is left of those that a change should have ended some time ago.
pub fn reached(left: Option<&PendingRequest>) -> RuleResult {
    hold("a change reaches the client", left.is_none(), || {
        format!("it still waits: {left:?}")
    })
}

fn awake(view: &View, query: &Query, index: Index) -> RuleResult {
    let answer = view.answer(query, &Permissions::All);
    hold("no lost wake-up", answer.index <= index, || {
        format!(
            "{query:?} waits past {}, and its answer is at {}",
            index.0, answer.index.0
        )
    })
}

fn concerns(query: &Query, keys: &BTreeSet<Key>, sessions: bool) -> bool {
    match query {
        Query::Kv(KvQuery::Get(key)) => keys.contains(key),
        Query::Kv(KvQuery::List(prefix) | KvQuery::Keys { prefix, .. }) => keys
            .range(prefix.clone()..)
            .next()
            .is_some_and(|key| key.as_bytes().starts_with(prefix.as_bytes())),
        Query::Session(_) => sessions,
        _ => true,
    }
}
