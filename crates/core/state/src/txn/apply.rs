//! Runs transactions. Each operation must see the effects of the earlier ones, yet one failure must
//! undo them all. They therefore run on a cheap clone of the tables, which replaces the state only
//! if all of them succeed.
//!
//! Operations keep running after a failure, so that the answer lists every error. If one is invalid
//! in any state, none of them runs. KV operations are in this file, the others in `catalog.rs`.

use std::sync::Arc;

use super::error::OpError;
use super::results::{Answers, Results};
use super::{KvOp, TxnOp, TxnOutcome, TxnResult, catalog};
use crate::ids::{Index, Key};
use crate::kv::{self, KvCommand, KvRow, KvTables};
use crate::outcome::Outcome;
use crate::store::{Tables, Writer};

/// Runs a transaction. If any of its operations fails, nothing changes.
///
/// `answers` says whether to collect the rows that the operations return. They are not needed if no
/// client is waiting, as when the log is replayed. The outcome then has only the number of those
/// rows.
pub(crate) fn apply(writer: &mut Writer<'_>, ops: &[TxnOp], answers: Answers) -> TxnOutcome {
    let committed = writer.all_or_nothing(|writer| {
        let outcome = run(writer, ops, answers);
        if outcome.errors.is_empty() {
            Ok(outcome)
        } else {
            Err(outcome)
        }
    });
    match committed {
        Ok(outcome) | Err(outcome) => outcome,
    }
}

/// Runs a transaction that only reads.
pub(crate) fn read(tables: &Tables, ops: &[TxnOp]) -> TxnOutcome {
    let tables = &mut tables.clone();
    // `Writer` needs a Raft index to put on the rows that it changes. This transaction changes
    // none, so any value will do.
    let unused_index = Index(0);
    run(&mut Writer::new(tables, unused_index), ops, Answers::Kept)
}

/// Runs the operations in order. Returns their results or, if any has failed, only the errors.
fn run(writer: &mut Writer<'_>, ops: &[TxnOp], answers: Answers) -> TxnOutcome {
    let mut outcome = TxnOutcome::default();
    for (position, op) in ops.iter().enumerate() {
        if let Some(message) = catalog::preflight(op) {
            outcome.errors.push((position, message));
        }
    }
    if !outcome.errors.is_empty() {
        return outcome;
    }

    let mut results = Results::new(answers);
    for (position, op) in ops.iter().enumerate() {
        let events_before = writer.events.len();
        let result = match op {
            TxnOp::Kv(op) => apply_kv(writer, op, &mut results),
            _ => catalog::apply(writer, op, &mut results),
        };
        if let Err(error) = result {
            outcome.errors.push((position, error.to_string()));
        }
        if results.is_too_long() {
            // The transaction's response has exceeded its maximum size. The current operation has
            // already failed for that reason, so nothing will be committed, and the remaining
            // operations can be skipped.
            break;
        }
        let has_written = writer.events.len() > events_before;
        if has_written {
            // `results` caches the number and size of the keys under each prefix that was read. The
            // write may have changed those keys, so clear the cache.
            results.forget_trees();
        }
    }
    if outcome.errors.is_empty() {
        results.into_outcome()
    } else {
        outcome
    }
}

fn apply_kv(writer: &mut Writer<'_>, op: &KvOp, results: &mut Results) -> Result<(), OpError> {
    let KvOp::Write(command) = op else {
        return read_kv(&writer.tables.kv, op, results);
    };
    match kv::apply(writer, command) {
        Outcome::Refused(refusal) => Err(refusal.into()),
        Outcome::Flag(false) => Err(condition_error(command)),
        _ if command.only_deletes() => Ok(()),
        _ => {
            let row = require_row(&writer.tables.kv, command.key(), OpError::KeyMissing)?;
            results.push(TxnResult::Kv(row.without_value().into()))
        }
    }
}

/// Returns the error for a conditional write whose condition did not hold.
fn condition_error(command: &KvCommand) -> OpError {
    let key = command.key().clone();
    match command {
        KvCommand::Lock(..) => OpError::LockHeld(key),
        KvCommand::Unlock(..) => OpError::LockNotHeld(key),
        _ if command.only_deletes() => OpError::StaleKeyDelete(key),
        _ => OpError::StaleKeySet(key),
    }
}

/// Runs a KV operation of a transaction that only reads or checks keys.
///
/// Source: the results and errors follow Consul's responses, as recorded in the test file
/// transcripts/txn/more.txt.
fn read_kv(kv: &KvTables, op: &KvOp, results: &mut Results) -> Result<(), OpError> {
    let row = match op {
        KvOp::Write(_) => return Ok(()),
        KvOp::GetTree(prefix) => return results.push_tree(kv, prefix),
        KvOp::Get(key) => require_row(kv, key, OpError::KeyMissing)?.clone(),
        KvOp::GetOr(fallback) => match kv.get(&fallback.key) {
            Some(row) => row.clone(),
            None => return results.push(TxnResult::NoKv(fallback.clone())),
        },
        KvOp::CheckIndex(key, expected) => {
            let row = require_row(kv, key, OpError::IndexOfMissingKey)?;
            if row.modify_index != *expected {
                return Err(OpError::IndexDiffers {
                    key: key.clone(),
                    current: row.modify_index,
                    expected: *expected,
                });
            }
            row.without_value().into()
        }
        KvOp::CheckSession(key, session) => {
            let row = require_row(kv, key, OpError::SessionOfMissingKey)?;
            let holder = row.session().map(|id| id.to_string()).unwrap_or_default();
            if holder != *session {
                return Err(OpError::SessionDiffers {
                    key: key.clone(),
                    current: holder,
                    expected: session.clone(),
                });
            }
            row.without_value().into()
        }
        KvOp::CheckNotExists(key) => {
            return match kv.get(key) {
                Some(_) => Err(OpError::KeyExists(key.clone())),
                None => Ok(()),
            };
        }
    };
    results.push(TxnResult::Kv(row))
}

/// Returns the row of a key. If the key does not exist, `missing` builds the error.
fn require_row<'a>(
    kv: &'a KvTables,
    key: &Key,
    missing: fn(Key) -> OpError,
) -> Result<&'a Arc<KvRow>, OpError> {
    kv.get(key).ok_or_else(|| missing(key.clone()))
}
