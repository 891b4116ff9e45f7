//! The operations of a transaction on nodes, service instances and checks.
//!
//! Source: transcripts txn/basic, txn/more for all answers and texts.

use tribune_api::messages::{MUST_PROVIDE_NODE, MUST_PROVIDE_SERVICE_NAME};

use super::error::OpError;
use super::results::Results;
use super::{TxnOp, TxnResult, Verb};
use crate::catalog::{
    CatalogTables, CheckRow, NodeRow, ServiceRow, check_id_of, put_check, put_node, put_service,
    remove_check, remove_node, remove_service, service_id_of,
};
use crate::ids::{Index, NodeName};
use crate::outcome::Refusal;
use crate::store::Writer;

/// The mistake of an operation that is invalid in any state: then no operation is tried.
pub(super) fn preflight(op: &TxnOp) -> Option<String> {
    match op {
        TxnOp::Refused(why) => Some(why.clone()),
        TxnOp::Node(Verb::Get, _) | TxnOp::Service(Verb::Get, ..) => None,
        TxnOp::Node(_, row) if row.node.is_empty() => Some(MUST_PROVIDE_NODE.to_owned()),
        TxnOp::Service(_, _, row) if row.service.is_empty() => {
            Some(MUST_PROVIDE_SERVICE_NAME.to_owned())
        }
        _ => None,
    }
}

/// Runs one operation and adds the row that it read or wrote to the results.
pub(super) fn apply(
    writer: &mut Writer<'_>,
    op: &TxnOp,
    results: &mut Results,
) -> Result<(), OpError> {
    let result = match op {
        TxnOp::Node(verb, row) => node(writer, *verb, row)?,
        TxnOp::Service(verb, node, row) => service(writer, *verb, node, row)?,
        TxnOp::Check(verb, row) => check(writer, *verb, row)?,
        TxnOp::Kv(_) | TxnOp::Refused(_) => None,
    };
    result.map_or(Ok(()), |result| results.push(result))
}

fn node(
    writer: &mut Writer<'_>,
    verb: Verb,
    desired: &NodeRow,
) -> Result<Option<TxnResult>, OpError> {
    let operation = Operation {
        verb,
        name: format!("node {:?}", desired.node),
        index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = match desired.node.is_empty() {
                true => catalog.node_by_id(&desired.id),
                false => catalog.node(&desired.node),
            };
            row.map(|row| (row.modify_index, TxnResult::Node(row.clone())))
        },
    };
    let put = |writer: &mut Writer<'_>| put_node(writer, desired);
    operation.run(writer, put, |writer| remove_node(writer, &desired.node))
}

fn service(
    writer: &mut Writer<'_>,
    verb: Verb,
    node: &NodeName,
    desired: &ServiceRow,
) -> Result<Option<TxnResult>, OpError> {
    // Only writes use the name of an instance without an id.
    let id = if verb == Verb::Get { desired.id.clone() } else { service_id_of(desired) };
    let operation = Operation {
        verb,
        name: format!("service {id:?} on node {node:?}"),
        index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = catalog.service(node, &id)?;
            Some((row.modify_index, TxnResult::Service(row.clone())))
        },
    };
    let put = |writer: &mut Writer<'_>| put_service(writer, node, desired);
    operation.run(writer, put, |writer| remove_service(writer, node, &id))
}

fn check(
    writer: &mut Writer<'_>,
    verb: Verb,
    desired: &CheckRow,
) -> Result<Option<TxnResult>, OpError> {
    let node = &desired.node;
    if verb == Verb::Get && desired.id.is_empty() {
        return Err(OpError::NoCheckId);
    }
    let id = check_id_of(desired);
    let operation = Operation {
        verb,
        name: format!("check {id:?} on node {node:?}"),
        index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = catalog.check(node, &id)?;
            Some((row.modify_index, TxnResult::Check(row.clone())))
        },
    };
    let put = |writer: &mut Writer<'_>| match put_check(writer, node, desired) {
        // Consul ignores a refusal here.
        // Source: recordings random/txn1, random/txn9.
        Err(_) if verb == Verb::Cas => Ok(()),
        done => done,
    };
    operation.run(writer, put, |writer| remove_check(writer, node, &id))
}

