//! The sessions that a write may end, before it is applied. The leader gives their locks to nobody
//! else meanwhile, because the lock delay starts only when a session ends. Overestimating is safe,
//! so all sessions of an affected node count.

use std::collections::BTreeSet;

use crate::backup::BackupCommand;
use crate::catalog::{CatalogCommand, CheckRow, CheckStatus, NodeRow};
use crate::txn::{TxnOp, Verb};
use crate::{Command, NodeName, SessionId, View};

/// What a write may do to sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Risk {
    /// The sessions of the nodes that the write renames, gives another id, removes something from,
    /// or makes critical.
    pub sessions: Vec<SessionId>,
    /// True if the write has a node id that the catalog does not know. If an earlier write in the
    /// log gives this id to another node, the later write renames that node.
    pub has_unknown_node_id: bool,
}

/// Finds the sessions that a write may end. The end of a restore may end any session.
pub fn at_risk(view: &View, command: &Command) -> Risk {
    let mut search = Search {
        view,
        nodes: BTreeSet::new(),
        has_unknown_node_id: false,
    };
    match command {
        Command::Catalog(command) => search.add_catalog_command(command),
        Command::Txn(txn) => txn.ops.iter().for_each(|op| search.add_operation(op)),
        Command::Backup(BackupCommand::Finish { .. }) => {
            let sessions = view.sessions().iter().map(|row| row.id).collect();
            return Risk {
                sessions,
                has_unknown_node_id: false,
            };
        }
        _ => {}
    }
    Risk {
        sessions: search
            .nodes
            .iter()
            .flat_map(|node| view.sessions().of_node(node))
            .collect(),
        has_unknown_node_id: search.has_unknown_node_id,
    }
}

/// Collects the nodes that a write affects.
struct Search<'a> {
    view: &'a View,
    /// In lower case, because a batch may name the same node in several spellings.
    nodes: BTreeSet<NodeName>,
    has_unknown_node_id: bool,
}

impl Search<'_> {
    fn add_catalog_command(&mut self, command: &CatalogCommand) {
        match command {
            CatalogCommand::Register(register) => {
                self.add_node_row(&register.node);
                if register.checks.iter().any(is_critical) {
                    self.add_node(&register.node.node);
                }
            }
            CatalogCommand::Deregister(deregister) => self.add_node(&deregister.node),
            CatalogCommand::Batch(all) => all.iter().for_each(|one| self.add_catalog_command(one)),
        }
    }

    fn add_operation(&mut self, op: &TxnOp) {
        match op {
            TxnOp::Node(Verb::Set | Verb::Cas, row) => self.add_node_row(row),
            TxnOp::Check(Verb::Set | Verb::Cas, row) if is_critical(row) => {
                self.add_node(&row.node)
            }
            TxnOp::Node(Verb::Delete | Verb::DeleteCas, row) => self.add_node(&row.node),
            TxnOp::Check(Verb::Delete | Verb::DeleteCas, row) => self.add_node(&row.node),
            TxnOp::Service(Verb::Delete | Verb::DeleteCas, node, _) => self.add_node(node),
            _ => {}
        }
    }

    /// A node that gets another id counts too, because the next operation may rename it by that id.
    fn add_node_row(&mut self, row: &NodeRow) {
        if row.id.is_empty() {
            return;
        }
        match self.view.catalog().node_by_id(&row.id) {
            Some(owner) if owner.node == row.node => return,
            Some(owner) => self.add_node(&owner.node),
            None => self.has_unknown_node_id = true,
        }
        self.add_node(&row.node);
    }

    fn add_node(&mut self, name: &NodeName) {
        self.nodes.insert(name.folded());
    }
}

fn is_critical(check: &CheckRow) -> bool {
    check.status == CheckStatus::Critical
}
