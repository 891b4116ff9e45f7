//! The results of a transaction while it runs, and how large its answer may become.
//!
//! 128 operations that read the same tree have an answer of 128 times that tree. The bytes are
//! counted as rows are found, so that the transaction ends before it holds too many. All servers
//! apply the same entry to the same rows, so all refuse it at the same operation.

use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::error::OpError;
use super::{KvOp, MissingKv, TxnOp, TxnOutcome, TxnResult};
use crate::codec::encoded_bytes;
use crate::ids::Key;
use crate::kv::{KvRow, KvTables};

/// The longest answer of one transaction, as JSON: a server has to hold it until it is read.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The approximate length of a result as JSON without its key and value.
const RESULT_BYTES: usize = 160;

/// Whether the results of a transaction are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answers {
    Kept,
    /// The log is replayed: results are only counted, as the chain hash needs their number.
    Counted,
}

/// Results, counted.
#[derive(Debug)]
pub(super) struct Results {
    answers: Answers,
    rows: Vec<TxnResult>,
    /// How many there are, kept or not.
    count: usize,
    bytes: usize,
    /// Number and bytes of the trees counted since the last write.
    trees: SortedMap<Key, (usize, usize)>,
}

impl Results {
    pub fn new(answers: Answers) -> Results {
        Results { answers, rows: Vec::new(), count: 0, bytes: 0, trees: SortedMap::new() }
    }

    /// Adds a result.
    ///
    /// # Errors
    /// If the answer becomes too long: no further operation is to be tried.
    pub fn push(&mut self, result: TxnResult) -> Result<(), OpError> {
        self.add(1, result_bytes(&result))?;
        if self.answers == Answers::Kept {
            self.rows.push(result);
        }
        Ok(())
    }

    /// Adds all rows under a prefix. The same tree read again is not counted again.
    ///
    /// # Errors
    /// As [`Results::push`].
    pub fn push_tree(&mut self, kv: &KvTables, prefix: &Key) -> Result<(), OpError> {
        if self.answers == Answers::Kept {
            let rows = kv.under(prefix).cloned();
            return rows.map(TxnResult::Kv).try_for_each(|r| self.push(r));
        }
        let (count, bytes) = match self.trees.get(prefix) {
            Some(counted) => *counted,
            None => tree_size(kv.under(prefix)),
        };
        self.trees.insert(prefix.clone(), (count, bytes));
        self.add(count, bytes)
    }

    /// An operation wrote: trees may have changed.
    pub fn forget_trees(&mut self) {
        self.trees.clear();
    }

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

    /// The outcome of a transaction without errors.
    pub fn into_outcome(self) -> TxnOutcome {
        let uncollected = self.count - self.rows.len();
        TxnOutcome { results: self.rows, uncollected, errors: Vec::new() }
    }
}

/// The approximate bytes of the current answer to these operations as JSON, for a reservation
/// before they run. It is at most [`ANSWER_BYTES_MAX`].
pub(crate) fn answer_bytes(kv: &KvTables, ops: &[TxnOp]) -> usize {
    let mut trees: SortedMap<&Key, usize> = SortedMap::new();
    let mut bytes = 0_usize;
    for op in ops {
        bytes += match op {
            TxnOp::Kv(KvOp::Get(key) | KvOp::GetOr(MissingKv { key, .. })) => {
                kv.get(key).map_or(RESULT_BYTES, |row| row_bytes(row))
            }
            TxnOp::Kv(KvOp::GetTree(prefix)) => {
                *trees.entry(prefix).or_insert_with(|| tree_size(kv.under(prefix)).1)
            }
            _ => RESULT_BYTES,
        };
        if bytes > ANSWER_BYTES_MAX {
            return ANSWER_BYTES_MAX;
        }
    }
    bytes
}

/// The number of rows and their bytes; counting stops where one answer cannot hold them.
fn tree_size<'a>(rows: impl Iterator<Item = &'a Arc<KvRow>>) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for row in rows {
        count += 1;
        bytes += row_bytes(row);
        if bytes > ANSWER_BYTES_MAX {
            break;
        }
    }
    (count, bytes)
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

