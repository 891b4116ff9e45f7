//! Remembers the keys that were recently deleted because their sessions ended. The audit log needs
//! them, and no write's outcome reports them. This data is derived from the log entries as they
//! are applied, and is not stored in snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::CollectOrdered;
use tribune_positional::DeserializePositional;

use crate::acl::{Resource, RowFilter};
use crate::event::Event;
use crate::ids::{Index, Key, LogIndex, NodeName, SessionId};
use crate::table::Queue;

/// The memory limit for the records of keys that were deleted when their sessions ended. Records
/// from the newest log entry are kept regardless. The limit can be small, because the audit log
/// fetches the records within milliseconds.
const BYTES_MAX: usize = 1 << 20;
/// The server remembers which keys were recently deleted because their sessions ended, and must
/// estimate how much memory that takes. The estimate counts this many bytes for each remembered log
/// entry, session, node name and key, plus the lengths of the keys.
const ITEM_BYTES: usize = 64;

/// A session that has ended, with the keys that were deleted as a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SessionDeletion {
    /// The position of the log entry that ended the session.
    pub at: LogIndex,
    pub wall_ms: u64,
    pub session: SessionId,
    pub keys: Vec<Key>,
}

/// Selects ended sessions by what ended them. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum EndCause {
    Any,
    /// Selects only the session with this id.
    Session(SessionId),
    /// Selects the sessions that ended because of a catalog write to one of these nodes. For
    /// example, deregistering a node ends its sessions, and so does a failing check that they
    /// depend on.
    Nodes(Vec<NodeName>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RecentDeletions {
    /// One item for each log entry that has deleted keys by ending sessions, oldest first.
    entries: Queue<Arc<EntryDeletions>>,
    /// The estimated memory of all `entries`.
    bytes: usize,
}

/// The keys that one log entry has deleted by ending sessions.
#[derive(Debug)]
struct EntryDeletions {
    index: Index,
    /// The lowercase names of the nodes that the log entry changed.
    nodes: BTreeSet<NodeName>,
    deletions: Vec<SessionDeletion>,
    /// The estimated memory of this record.
    bytes: usize,
}

impl RecentDeletions {
    /// Records the keys that a log entry has deleted by ending sessions. `events` are the entry's
    /// changes.
    ///
    /// `at` is the entry's position in the Raft log, and `index` is the index that clients see for
    /// it. The two can differ by an offset, which keeps the clients' index from going backwards
    /// after a restore.
    pub fn record(&mut self, at: LogIndex, index: Index, wall_ms: u64, events: &[Event]) {
        let mut deletions = Vec::new();
        for (session, keys) in deleted_with_sessions(events) {
            deletions.push(SessionDeletion {
                at,
                wall_ms,
                session,
                keys: keys.to_vec(),
            });
        }
        if deletions.is_empty() {
            return;
        }

        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.bytes;
        }

        let nodes = events.iter().filter_map(changed_node).collect_set();
        let keys = deletions.iter().flat_map(|deletion| &deletion.keys);
        let key_bytes: usize = keys.map(|key| ITEM_BYTES + key.0.len()).sum();
        // Estimate the memory of the new record. Each node and each ended session costs
        // `ITEM_BYTES`, and the extra 1 is for the `EntryDeletions` struct that holds them.
        let item_count = 1 + nodes.len() + deletions.len();
        let bytes = ITEM_BYTES * item_count + key_bytes;
        self.bytes += bytes;
        self.entries.push_back(Arc::new(EntryDeletions {
            index,
            nodes,
            deletions,
            bytes,
        }));
    }

    /// Returns the KV keys that were deleted after `index` because their sessions ended, oldest
    /// first. Includes only the deletions that match `cause`, and only the keys that the caller may
    /// read.
    pub fn after(
        &self,
        index: Index,
        cause: &EndCause,
        filter: &RowFilter<'_>,
    ) -> Vec<SessionDeletion> {
        let mut found = Vec::new();
        let entries = self
            .entries
            .newest_first()
            .take_while(|entry| entry.index > index);
        for entry in entries {
            for deletion in entry.deletions.iter().rev() {
                let is_selected = match cause {
                    EndCause::Any => true,
                    EndCause::Session(id) => deletion.session == *id,
                    EndCause::Nodes(nodes) => nodes
                        .iter()
                        .any(|node| entry.nodes.contains(&node.folded())),
                };
                if is_selected {
                    found.push(deletion.clone());
                }
            }
        }

        found.retain_mut(|deletion| {
            deletion.keys.retain(|key| filter.shows(Resource::Key, key));
            !deletion.keys.is_empty()
        });
        found.reverse();
        found
    }
}

/// Finds the sessions in `events` whose keys were deleted when they ended, and returns each with
/// its keys.
///
/// When a session ends, the keys that it holds are either all deleted or all unlocked. The
/// session's event lists those keys in `released`, but does not say whether they were deleted.
/// However, an `Event::Kv` for each key is emitted directly before the session's event. So if
/// `released` is not empty, the `removed` flag of the preceding event gives the answer.
pub(crate) fn deleted_with_sessions(events: &[Event]) -> impl Iterator<Item = (SessionId, &[Key])> {
    events.windows(2).filter_map(|pair| match pair {
        [
            Event::Kv { removed: true, .. },
            Event::Session { id, released, .. },
        ] if !released.is_empty() => Some((*id, released.as_slice())),
        _ => None,
    })
}

/// Returns the lowercase name of the node if `event` concerns a node, or a service or check on it.
fn changed_node(event: &Event) -> Option<NodeName> {
    match event {
        Event::Node { node, .. } | Event::Service { node, .. } | Event::Check { node, .. } => {
            Some(node.folded())
        }
        _ => None,
    }
}
