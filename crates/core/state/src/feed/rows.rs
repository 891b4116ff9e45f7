//! A subscriber's copy of the rows that it follows in the feed, the stream of changes from the
//! servers. The copy answers queries about those rows in the same way as a server does.

use serde::{Deserialize, Serialize};

use super::{Change, Row};
use crate::catalog;
use crate::ids::{Key, NodeName};
use crate::kv::{self, KvBody, KvQuery};
use crate::query::{Body, Query};
use crate::table::HotTable;

/// Identifies and orders a row: first its node, then its own name or id. A part that the row lacks
/// is empty. A configuration entry has its kind in place of the node.
type SortKey = (NodeName, Key);

/// A subscriber's copy of the rows that it follows, such as the instances of one service. They are
/// in the same order as on the servers. Clones share their memory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Row>", into = "Vec<Row>")]
pub struct TopicRows {
    rows: HotTable<SortKey, Row>,
    /// The total size of the rows.
    bytes: usize,
}

impl TopicRows {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn apply(&mut self, change: &Change) {
        let old_row = match (&change.before, &change.after) {
            (_, Some(written)) => self.put(written.clone()),
            (Some(deleted), None) => self.rows.remove(&sort_key(deleted)),
            (None, None) => None,
        };
        if let Some(old_row) = old_row {
            self.bytes -= old_row.bytes();
        }
    }

    /// Stores `row`, and returns the row that it replaces. The caller must subtract the size of the
    /// replaced row from `self.bytes`.
    fn put(&mut self, row: Row) -> Option<Row> {
        self.bytes += row.bytes();
        self.rows.insert(sort_key(&row), row)
    }

    /// Answers `query` from the subscriber's copy of the rows. The caller must make sure that the
    /// copy holds exactly the rows that the query reads. Supports KV queries, and catalog queries
    /// that need only a service's instances or the list of nodes. Returns `None` for other queries.
    pub fn answer(&self, query: &Query) -> Option<Body> {
        let rows = || self.rows.values();
        let keys = rows().filter_map(|row| {
            if let Row::Key(row) = row {
                Some(row)
            } else {
                None
            }
        });
        match query {
            Query::Kv(KvQuery::Keys { prefix, separator }) => {
                Some(Body::Kv(KvBody::Keys(kv::names(keys, prefix, separator))))
            }
            Query::Kv(_) => Some(Body::Kv(KvBody::Rows(keys.cloned().collect()))),
            Query::Catalog(query) => {
                let instances = rows().filter_map(|row| match row {
                    Row::Instance(row) => Some(&**row),
                    _ => None,
                });
                let nodes = rows().filter_map(|row| match row {
                    Row::Node(row) => Some(row),
                    _ => None,
                });
                catalog::body_of_rows(query, instances, nodes).map(Body::Catalog)
            }
            _ => None,
        }
    }
}

impl From<Vec<Row>> for TopicRows {
    fn from(rows: Vec<Row>) -> TopicRows {
        let mut topic_rows = TopicRows::default();
        for row in rows {
            topic_rows.put(row);
        }
        topic_rows
    }
}

impl From<TopicRows> for Vec<Row> {
    fn from(topic_rows: TopicRows) -> Vec<Row> {
        topic_rows.rows.values().cloned().collect()
    }
}

fn sort_key(row: &Row) -> SortKey {
    match row {
        Row::Key(row) => (NodeName::default(), row.key_owned()),
        Row::Instance(row) => (row.node.node.folded(), row.service.id.as_str().into()),
        Row::Node(row) => (row.node.folded(), Key::default()),
        Row::Check(row) => (row.node.folded(), row.id.as_str().into()),
        Row::Entry(row) => (row.kind.as_str().into(), row.key().name.as_str().into()),
        Row::CaRoot(row) => (NodeName::default(), row.id.as_str().into()),
    }
}
