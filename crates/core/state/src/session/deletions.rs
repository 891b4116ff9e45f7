//! The keys that were recently deleted with their sessions, for the audit log. No outcome names
//! them. Like the feed's journal, this follows from the entries and is in no snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::CollectOrdered;
use tribune_positional::DeserializePositional;

use crate::acl::{Resource, RowFilter};
use crate::event::Event;
use crate::ids::{Index, Key, LogIndex, NodeName, SessionId};
use crate::table::Queue;

/// The memory for earlier entries. Their readers come within milliseconds.
const BYTES_MAX: usize = 1 << 20;
/// The memory of an entry, a session or a name, besides its text.
const ITEM_BYTES: usize = 64;

/// The end of a session, with the keys that it has deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SessionDeletion {
    pub at: LogIndex,
    pub wall_ms: u64,
    pub session: SessionId,
    pub keys: Vec<Key>,
}

/// Selects the ends of sessions. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum EndCause {
    Any,
    /// The end of this session.
    Session(SessionId),
    /// An entry that has changed one of these nodes, or a service or check on it.
    Nodes(Vec<NodeName>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RecentDeletions {
    entries: Queue<Arc<EntryDeletions>>,
    bytes: usize,
}

#[derive(Debug)]
struct EntryDeletions {
    index: Index,
    /// The nodes that the entry has changed, in lower case.
    nodes: BTreeSet<NodeName>,
    deletions: Vec<SessionDeletion>,
    bytes: usize,
}

impl RecentDeletions {
    pub fn record(&mut self, at: LogIndex, index: Index, wall_ms: u64, events: &[Event]) {
        let deletion = |(session, keys): (SessionId, &[Key])| SessionDeletion {
            at,
            wall_ms,
            session,
            keys: keys.to_vec(),
        };
        let deletions: Vec<_> = deleted_with_sessions(events).map(deletion).collect();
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
        let bytes = ITEM_BYTES * (1 + nodes.len() + deletions.len())
            + keys.map(|key| ITEM_BYTES + key.0.len()).sum::<usize>();
        self.bytes += bytes;
        self.entries.push_back(Arc::new(EntryDeletions {
            index,
            nodes,
            deletions,
            bytes,
        }));
    }

    /// The deletions after an index, oldest first, with the keys that the caller may read.
    pub fn after(
        &self,
        index: Index,
        cause: &EndCause,
        filter: &RowFilter<'_>,
    ) -> Vec<SessionDeletion> {
        let mut found = Vec::new();
        for entry in self
            .entries
            .newest_first()
            .take_while(|entry| entry.index > index)
        {
            let is_selected = |deletion: &&SessionDeletion| match cause {
                EndCause::Any => true,
                EndCause::Session(id) => deletion.session == *id,
                EndCause::Nodes(all) => all.iter().any(|node| entry.nodes.contains(&node.folded())),
            };
            found.extend(entry.deletions.iter().rev().filter(is_selected).cloned());
        }
        found.retain_mut(|deletion| {
            deletion.keys.retain(|key| filter.shows(Resource::Key, key));
            !deletion.keys.is_empty()
        });
        found.reverse();
        found
    }
}

/// The sessions whose end has deleted keys. The event of an end directly follows its keys' events.
pub(crate) fn deleted_with_sessions(events: &[Event]) -> impl Iterator<Item = (SessionId, &[Key])> {
    events.windows(2).filter_map(|pair| match pair {
        [
            Event::Kv { removed: true, .. },
            Event::Session { id, released, .. },
        ] if !released.is_empty() => Some((*id, released.as_slice())),
        _ => None,
    })
}

fn changed_node(event: &Event) -> Option<NodeName> {
    match event {
        Event::Node { node, .. } | Event::Service { node, .. } | Event::Check { node, .. } => {
            Some(node.folded())
        }
        _ => None,
    }
}
