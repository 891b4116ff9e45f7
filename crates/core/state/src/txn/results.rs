//! The results of a transaction while it runs, and how large its answer may become.
//!
//! If 128 operations read the same prefix, the answer is 128 times as large as its keys. The size
//! is therefore counted as rows are found, so that the transaction stops before it holds too many.
//! All servers apply the same entry to the same rows, so all refuse it at the same operation.

use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::error::OpError;
use super::{KvOp, MissingKv, TxnOp, TxnOutcome, TxnResult};
use crate::codec::encoded_bytes;
use crate::ids::Key;
use crate::kv::{KvRow, KvTables};

/// Limits the JSON size of a transaction's answer, which a server holds in memory until it is read.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The approximate length of a result as JSON without its key and value.
pub const RESULT_BYTES: usize = 160;

/// Says whether the rows that a transaction returns are collected. A client that waits for the
/// response needs them. A server that replays its log after a restart needs them only if a retry of
/// the write may have to be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answers {
    /// Results are stored, so that they can be sent to the client.
    Kept,
    /// Results are counted but not stored. This is for replaying the log: no client waits for the
    /// results, but their number goes into the hash by which servers compare their states.
    Counted,
}

/// Collects the results of a running transaction, and tracks their number and size.
#[derive(Debug)]
pub(super) struct Results {
    answers: Answers,
    rows: Vec<TxnResult>,
    /// The number of results that the transaction has produced so far. This can exceed
    /// `rows.len()`: when no client waits for the results, as during a replay of the log, they are
    /// counted but not stored.
    count: usize,
    /// The estimated JSON size of all results so far. It is tracked even when nobody waits for the
    /// answer and `rows` stays empty, because every server must enforce the same size limit.
    bytes: usize,
    /// Caches the number and total size of the keys under each prefix that the transaction has
    /// read. The cache is cleared whenever the transaction writes.
    trees: SortedMap<Key, TreeSize>,
}

/// The number of the keys under one prefix, and their size as JSON.
#[derive(Clone, Copy, Debug)]
struct TreeSize {
    count: usize,
    bytes: usize,
}

impl Results {
    pub fn new(answers: Answers) -> Results {
        Results {
            answers,
            rows: Vec::new(),
            count: 0,
            bytes: 0,
            trees: SortedMap::new(),
        }
    }

    /// Adds a result.
    ///
    /// # Errors
    /// Fails if the answer becomes too long. The caller must then run no further operations.
    pub fn push(&mut self, result: TxnResult) -> Result<(), OpError> {
        self.add(1, result_bytes(&result))?;
        if self.answers == Answers::Kept {
            self.rows.push(result);
        }
        Ok(())
    }

    /// Adds all keys under `prefix` to the transaction's results.
    ///
    /// If nobody needs the response (`Answers::Counted`), the rows are not collected. That can be
    /// the case when a server replays its log after a restart. Their number and total size are
    /// still added up, because a transaction whose response is too large must fail on every server
    /// alike. Both figures are cached, so that reading the same prefix again needs no second scan.
    ///
    /// # Errors
    /// Fails if the response becomes too long, like [`Results::push`].
    pub fn push_tree(&mut self, kv: &KvTables, prefix: &Key) -> Result<(), OpError> {
        if self.answers == Answers::Kept {
            for row in kv.under(prefix) {
                self.push(TxnResult::Kv(row.clone()))?;
            }
            return Ok(());
        }
        let size = match self.trees.get(prefix) {
            Some(cached) => *cached,
            None => tree_size(kv.under(prefix)),
        };
        self.trees.insert(prefix.clone(), size);
        self.add(size.count, size.bytes)
    }

    /// Clears the cache that holds the number and total size of the keys under each prefix. Call
    /// this after a write, which may have changed those keys.
    pub fn forget_trees(&mut self) {
        self.trees.clear();
    }

    /// Counts `count` more results with a total size of `bytes`, and fails if the answer is then
    /// too long.
    fn add(&mut self, count: usize, bytes: usize) -> Result<(), OpError> {
        self.count += count;
        self.bytes = self.bytes.saturating_add(bytes);
        if self.is_too_long() {
            return Err(OpError::AnswerTooLong);
        }
        Ok(())
    }

    pub fn is_too_long(&self) -> bool {
        self.bytes > ANSWER_BYTES_MAX
    }

    /// Converts the results into the outcome of a successful transaction.
    pub fn into_outcome(self) -> TxnOutcome {
        let uncollected = self.count - self.rows.len();
        TxnOutcome {
            results: self.rows,
            uncollected,
            errors: Vec::new(),
        }
    }
}

/// Estimates the JSON size of the answer to these operations, so that memory can be reserved before
/// they run. The estimate is at most [`ANSWER_BYTES_MAX`].
pub(crate) fn answer_bytes(kv: &KvTables, ops: &[TxnOp]) -> usize {
    let mut bytes_by_prefix: SortedMap<&Key, usize> = SortedMap::new();
    let mut bytes = 0_usize;
    for op in ops {
        bytes += match op {
            TxnOp::Kv(KvOp::Get(key) | KvOp::GetOr(MissingKv { key, .. })) => {
                kv.get(key).map_or(RESULT_BYTES, |row| row_bytes(row))
            }
            TxnOp::Kv(KvOp::GetTree(prefix)) => *bytes_by_prefix
                .entry(prefix)
                .or_insert_with(|| tree_size(kv.under(prefix)).bytes),
            _ => RESULT_BYTES,
        };
        if bytes > ANSWER_BYTES_MAX {
            return ANSWER_BYTES_MAX;
        }
    }
    bytes
}

/// Returns the number of rows and their size as JSON. Counting stops once they exceed the size
/// limit of an answer.
fn tree_size<'a>(rows: impl Iterator<Item = &'a Arc<KvRow>>) -> TreeSize {
    let mut count = 0;
    let mut bytes = 0;
    for row in rows {
        count += 1;
        bytes += row_bytes(row);
        if bytes > ANSWER_BYTES_MAX {
            break;
        }
    }
    TreeSize { count, bytes }
}

fn result_bytes(result: &TxnResult) -> usize {
    match result {
        TxnResult::Kv(row) => row_bytes(row),
        TxnResult::NoKv(missing) => {
            RESULT_BYTES + missing.key.as_bytes().len() + missing.session.len()
        }
        TxnResult::Node(row) => RESULT_BYTES.saturating_add(encoded_bytes(row)),
        TxnResult::Service(row) => RESULT_BYTES.saturating_add(encoded_bytes(row)),
        TxnResult::Check(row) => RESULT_BYTES.saturating_add(encoded_bytes(row)),
    }
}

/// Estimates the JSON size of a key's row. Base64 takes four characters for three bytes of a value.
fn row_bytes(row: &KvRow) -> usize {
    RESULT_BYTES + row.key().len() + row.value().len().div_ceil(3) * 4
}
