//! Queries of sessions; every answer has the index of the whole table.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{SessionRow, SessionTables};
use crate::ids::{Index, NodeName, SessionId};
use crate::watch::Topic;

/// One read of sessions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum SessionQuery {
    /// The session with this id.
    Info(SessionId),
    /// Matches no session. A request with an invalid session id uses this query, because its empty
    /// response must still report the index of the session table.
    None,
    /// The sessions of this node.
    Node(NodeName),
    /// Every session.
    List,
}

impl SessionQuery {
    /// The topics whose changes wake this query when it blocks. A query for one existing session
    /// wakes only for that session. Every other query wakes whenever any session begins or ends.
    pub(crate) fn topics(&self, tables: &SessionTables) -> Vec<Topic> {
        match self {
            SessionQuery::Info(id) if tables.get(*id).is_some() => vec![Topic::Session(*id)],
            _ => vec![Topic::Sessions],
        }
    }
}

/// Returns the index of the session table, and the sessions that match the query.
pub(crate) fn answer(
    tables: &SessionTables,
    query: &SessionQuery,
) -> (Index, Vec<Arc<SessionRow>>) {
    let rows = match query {
        SessionQuery::Info(id) => tables.get(*id).cloned().into_iter().collect(),
        SessionQuery::None => Vec::new(),
        SessionQuery::Node(node) => tables
            .of_node(node)
            .filter_map(|id| tables.get(id).cloned())
            .collect(),
        SessionQuery::List => tables.iter().cloned().collect(),
    };
    (tables.index, rows)
}
