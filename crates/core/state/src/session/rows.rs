//! Stores sessions, and finds them by id, by node, or by a health check that they depend on.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::saved_delays::SavedDelays;
use crate::ids::{CheckId, Index, NodeName, SessionId};
use crate::table::{Set, Table};

/// What happens to the keys of a session that ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub enum Behavior {
    /// The keys are kept, and their locks are released.
    #[default]
    Release,
    /// When the session ends, the keys whose locks it holds are deleted.
    Delete,
}

/// A session, which a client uses to hold locks on keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SessionRow {
    pub id: SessionId,
    /// The session's display name.
    pub name: String,
    /// The node that the session is bound to, spelled as the client sent it.
    pub node: NodeName,
    /// How long nobody can acquire the session's locks after it ends, in nanoseconds.
    pub lock_delay_ns: u64,
    /// What happens to the session's keys when it ends.
    pub behavior: Behavior,
    /// The session's TTL as the client sent it, or an empty string if it has none.
    pub ttl: String,
    /// The parsed TTL in milliseconds, or 0 if the session has none.
    pub ttl_ms: u64,
    /// The node checks that the session depends on. `None` and an empty list both mean that there
    /// are none. They are kept apart because the API reports one as `null` and the other as `[]`.
    pub node_checks: Option<Vec<CheckId>>,
    /// The service checks that the session depends on. Each is a check id, together with the
    /// namespace that the client gave for that check when it created the session.
    pub service_checks: Option<Vec<(CheckId, String)>>,
    /// More checks that the session depends on, of any kind, from the API's older `Checks` field.
    pub checks: Vec<CheckId>,
    pub create_index: Index,
    pub modify_index: Index,
}

/// The session table and its secondary indexes.
#[derive(Clone, Debug, Default)]
pub struct SessionTables {
    rows: Table<SessionId, Arc<SessionRow>>,
    /// The sessions of each node, keyed by the node's lowercase name.
    by_node: Set<(NodeName, SessionId)>,
    /// The sessions that depend on each check, keyed by lowercase node name and check id.
    by_check: Set<((NodeName, CheckId), SessionId)>,
    /// The index of the last change to any session.
    pub(crate) index: Index,
    /// The periods in which nobody can acquire the locks of sessions that have ended.
    pub lock_delays: SavedDelays,
}

impl SessionTables {
    pub fn get(&self, id: SessionId) -> Option<&Arc<SessionRow>> {
        self.rows.get(&id)
    }

    /// Parses a session id. Returns `None` if it is malformed, or if no such session exists.
    pub fn parse(&self, text: &str) -> Option<SessionId> {
        let id = SessionId(uuid::Uuid::try_parse(text).ok()?);
        self.rows.contains_key(&id).then_some(id)
    }

    /// Every session, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<SessionRow>> {
        self.rows.values()
    }

    /// The ids of a node's sessions, in sorted order.
    pub(crate) fn of_node(&self, node: &NodeName) -> impl Iterator<Item = SessionId> + use<'_> {
        self.by_node.seconds_of(node.folded()).copied()
    }

    /// The ids of the sessions that depend on a check, in sorted order.
    pub(crate) fn of_check(
        &self,
        node: &NodeName,
        check: &CheckId,
    ) -> impl Iterator<Item = SessionId> + use<'_> {
        self.by_check
            .seconds_of((node.folded(), check.clone()))
            .copied()
    }

    /// Stores a session, and adds it to the indexes by node and by check.
    pub(crate) fn put(&mut self, row: Arc<SessionRow>) {
        let node = row.node.folded();
        self.by_node.insert((node.clone(), row.id));
        for check in row.all_checks() {
            self.by_check
                .insert(((node.clone(), check.clone()), row.id));
        }
        self.rows.insert(row.id, row);
    }

    pub(crate) fn remove(&mut self, id: SessionId) -> Option<Arc<SessionRow>> {
        let row = self.rows.remove(&id)?;
        let node = row.node.folded();
        self.by_node.remove(&(node.clone(), id));
        for check in row.all_checks() {
            self.by_check.remove(&((node.clone(), check.clone()), id));
        }
        Some(row)
    }
}

impl SessionRow {
    /// The ids of all checks that the session depends on.
    pub fn all_checks(&self) -> impl Iterator<Item = &CheckId> {
        let service_checks = self.service_checks.iter().flatten().map(|(id, _)| id);
        self.checks
            .iter()
            .chain(self.node_checks.iter().flatten())
            .chain(service_checks)
    }
}
