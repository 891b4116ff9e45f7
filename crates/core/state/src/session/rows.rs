//! The rows of the session table.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::saved_delays::SavedDelays;
use crate::ids::{CheckId, Index, NodeName, SessionId};
use crate::table::{Set, Table};

/// What happens to the keys of a session that ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub enum Behavior {
    /// Their locks are released.
    #[default]
    Release,
    /// They are deleted.
    Delete,
}

/// One session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SessionRow {
    pub id: SessionId,
    /// Its display name.
    pub name: String,
    /// Its node, as sent.
    pub node: NodeName,
    /// How long its keys stay locked after it ends, in nanoseconds.
    pub lock_delay_ns: u64,
    /// What happens to its keys.
    pub behavior: Behavior,
    /// Its time to live as it was sent, empty if it has none.
    pub ttl: String,
    /// The same in milliseconds, 0 if it has none.
    pub ttl_ms: u64,
    /// The node's checks it depends on; absent differs from empty.
    pub node_checks: Option<Vec<CheckId>>,
    /// The services' checks it depends on: their ids, with a namespace as sent.
    pub service_checks: Option<Vec<(CheckId, String)>>,
    /// The older list of checks of any kind: the session depends on them too.
    pub checks: Vec<CheckId>,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
}

/// The session table and its secondary indexes.
#[derive(Clone, Debug, Default)]
pub struct SessionTables {
    rows: Table<SessionId, Arc<SessionRow>>,
    /// By node, in lower case.
    by_node: Set<(NodeName, SessionId)>,
    /// By node and check.
    by_check: Set<((NodeName, CheckId), SessionId)>,
    /// The index of the newest change.
    pub(crate) index: Index,
    pub lock_delays: SavedDelays,
}

impl SessionTables {
    pub fn get(&self, id: SessionId) -> Option<&Arc<SessionRow>> {
        self.rows.get(&id)
    }

    /// The live session whose id this text is, if any.
    pub fn parse(&self, text: &str) -> Option<SessionId> {
        let id = SessionId(uuid::Uuid::try_parse(text).ok()?);
        self.rows.contains_key(&id).then_some(id)
    }

    /// Every session, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<SessionRow>> {
        self.rows.values()
    }

    /// The sessions of a node, by id.
    pub(crate) fn of_node(&self, node: &NodeName) -> impl Iterator<Item = SessionId> + use<'_> {
        self.by_node.seconds_of(node.folded()).copied()
    }

    /// The sessions that depend on a check, by id.
    pub(crate) fn of_check(
        &self,
        node: &NodeName,
        check: &CheckId,
    ) -> impl Iterator<Item = SessionId> + use<'_> {
        self.by_check
            .seconds_of((node.folded(), check.clone()))
            .copied()
    }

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
    /// Every check it depends on.
    pub fn all_checks(&self) -> impl Iterator<Item = &CheckId> {
        let services = self.service_checks.iter().flatten().map(|(id, _)| id);
        self.checks
            .iter()
            .chain(self.node_checks.iter().flatten())
            .chain(services)
    }
}
