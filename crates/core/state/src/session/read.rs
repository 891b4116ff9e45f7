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
    /// One session.
    Info(SessionId),
    /// No session, for an invalid id: the answer has only the table's index.
    None,
    Node(NodeName),
    /// Every session.
    List,
}

impl SessionQuery {
    /// The topics that end a wait for another answer. Only the readers of one live session do not
    /// wake when other sessions begin or end.
    pub(crate) fn topics(&self, tables: &SessionTables) -> Vec<Topic> {
        match self {
            SessionQuery::Info(id) if tables.get(*id).is_some() => vec![Topic::Session(*id)],
            _ => vec![Topic::Sessions],
        }
    }
}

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
