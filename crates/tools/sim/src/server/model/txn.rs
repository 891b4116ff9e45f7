//! The transactions of the model.

use tribune_state::txn::{KvOp, MissingKv, TxnOp, TxnOutcome, TxnResult};
use tribune_state::{Key, Outcome};

use super::kv::Keys;
use super::{Change, Row, Sessions};

/// The expected outcome of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ModelTxn {
    /// The returned rows; none for a missing key.
    pub rows: Vec<(Key, Option<Row>)>,
    /// The operations that failed.
    pub failed: Vec<usize>,
}

impl ModelTxn {
    /// True if the outcome of the state is the same.
    pub fn same(&self, outcome: &TxnOutcome) -> bool {
        let failed: Vec<usize> = outcome.errors.iter().map(|(n, _)| *n).collect();
        failed == self.failed
            && outcome.results.len() == self.rows.len()
            && self
                .rows
                .iter()
                .zip(&outcome.results)
                .all(|((key, row), result)| match (row, result) {
                    (Some(row), TxnResult::Kv(found)) => {
                        found.key() == key.as_bytes() && row.same(found)
                    }
                    (None, TxnResult::NoKv(found)) => found.key == *key,
                    _ => false,
                })
    }
}

/// Runs a transaction. If an operation fails, nothing changes.
pub(super) fn run(
    at: u64,
    ops: &[TxnOp],
    keys: &mut Keys,
    sessions: &Sessions,
    changes: &mut Vec<Change>,
) -> ModelTxn {
    let refused = |op: &TxnOp| matches!(op, TxnOp::Refused(_));
    let mut outcome = ModelTxn {
        failed: (0..ops.len())
            .filter(|n| ops.get(*n).is_some_and(refused))
            .collect(),
        rows: Vec::new(),
    };
    if !outcome.failed.is_empty() {
        return outcome;
    }
    let mut trial = Trial {
        at,
        keys: keys.clone(),
        sessions,
        changes: Vec::new(),
    };
    for (n, op) in ops.iter().enumerate() {
        let done = match op {
            TxnOp::Kv(op) => trial.op(op, &mut outcome.rows),
            _ => false,
        };
        if !done {
            outcome.failed.push(n);
        }
    }
    if outcome.failed.is_empty() {
        *keys = trial.keys;
        changes.append(&mut trial.changes);
    } else {
        outcome.rows.clear();
    }
    outcome
}

/// The keys during a transaction.
struct Trial<'a> {
    at: u64,
    keys: Keys,
    sessions: &'a Sessions,
    changes: Vec<Change>,
}

impl Trial<'_> {
    /// True if the operation succeeds.
    fn op(&mut self, op: &KvOp, rows: &mut Vec<(Key, Option<Row>)>) -> bool {
        let Trial {
            at,
            keys,
            sessions,
            changes,
        } = self;
        let key = match op {
            KvOp::Write(command) => {
                if keys.apply(*at, sessions, command, changes) != Outcome::Flag(true) {
                    return false;
                }
                if command.only_deletes() {
                    return true;
                }
                command.key()
            }
            KvOp::Get(key) if keys.rows.contains_key(key) => key,
            KvOp::GetOr(MissingKv { key, .. }) => {
                rows.push((key.clone(), keys.rows.get(key).cloned()));
                return true;
            }
            KvOp::GetTree(prefix) => {
                rows.extend(
                    keys.under(prefix)
                        .map(|(k, row)| (k.clone(), Some(row.clone()))),
                );
                return true;
            }
            KvOp::CheckIndex(key, index) if keys.modify_index(key) == index.0 && index.0 > 0 => key,
            KvOp::CheckSession(key, session) if holder(keys, key).as_deref() == Some(session) => {
                key
            }
            KvOp::CheckNotExists(key) => return !keys.rows.contains_key(key),
            _ => return false,
        };
        let mut row = keys.rows.get(key).cloned();
        if !matches!(op, KvOp::Get(_)) {
            row.iter_mut().for_each(|row| row.value.clear());
        }
        rows.push((key.clone(), row));
        true
    }
}

/// The session that holds a key, as text; none if the key does not exist.
fn holder(keys: &Keys, key: &Key) -> Option<String> {
    let row = keys.rows.get(key)?;
    Some(row.session.map(|id| id.to_string()).unwrap_or_default())
}
