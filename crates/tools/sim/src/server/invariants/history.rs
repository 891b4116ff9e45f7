//! The history of the clients is linearizable.
//!
//! The order of the log is the order of the writes. A simple model applies the log and must produce
//! the responses of the clients. If the outcome of a write is unknown, the log shows whether it
//! happened. A read must be based on a log index that is not below any that a client knew when the
//! read began, and its rows must match the model's rows. This check is sound, because it shows an
//! order in which all responses are correct.
//!
//! A second check uses only the clients' responses: a version of a key has one content, only one
//! conditional write replaces it, and versions never go back.

use std::collections::{BTreeMap, BTreeSet};

use tribune_sorted::SortedMap;
use tribune_state::kv::{KvBody, KvQuery, KvRow};
use tribune_state::session::SessionQuery;
use tribune_state::{Body, Index, Key, Outcome, Query, View};

use super::{RuleResult, hold};
use crate::server::model::{Expected, ModelAt, Row};

const RULE: &str = "history is linearizable";

/// The versions of each key that clients have seen.
#[derive(Debug, Default)]
pub struct History {
    contents: BTreeMap<(Key, Index), Row>,
    replaced: BTreeSet<(Key, Index)>,
    newest: SortedMap<Key, Index>,
}

impl History {
    /// The newest version of a key that any client has seen, other than in a stale read. A read
    /// that starts now must not return an older one.
    pub fn newest(&self, key: &Key) -> Index {
        self.newest.get(key).copied().unwrap_or_default()
    }

    /// A client read a row. `is_stale` is true if later reads may be older.
    pub fn read(&mut self, row: &KvRow, floor: Index, is_stale: bool) -> RuleResult {
        let key = row.key_owned();
        let index = row.modify_index;
        hold(RULE, index >= floor, || {
            format!(
                "{key} was read at version {}, {} had been read before",
                index.0, floor.0
            )
        })?;
        if !is_stale {
            let newest = self.newest.entry(key.clone()).or_default();
            *newest = (*newest).max(index);
        }
        let seen = self
            .contents
            .entry((key, index))
            .or_insert_with(|| Row::from(row));
        hold(RULE, seen.same(row), || {
            format!("a version has two contents: {seen:?} and {row:?}")
        })
    }

    /// A conditional write of a client replaced a version.
    pub fn replaced(&mut self, key: &Key, version: Index) -> RuleResult {
        let fresh = version.0 == 0 || self.replaced.insert((key.clone(), version));
        hold(RULE, fresh, || {
            format!("version {} of {key} was replaced twice", version.0)
        })
    }
}

/// Compares the outcome of a write with that of the model.
pub fn wrote(at: u64, expected: &Expected, outcome: &Outcome) -> RuleResult {
    let same = match (expected, outcome) {
        (Expected::Any, _) => true,
        (Expected::Outcome(expected), outcome) => expected == outcome,
        (Expected::Txn(expected), Outcome::Txn(outcome)) => expected.same(outcome),
        (Expected::Txn(_), _) => false,
    };
    hold(RULE, same, || {
        format!("the outcome of entry {at} is {outcome:?}, expected {expected:?}")
    })
}

/// Checks the log index of a read. `floor` is the highest index that any client knew when the read
/// began.
pub fn fresh(at: u64, floor: u64) -> RuleResult {
    hold(RULE, at >= floor, || {
        format!("a read stands on {at}, it began when {floor} was known")
    })
}

/// Compares the rows of an answer with the model's rows after the same entry.
pub fn agrees(query: &Query, body: &Body, model: ModelAt<'_>) -> RuleResult {
    let same = match (query, body) {
        (Query::Kv(KvQuery::Get(key)), Body::Kv(KvBody::Rows(rows))) => {
            same_rows(rows, model.row(key).map(|row| (key, row)).into_iter())
        }
        (Query::Kv(KvQuery::List(prefix)), Body::Kv(KvBody::Rows(rows))) => {
            same_rows(rows, model.under(prefix))
        }
        (Query::Kv(KvQuery::Keys { prefix, separator }), Body::Kv(KvBody::Keys(keys))) => {
            *keys == names(model, prefix, separator)
        }
        (Query::Session(query), Body::Session(rows)) => {
            let found: SortedMap<_, _> = rows.iter().map(|row| (row.id, row.ttl_ms)).collect();
            let wanted = |id| match query {
                SessionQuery::Info(one) => id == *one,
                SessionQuery::None => false,
                SessionQuery::Node(_) | SessionQuery::List => true,
            };
            found == model.sessions().filter(|(id, _)| wanted(*id)).collect()
        }
        _ => true,
    };
    hold(RULE, same, || {
        let row = match query {
            Query::Kv(KvQuery::Get(key)) => model.row(key),
            _ => None,
        };
        format!(
            "at {} {query:?} was answered {body:?}; expected {row:?}",
            model.at
        )
    })
}

/// Compares a whole state with the model after the same entry.
pub fn same_state(view: &View, model: ModelAt<'_>) -> RuleResult {
    let all = Query::Kv(KvQuery::List(Key::default()));
    agrees(
        &all,
        &view.answer(&all, &tribune_state::Permissions::All).body,
        model,
    )?;
    let all = Query::Session(SessionQuery::List);
    agrees(
        &all,
        &view.answer(&all, &tribune_state::Permissions::All).body,
        model,
    )
}

fn same_rows<'a>(
    found: &[std::sync::Arc<KvRow>],
    models: impl Iterator<Item = (&'a Key, &'a Row)>,
) -> bool {
    let mut found = found.iter();
    for (key, row) in models {
        match found.next() {
            Some(next) if next.key() == key.as_bytes() && row.same(next) => {}
            _ => return false,
        }
    }
    found.next().is_none()
}

/// The keys under a prefix, each cut after the first separator behind the prefix.
fn names(model: ModelAt<'_>, prefix: &Key, separator: &[u8]) -> Vec<Key> {
    let mut names: Vec<Key> = Vec::new();
    for (key, _) in model.under(prefix) {
        let bytes = key.as_bytes();
        let start = prefix.as_bytes().len();
        let beyond = bytes.get(start..).unwrap_or_default();
        let cut = (!separator.is_empty())
            .then(|| {
                beyond
                    .windows(separator.len())
                    .position(|part| part == separator)
            })
            .flatten()
            .map_or(bytes.len(), |at| start + at + separator.len());
        let name = Key::from(bytes.get(..cut).unwrap_or_default());
        if names.last() != Some(&name) {
            names.push(name);
        }
    }
    names
}
