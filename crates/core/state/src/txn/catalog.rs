//! The operations of a transaction on nodes, service instances and checks.
//!
//! The verbs (get, set, delete and their check-and-set forms) work alike for all three kinds of
//! row. `Operation::run` implements them once, and each kind supplies how to find, put and remove
//! its row.
//!
//! Source: transcripts txn/basic and txn/more, for all answers and error messages.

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

/// Returns an error message if the operation is malformed, regardless of what the catalog contains.
/// If one operation is malformed, no operation of the transaction runs.
pub(super) fn preflight(op: &TxnOp) -> Option<String> {
    match op {
        TxnOp::Refused(message) => Some(message.clone()),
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
        TxnOp::Node(verb, row) => apply_node(writer, *verb, row)?,
        TxnOp::Service(verb, node, row) => apply_service(writer, *verb, node, row)?,
        TxnOp::Check(verb, row) => apply_check(writer, *verb, row)?,
        TxnOp::Kv(_) | TxnOp::Refused(_) => None,
    };
    if let Some(result) = result {
        results.push(result)?;
    }
    Ok(())
}

fn apply_node(
    writer: &mut Writer<'_>,
    verb: Verb,
    desired: &NodeRow,
) -> Result<Option<TxnResult>, OpError> {
    let operation = Operation {
        verb,
        row_description: format!("node {:?}", desired.node),
        expected_index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = if desired.node.is_empty() {
                catalog.node_by_id(&desired.id)
            } else {
                catalog.node(&desired.node)
            };
            row.map(|row| StoredRow {
                modify_index: row.modify_index,
                result: TxnResult::Node(row.clone()),
            })
        },
    };
    let put = |writer: &mut Writer<'_>| put_node(writer, desired);
    let remove = |writer: &mut Writer<'_>| remove_node(writer, &desired.node);
    operation.run(writer, put, remove)
}

fn apply_service(
    writer: &mut Writer<'_>,
    verb: Verb,
    node: &NodeName,
    desired: &ServiceRow,
) -> Result<Option<TxnResult>, OpError> {
    // If a write or delete gives no instance id, it uses the service name as the id.
    let id = if verb == Verb::Get {
        desired.id.clone()
    } else {
        service_id_of(desired)
    };
    let operation = Operation {
        verb,
        row_description: format!("service {id:?} on node {node:?}"),
        expected_index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = catalog.service(node, &id)?;
            Some(StoredRow {
                modify_index: row.modify_index,
                result: TxnResult::Service(row.clone()),
            })
        },
    };
    let put = |writer: &mut Writer<'_>| put_service(writer, node, desired);
    let remove = |writer: &mut Writer<'_>| remove_service(writer, node, &id);
    operation.run(writer, put, remove)
}

fn apply_check(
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
        row_description: format!("check {id:?} on node {node:?}"),
        expected_index: desired.modify_index,
        find: |catalog: &CatalogTables| {
            let row = catalog.check(node, &id)?;
            Some(StoredRow {
                modify_index: row.modify_index,
                result: TxnResult::Check(row.clone()),
            })
        },
    };
    let put = |writer: &mut Writer<'_>| match put_check(writer, node, desired) {
        // Consul reports no error when the write of a check-and-set on a health check is refused.
        // Source: Consul's behaviour, as recorded in transcripts/random/txn1, random/txn9.
        Err(_) if verb == Verb::Cas => Ok(()),
        result => result,
    };
    let remove = |writer: &mut Writer<'_>| remove_check(writer, node, &id);
    operation.run(writer, put, remove)
}

/// An operation on a node, an instance or a check.
struct Operation<F> {
    verb: Verb,
    /// Describes the row in error messages, for example `check "c" on node "n"`.
    row_description: String,
    /// The modify index that a conditional operation expects.
    expected_index: Index,
    /// Looks up the row that the operation refers to.
    find: F,
}

/// A node, an instance or a check as the catalog has it.
struct StoredRow {
    modify_index: Index,
    /// The row in the form in which the transaction returns it.
    result: TxnResult,
}

impl<F: Fn(&CatalogTables) -> Option<StoredRow>> Operation<F> {
    /// Runs the operation, using `put` to write the row and `remove` to delete it. `cas` with index
    /// zero creates a row that does not exist, whereas `delete-cas` of such a row always fails.
    ///
    /// Source: Consul's behaviour, as recorded in transcripts/txn/more, random/txn1.
    fn run(
        self,
        writer: &mut Writer<'_>,
        put: impl FnOnce(&mut Writer<'_>) -> Result<(), Refusal>,
        remove: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Option<TxnResult>, OpError> {
        let Operation {
            verb,
            row_description,
            expected_index,
            find,
        } = self;
        let found = find(&writer.tables.catalog);
        let found_index = found.as_ref().map(|row| row.modify_index);
        match verb {
            Verb::Get if found.is_none() => {
                return Err(OpError::RowMissing {
                    row: row_description,
                });
            }
            Verb::Get => return Ok(found.map(|row| row.result)),
            Verb::Cas if found_index.unwrap_or_default() != expected_index => {
                return Err(OpError::StaleRowSet {
                    row: row_description,
                });
            }
            Verb::DeleteCas if found_index != Some(expected_index) => {
                return Err(OpError::StaleRowDelete {
                    row: row_description,
                });
            }
            Verb::Set | Verb::Cas => put(writer)?,
            Verb::Delete | Verb::DeleteCas => {
                remove(writer);
                return Ok(None);
            }
        }
        Ok(find(&writer.tables.catalog).map(|row| row.result))
    }
}
