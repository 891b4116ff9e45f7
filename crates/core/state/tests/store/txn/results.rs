//! The size of the answer of a transaction, and its replay without one.

use tribune_state::codec::encode_ops;
use tribune_state::kv::{KvCommand, KvQuery, KvSet};
use tribune_state::txn::{
    ANSWER_BYTES_MAX, KvOp, MissingKv, RESULT_BYTES, TxnCommand, TxnOp, TxnQuery,
};
use tribune_state::{Body, Command, Entry, LogIndex, Outcome, Permissions, Query, Stamp, Store};

fn entry(store: &Store, command: Command) -> Entry {
    Entry {
        at: LogIndex(store.at().0 + 1),
        stamp: Stamp::default(),
        command,
    }
}

fn set(key: &str, bytes: usize) -> KvSet {
    KvSet {
        key: key.into(),
        value: vec![b'v'; bytes].into(),
        flags: 0,
    }
}

fn txn(ops: Vec<KvOp>) -> Command {
    Command::Txn(TxnCommand {
        ops: ops.into_iter().map(TxnOp::Kv).collect(),
    })
}

/// The bytes that a server reserves for the answer to these reads.
fn answer_bytes(store: &Store, ops: &[TxnOp]) -> usize {
    let query = Query::TxnBytes(TxnQuery {
        ops: encode_ops(ops),
    });
    let Body::Bytes(bytes) = store.view().body(&query, &Permissions::All) else {
        panic!("not a size")
    };
    bytes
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
    assert_eq!(answer_bytes(&store, &reads), ANSWER_BYTES_MAX);
    let applied = store.apply(&entry(&store, txn(ops)));
    let Outcome::Txn(outcome) = applied.outcome else {
        panic!("a transaction")
    };
    assert!(outcome.results.is_empty() && applied.events.is_empty());
    // 16 MiB are 21.3 MiB as JSON: the fourth read of them is too much.
    let [(3, why)] = outcome.errors.as_slice() else {
        panic!("{:?}", outcome.errors)
    };
    assert_eq!(
        why,
        "the answer would be longer than 67108864 bytes: read less at a time"
    );
    assert!(store.view().kv().get(&"written".into()).is_none());
}

#[test]
fn the_reserved_bytes_are_about_those_of_the_answer() {
    let store = tree(100, 300);
    let ops = vec![TxnOp::Kv(KvOp::GetTree("t/".into())); 3];
    assert_eq!(
        answer_bytes(&store, &ops),
        3 * 100 * (RESULT_BYTES + 400) + 3 * 390
    );
}

#[test]
fn a_replay_gives_the_same_state_and_chain_hash_without_answers() {
    let mut applied = tree(50, 10);
    let mut replayed = tree(50, 10);
    let reads = || [KvOp::GetTree("t/".into()), KvOp::GetTree("t/".into())];
    for ops in [
        reads().to_vec(),
        [
            reads().as_slice(),
            &[KvOp::Write(KvCommand::Set(set("t/new", 1)))],
            &reads(),
        ]
        .concat(),
        [
            reads().as_slice(),
            &[KvOp::Write(KvCommand::DeleteTree("t/1".into()))],
            &reads(),
        ]
        .concat(),
        vec![KvOp::Get("t/2".into()), KvOp::Get("missing".into())],
        vec![
            KvOp::GetOr(MissingKv {
                key: "missing".into(),
                ..MissingKv::default()
            }),
            KvOp::Get("t/2".into()),
        ],
    ] {
        let entry = entry(&applied, txn(ops));
        applied.apply(&entry);
        replayed.replay(&entry);
        assert_eq!(applied.chain(), replayed.chain());
    }
    let list = Query::Kv(KvQuery::List("".into()));
    let rows = |store: &Store| format!("{:?}", store.view().answer(&list, &Permissions::All).body);
    assert_eq!(rows(&applied), rows(&replayed));
}