/// A value is shown as base64: four letters for three bytes.
fn row_bytes(row: &KvRow) -> usize {
    RESULT_BYTES + row.key().len() + row.value().len().div_ceil(3) * 4
}

#[cfg(test)]
mod tests {
    use super::super::TxnCommand;
    use super::*;
    use crate::kv::{KvCommand, KvSet};
    use crate::{Command, Entry, LogIndex, Outcome, Query, Stamp, Store};

    fn entry(store: &Store, command: Command) -> Entry {
        Entry { at: LogIndex(store.at().0 + 1), stamp: Stamp::default(), command }
    }

    fn set(key: &str, bytes: usize) -> KvSet {
        KvSet { key: key.into(), value: vec![b'v'; bytes].into(), flags: 0 }
    }

    fn txn(ops: Vec<KvOp>) -> Command {
        Command::Txn(TxnCommand { ops: ops.into_iter().map(TxnOp::Kv).collect() })
    }

    fn tree(rows: usize, bytes: usize) -> Store {
        let mut store = Store::default();
        for n in 0..rows {
            let command = Command::Kv(KvCommand::Set(set(&format!("t/{n}"), bytes)));
            store.apply(&entry(&store, command));
        }
        store
    }

    #[test]
    fn a_transaction_that_would_answer_too_much_is_refused_at_the_operation_and_writes_nothing() {
        let mut store = tree(16, 1 << 20);
        let mut ops = vec![KvOp::Write(KvCommand::Set(set("written", 1)))];
        ops.extend(vec![KvOp::GetTree("t/".into()); 127]);
        let reads: Vec<TxnOp> = ops[1..].iter().cloned().map(TxnOp::Kv).collect();
        assert_eq!(answer_bytes(store.view().kv(), &reads), ANSWER_BYTES_MAX);
        let applied = store.apply(&entry(&store, txn(ops)));
        let Outcome::Txn(outcome) = applied.outcome else { panic!("a transaction") };
        assert!(outcome.results.is_empty() && applied.events.is_empty());
        // 16 MiB are 21.3 MiB as JSON: the fourth read of them is too much.
        let [(3, why)] = outcome.errors.as_slice() else { panic!("{:?}", outcome.errors) };
        assert_eq!(why, "the answer would be longer than 67108864 bytes: read less at a time");
        assert!(store.view().kv().get(&"written".into()).is_none());
    }

    #[test]
    fn the_reserved_bytes_are_about_those_of_the_answer() {
        let store = tree(100, 300);
        let ops = vec![TxnOp::Kv(KvOp::GetTree("t/".into())); 3];
        assert_eq!(answer_bytes(store.view().kv(), &ops), 3 * 100 * (RESULT_BYTES + 400) + 3 * 390);
    }

    #[test]
    fn a_replay_gives_the_same_state_and_chain_hash_without_answers() {
        let (mut applied, mut replayed) = (tree(50, 10), tree(50, 10));
        let reads = || [KvOp::GetTree("t/".into()), KvOp::GetTree("t/".into())];
        for ops in [
            reads().to_vec(),
            [reads().as_slice(), &[KvOp::Write(KvCommand::Set(set("t/new", 1)))], &reads()]
                .concat(),
            [reads().as_slice(), &[KvOp::Write(KvCommand::DeleteTree("t/1".into()))], &reads()]
                .concat(),
            vec![KvOp::Get("t/2".into()), KvOp::Get("missing".into())],
            vec![
                KvOp::GetOr(MissingKv { key: "missing".into(), ..MissingKv::default() }),
                KvOp::Get("t/2".into()),
            ],
        ] {
            let entry = entry(&applied, txn(ops));
            applied.apply(&entry);
            replayed.replay(&entry);
            assert_eq!(applied.chain(), replayed.chain());
        }
        let list = Query::Kv(crate::kv::KvQuery::List("".into()));
        let rows =
            |store: &Store| format!("{:?}", store.view().answer(&list, &crate::Rights::All).body);
        assert_eq!(rows(&applied), rows(&replayed));
    }
}
