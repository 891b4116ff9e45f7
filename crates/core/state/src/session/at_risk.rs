//! The sessions that a write may end, before it is applied. The leader gives their locks to nobody
//! else meanwhile, because the lock delay begins only with the end. One session too many does no
//! harm, so all sessions of a node count.

use std::collections::BTreeSet;

use crate::backup::BackupCommand;
use crate::catalog::{CatalogCommand, CheckRow, CheckStatus, NodeRow};
use crate::txn::{TxnOp, Verb};
use crate::{Command, NodeName, SessionId, View};

/// The sessions of the nodes that a write renames, removes something from, or makes critical.
pub fn at_risk(view: &View, command: &Command) -> Vec<SessionId> {
    let nodes = match command {
        Command::Catalog(command) => of_catalog(view, command),
        Command::Txn(txn) => txn.ops.iter().filter_map(|op| of_txn(view, op)).collect(),
        Command::Backup(BackupCommand::Finish { .. }) => {
            return view.sessions().iter().map(|row| row.id).collect();
        }
        _ => Vec::new(),
    };
    // A batch may name the same node in many of its commands, in upper or lower case.
    let nodes: BTreeSet<NodeName> = nodes.into_iter().map(NodeName::folded).collect();
    nodes.iter().flat_map(|node| view.sessions().of_node(node)).collect()
}

fn of_catalog<'a>(view: &'a View, command: &'a CatalogCommand) -> Vec<&'a NodeName> {
    match command {
        CatalogCommand::Register(register) => {
            let failing = register.checks.iter().any(is_critical).then_some(&register.node.node);
            failing.into_iter().chain(former_name(view, &register.node)).collect()
        }
        CatalogCommand::Deregister(deregister) => vec![&deregister.node],
        CatalogCommand::Batch(all) => all.iter().flat_map(|one| of_catalog(view, one)).collect(),
    }
}

fn of_txn<'a>(view: &'a View, op: &'a TxnOp) -> Option<&'a NodeName> {
    match op {
        TxnOp::Node(Verb::Set | Verb::Cas, row) => former_name(view, row),
        TxnOp::Check(Verb::Set | Verb::Cas, row) => is_critical(row).then_some(&row.node),
        TxnOp::Node(Verb::Delete | Verb::DeleteCas, row) => Some(&row.node),
        TxnOp::Check(Verb::Delete | Verb::DeleteCas, row) => Some(&row.node),
        TxnOp::Service(Verb::Delete | Verb::DeleteCas, node, _) => Some(node),
        _ => None,
    }
}

fn is_critical(check: &CheckRow) -> bool {
    check.status == CheckStatus::Critical
}

fn former_name<'a>(view: &'a View, row: &NodeRow) -> Option<&'a NodeName> {
    view.catalog().node_by_id(&row.id).map(|known| &known.node).filter(|name| **name != row.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Deregister, Register};
    use crate::session::{SessionCommand, SessionCreate};
    use crate::{Entry, LogIndex, Stamp, Store};

    fn write(store: &mut Store, command: Command) {
        let entry = Entry { at: LogIndex(store.at().0 + 1), stamp: Stamp::default(), command };
        let _ = store.apply(&entry);
    }

    fn session_id(number: u128) -> SessionId {
        SessionId(uuid::Uuid::from_u128(number))
    }

    fn register(name: &str) -> CatalogCommand {
        let node = NodeRow { node: name.into(), ..NodeRow::default() };
        let register =
            Register { node, skip_node_update: false, service: None, checks: Vec::new() };
        CatalogCommand::Register(Box::new(register))
    }

    fn deregister(name: &str) -> CatalogCommand {
        CatalogCommand::Deregister(Deregister { node: name.into(), ..Deregister::default() })
    }

    #[test]
    fn a_batch_puts_each_session_of_the_nodes_that_it_removes_at_risk_once() {
        let mut store = Store::default();
        for (number, node) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
            write(&mut store, Command::Catalog(register(node)));
            let id = session_id(number);
            let session = SessionCreate { id, node: node.into(), ..SessionCreate::default() };
            write(&mut store, Command::Session(SessionCommand::Create(session)));
        }
        let batch =
            vec![deregister("a"), register("b"), deregister("c"), deregister("a"), deregister("A")];
        let ids = at_risk(&store.view(), &Command::Catalog(CatalogCommand::Batch(batch)));
        assert_eq!(ids, [1, 2, 4].map(session_id));
    }
}