/// An operation on a node, an instance or a check.
struct Operation<F> {
    verb: Verb,
    /// The row as errors name it.
    name: String,
    /// The modify index that a conditional operation expects.
    index: Index,
    find: F,
}

impl<F: Fn(&CatalogTables) -> Option<(Index, TxnResult)>> Operation<F> {
    /// Runs the operation; `put` and `remove` change its row. With index zero, `cas` writes an
    /// absent row; `delete-cas` of an absent row always fails.
    ///
    /// Source: recordings txn/more, random/txn1.
    fn run(
        self,
        writer: &mut Writer<'_>,
        put: impl FnOnce(&mut Writer<'_>) -> Result<(), Refusal>,
        remove: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Option<TxnResult>, OpError> {
        let Operation { verb, name, index, find } = self;
        let found = find(&writer.tables.catalog);
        let found_index = found.as_ref().map(|(index, _)| *index);
        match verb {
            Verb::Get if found.is_none() => return Err(OpError::RowMissing { row: name }),
            Verb::Get => return Ok(found.map(|(_, row)| row)),
            Verb::Cas if found_index.unwrap_or_default() != index => {
                return Err(OpError::StaleRowSet { row: name });
            }
            Verb::DeleteCas if found_index != Some(index) => {
                return Err(OpError::StaleRowDelete { row: name });
            }
            Verb::Set | Verb::Cas => put(writer)?,
            Verb::Delete | Verb::DeleteCas => {
                remove(writer);
                return Ok(None);
            }
        }
        Ok(find(&writer.tables.catalog).map(|(_, row)| row))
    }
}

#[cfg(test)]
mod tests {
    use super::super::TxnCommand;
    use super::*;
    use crate::{Command, Entry, LogIndex, Outcome, Stamp, Store};

    /// Applies operations at the next position; what they came to in short.
    fn run(store: &mut Store, ops: Vec<TxnOp>) -> String {
        let at = LogIndex(store.at().0 + 1);
        let command = Command::Txn(TxnCommand { ops });
        let applied = store.apply(&Entry { at, stamp: Stamp::default(), command });
        let Outcome::Txn(outcome) = applied.outcome else { panic!("not a transaction") };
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
            other: crate::shared_strings::OtherFields::default(),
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
            (vec![Node(Cas, node("t1", 1))], "0: failed to set node \"t1\", index is stale"),
            (vec![Node(Get, node("none", 0))], "0: node \"none\" doesn't exist"),
            (vec![Node(Set, node("", 0))], "0: Must provide node"),
            (vec![Node(Delete, node("none", 0))], ""),
            (
                vec![Node(DeleteCas, node("t1", 1))],
                "0: failed to delete node \"t1\", index is stale",
            ),
            (vec![Service(Set, "t1".into(), service("s1", "tx", 0))], "service s1 8"),
            (vec![Service(Get, "t1".into(), service("s1", "", 0))], "service s1 8"),
            (vec![Service(Cas, "t1".into(), service("s1", "tx", 8))], "service s1 10"),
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
            (vec![Check(Set, check("t1", "c", "s1", 0))], "check c critical"),
            (
                vec![Check(Cas, check("t1", "c", "s1", 1))],
                "0: failed to set check \"c\" on node \"t1\", index is stale",
            ),
            (
                vec![Check(Get, check("t1", "none", "", 0))],
                "0: check \"none\" on node \"t1\" doesn't exist",
            ),
            (vec![Check(Set, check("none", "c", "", 0))], "0: Missing node registration"),
            (vec![Check(Set, check("t1", "c2", "no", 0))], "0: Missing service registration"),
            (
                vec![Check(DeleteCas, check("t1", "c", "", 1))],
                "0: failed to delete check \"c\" on node \"t1\", index is stale",
            ),
            (vec![Check(DeleteCas, check("t1", "c", "", 15)), Node(Delete, node("t1", 0))], ""),
            (vec![Node(Get, node("t1", 0))], "0: node \"t1\" doesn't exist"),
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
            (vec![Service(Set, "n1".into(), service("", "w", 0))], "service w 6"),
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
}
