//! The operations of transactions on nodes, services and checks.

mod results;

use tribune_state::catalog::{CheckRow, NodeRow, ServiceRow};
use tribune_state::txn::{TxnCommand, TxnOp, TxnResult, Verb};
use tribune_state::{Command, Entry, Index, LogIndex, OtherFields, Outcome, Stamp, Store};

/// Applies operations at the next position; what they came to in short.
fn run(store: &mut Store, ops: Vec<TxnOp>) -> String {
    let at = LogIndex(store.at().0 + 1);
    let command = Command::Txn(TxnCommand { ops });
    let applied = store.apply(&Entry {
        at,
        stamp: Stamp::default(),
        command,
    });
    let Outcome::Txn(outcome) = applied.outcome else {
        panic!("not a transaction")
    };
    let results = outcome.results.iter().map(|result| match result {
        TxnResult::Node(row) => format!("node {} {}", row.node, row.modify_index.0),
        TxnResult::Service(row) => format!("service {} {}", row.id, row.modify_index.0),
        TxnResult::Check(row) => format!("check {} {}", row.id, row.status.as_str()),
        other => format!("{other:?}"),
    });
    let errors = outcome.errors.iter().map(|(n, why)| format!("{n}: {why}"));
    results.chain(errors).collect::<Vec<_>>().join("; ")
}

fn node(name: &str, index: u64) -> Box<NodeRow> {
    Box::new(NodeRow {
        id: String::new(),
        node: name.into(),
        address: index.to_string(),
        datacenter: String::new(),
        tagged_addresses: None,
        meta: None,
        locality: None,
        create_index: Index(0),
        modify_index: Index(index),
    })
}

fn service(id: &str, name: &str, index: u64) -> Box<ServiceRow> {
    Box::new(ServiceRow {
        id: id.into(),
        service: name.into(),
        modify_index: Index(index),
        port: i64::try_from(index).unwrap_or_default(),
        ..ServiceRow::default()
    })
}

fn check(node: &str, id: &str, service: &str, index: u64) -> Box<CheckRow> {
    Box::new(CheckRow {
        node: node.into(),
        id: id.into(),
        name: id.into(),
        status: "".into(),
        notes: index.to_string().into(),
        output: String::new(),
        service_id: service.into(),
        service_name: "".into(),
        service_tags: None,
        changes: Default::default(),
        kind: "".into(),
        interval: "".into(),
        timeout: "".into(),
        other: OtherFields::default(),
        create_index: Index(0),
        modify_index: Index(index),
    })
}

/// Source: transcript txn/more, exchanges on nodes, services and checks.
#[test]
fn every_verb_answers_as_recorded() {
    use TxnOp::{Check, Node, Service};
    use Verb::{Cas, Delete, DeleteCas, Get, Set};
    let mut store = Store::default();
    let script = [
        (vec![Node(Set, node("t1", 0))], "node t1 1"),
        (vec![Node(Cas, node("t1", 1))], "node t1 2"),
        (
            vec![Node(Cas, node("t1", 1))],
            "0: failed to set node \"t1\", index is stale",
        ),
        (
            vec![Node(Get, node("none", 0))],
            "0: node \"none\" doesn't exist",
        ),
        (vec![Node(Set, node("", 0))], "0: Must provide node"),
        (vec![Node(Delete, node("none", 0))], ""),
        (
            vec![Node(DeleteCas, node("t1", 1))],
            "0: failed to delete node \"t1\", index is stale",
        ),
        (
            vec![Service(Set, "t1".into(), service("s1", "tx", 0))],
            "service s1 8",
        ),
        (
            vec![Service(Get, "t1".into(), service("s1", "", 0))],
            "service s1 8",
        ),
        (
            vec![Service(Cas, "t1".into(), service("s1", "tx", 8))],
            "service s1 10",
        ),
        (
            vec![Service(Cas, "t1".into(), service("s1", "tx", 1))],
            "0: failed to set service \"s1\" on node \"t1\", index is stale",
        ),
        (
            vec![Service(Get, "t1".into(), service("none", "", 0))],
            "0: service \"none\" on node \"t1\" doesn't exist",
        ),
        (
            vec![Service(Set, "none".into(), service("", "tx", 0))],
            "0: Missing node registration",
        ),
        (
            vec![Service(Delete, "t1".into(), service("s1", "", 0))],
            "0: Must provide service name (Service.Service) when service ID is provided",
        ),
        (
            vec![Check(Set, check("t1", "c", "s1", 0))],
            "check c critical",
        ),
        (
            vec![Check(Cas, check("t1", "c", "s1", 1))],
            "0: failed to set check \"c\" on node \"t1\", index is stale",
        ),
        (
            vec![Check(Get, check("t1", "none", "", 0))],
            "0: check \"none\" on node \"t1\" doesn't exist",
        ),
        (
            vec![Check(Set, check("none", "c", "", 0))],
            "0: Missing node registration",
        ),
        (
            vec![Check(Set, check("t1", "c2", "no", 0))],
            "0: Missing service registration",
        ),
        (
            vec![Check(DeleteCas, check("t1", "c", "", 1))],
            "0: failed to delete check \"c\" on node \"t1\", index is stale",
        ),
        (
            vec![
                Check(DeleteCas, check("t1", "c", "", 15)),
                Node(Delete, node("t1", 0)),
            ],
            "",
        ),
        (
            vec![Node(Get, node("t1", 0))],
            "0: node \"t1\" doesn't exist",
        ),
    ];
    for (n, (ops, expected)) in script.into_iter().enumerate() {
        assert_eq!(run(&mut store, ops), expected, "step {}", n + 1);
    }
}

/// Source: recordings random/txn1 to txn9.
#[test]
fn absent_rows_answer_as_recorded() {
    use TxnOp::{Check, Node, Service};
    use Verb::{Cas, DeleteCas, Get, Set};
    let mut store = Store::default();
    let script = [
        (vec![Check(Cas, check("n9", "c", "", 0))], ""),
        (
            vec![Check(DeleteCas, check("n9", "c", "", 0))],
            "0: failed to delete check \"c\" on node \"n9\", index is stale",
        ),
        (
            vec![Node(DeleteCas, node("n1", 0))],
            "0: failed to delete node \"n1\", index is stale",
        ),
        (vec![Node(Cas, node("n1", 0))], "node n1 4"),
        (
            vec![Service(DeleteCas, "n1".into(), service("w1", "w", 0))],
            "0: failed to delete service \"w1\" on node \"n1\", index is stale",
        ),
        (
            vec![Service(Set, "n1".into(), service("", "w", 0))],
            "service w 6",
        ),
        (
            vec![Service(Get, "n1".into(), service("", "w", 0))],
            "0: service \"\" on node \"n1\" doesn't exist",
        ),
        (
            vec![Check(Get, check("n1", "", "", 0))],
            "0: failed check lookup: index error: object is missing a value for this index",
        ),
    ];
    for (n, (ops, expected)) in script.into_iter().enumerate() {
        assert_eq!(run(&mut store, ops), expected, "step {}", n + 1);
    }
}

#[test]
fn an_invalid_operation_prevents_all_others() {
    let mut store = Store::default();
    let bogus = TxnOp::Refused("unknown KV operation: bogus".to_owned());
    let ops = vec![TxnOp::Node(Verb::Get, node("none", 0)), bogus];
    assert_eq!(run(&mut store, ops), "1: unknown KV operation: bogus");
}
