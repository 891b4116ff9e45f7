//! The permissions that each write needs. A write that replaces a row needs them for the old
//! row too, and needs the same permissions alone as in a transaction.
//!
//! Source: Consul 2.1 documentation, "ACL Required" of each route; recording acl/denied.

// A new command does not compile until it has its permissions.
#![deny(clippy::wildcard_enum_match_arm)]

use tribune_api::catalog::rules::KIND_CONNECT_PROXY;
use tribune_api::messages::{NODE_MAINTENANCE_CHECK, SERVICE_MAINTENANCE_CHECK};

use super::Resource::{Acl, Key, Node, Operator, Service, Session};
use super::write::refuse_bootstrap;
use super::{Access, AclCommand, AclKind, Denial, Rights};
use crate::backup::BackupCommand;
use crate::catalog::{
    CatalogCommand, CatalogTables, CheckRow, Deregister, NodeRow, Register, SERF_HEALTH,
    ServiceRow, check_id_of, refuse_strange_checks, service_id_of,
};
use crate::history::HistoryCommand;
use crate::ids::{NodeName, ServiceId};
use crate::kv::KvCommand;
use crate::push::PushCommand;
use crate::session::SessionCommand;
use crate::system::SystemCommand;
use crate::txn::{KvOp, TxnOp, TxnOutcome, Verb};
use crate::{Command, Outcome, Refusal, View, copies, prepared_query};

/// Checks a write before it enters the log. Returns its outcome if it ends here.
///
/// # Errors
/// If a permission is missing.
pub fn admit(view: &View, rights: &Rights, command: &Command) -> Result<Option<Outcome>, Denial> {
    match command {
        Command::Prepared(command) => return prepared_query::admit(view.tables(), rights, command),
        _ if *rights == Rights::All => {}
        Command::Kv(command) => kv(rights, command)?,
        Command::Copies(command) => copies::admit(rights, command)?,
        Command::Session(SessionCommand::Create(row)) => {
            rights.require(Session.write(&row.node))?
        }
        Command::Session(SessionCommand::Destroy(id)) => match view.sessions().get(*id) {
            Some(row) => rights.require(Session.write(&row.node))?,
            None if rights.allows(Session.write("").and_below()) => {}
            // A caller without permissions must not be able to fill the log.
            None => return Ok(Some(Outcome::Flag(true))),
        },
        Command::Catalog(command) => {
            let refusal = CatalogWrite {
                tables: view.catalog(),
                rights,
            }
            .command(command)?;
            return Ok(refusal.map(Outcome::Refused));
        }
        Command::Txn(txn) => {
            return Ok(refused_ops(view.catalog(), rights, &txn.ops).map(Outcome::Txn));
        }
        Command::System(
            SystemCommand::Autopilot(_)
            | SystemCommand::FeatureGates(_)
            | SystemCommand::Mode(_)
            | SystemCommand::Leave { .. },
        ) => rights.require(Operator.write(""))?,
        Command::History(HistoryCommand::Undo { target, .. } | HistoryCommand::Purge(target)) => {
            rights.require(target.need(Access::Write))?
        }
        Command::History(HistoryCommand::Limit(..)) => rights.require(Operator.write(""))?,
        Command::Push(
            PushCommand::Part { prefix, .. }
            | PushCommand::Finish { prefix, .. }
            | PushCommand::FinishIf { prefix, .. }
            | PushCommand::Stop { prefix, .. },
        ) => rights.require(Key.write(prefix).and_below())?,
        Command::System(_)
        | Command::Push(PushCommand::Pass { .. } | PushCommand::Follow(_))
        | Command::History(HistoryCommand::PurgeDeleted { .. })
        | Command::Connect(_)
        | Command::Entries(_)
        | Command::Coordinate(_)
        | Command::Backup(BackupCommand::Schedule(_))
        | Command::Acl(
            AclCommand::AllowBootstrap(_) | AclCommand::BuiltIn(_) | AclCommand::Copy(_),
        ) => {
            return Err(Denial::ServersOnly);
        }
        Command::Acl(AclCommand::Bootstrap { .. }) => return Ok(refuse_bootstrap(view.acl())),
        Command::Acl(AclCommand::Delete(AclKind::Token, id))
            if id.eq_ignore_ascii_case(rights.accessor()) =>
        {
            // Whoever has logged in may log out.
            if view
                .acl()
                .get(AclKind::Token, id)
                .is_none_or(|row| row.method().is_empty())
            {
                rights.require(Acl.write(""))?;
                let why = "Deletion of the request's own token is not permitted".to_owned();
                return Ok(Some(Outcome::Refused(Refusal::Acl(why))));
            }
        }
        Command::Backup(_) | Command::Acl(_) => rights.require(Acl.write(""))?,
    }
    Ok(None)
}

/// A proxy gets the requests for its destination, so it needs the right for that too.
///
/// # Errors
/// If a permission is missing.
pub fn may_write_service(rights: &Rights, row: &ServiceRow) -> Result<(), Denial> {
    rights.require(Service.write(&row.service))?;
    if row.kind == KIND_CONNECT_PROXY {
        rights.require(Service.write(&row.proxy_destination))?;
    }
    Ok(())
}

/// The outcome of a transaction with operations that are not allowed. Those that return rows pass:
/// their results are filtered.
pub(crate) fn refused_ops(
    tables: &CatalogTables,
    rights: &Rights,
    ops: &[TxnOp],
) -> Option<Box<TxnOutcome>> {
    let errors: Vec<_> = op_denials(tables, rights, ops)
        .iter()
        .map(|(at, why)| (*at, why.to_string()))
        .collect();
    (!errors.is_empty()).then(|| {
        Box::new(TxnOutcome {
            errors,
            ..TxnOutcome::default()
        })
    })
}

/// The operations of a transaction that are not allowed, by their number.
pub fn op_denials(tables: &CatalogTables, rights: &Rights, ops: &[TxnOp]) -> Vec<(usize, Denial)> {
    let catalog = CatalogWrite { tables, rights };
    let mut written = Vec::new();
    let mut errors = Vec::new();
    for (number, op) in ops.iter().enumerate() {
        let result = match op {
            TxnOp::Kv(KvOp::Write(command)) => kv(rights, command),
            TxnOp::Kv(KvOp::CheckIndex(key, _) | KvOp::CheckSession(key, _)) => {
                rights.require(Key.read(key))
            }
            TxnOp::Kv(KvOp::CheckNotExists(key)) => rights.require(Key.write(key)),
            TxnOp::Kv(KvOp::Get(_) | KvOp::GetOr(_) | KvOp::GetTree(_))
            | TxnOp::Node(Verb::Get, _)
            | TxnOp::Service(Verb::Get, ..)
            | TxnOp::Check(Verb::Get, _)
            | TxnOp::Refused(_) => Ok(()),
            TxnOp::Node(_, row) => catalog.node(row),
            TxnOp::Service(_, node, row) => {
                written.push((node, service_id_of(row)));
                catalog.service(node, row)
            }
            TxnOp::Check(_, row) => catalog.check(
                &row.node,
                row,
                written.contains(&(&row.node, row.service_id.clone())),
            ),
        };
        errors.extend(result.err().map(|why| (number, why)));
    }
    errors
}

pub(super) fn kv(rights: &Rights, command: &KvCommand) -> Result<(), Denial> {
    let need = Key.write(command.key());
    let is_tree = matches!(command, KvCommand::DeleteTree(_));
    rights.require(if is_tree { need.and_below() } else { need })
}

struct CatalogWrite<'a> {
    tables: &'a CatalogTables,
    rights: &'a Rights,
}

impl CatalogWrite<'_> {
    /// The permissions for a row that does not exist are unknown, so such a write is refused.
    fn command(&self, command: &CatalogCommand) -> Result<Option<Refusal>, Denial> {
        match command {
            CatalogCommand::Register(register) => self.register(register),
            CatalogCommand::Deregister(deregister) => self.deregister(deregister),
            CatalogCommand::Batch(commands) => {
                for command in commands {
                    // An agent may remove what is gone already.
                    if let (Some(why), CatalogCommand::Register(_)) =
                        (self.command(command)?, command)
                    {
                        return Ok(Some(why));
                    }
                }
                Ok(None)
            }
        }
    }

    fn register(&self, register: &Register) -> Result<Option<Refusal>, Denial> {
        let Register {
            node: row,
            service,
            checks,
            skip_node_update,
        } = register;
        let node = &row.node;
        service
            .iter()
            .try_for_each(|service| self.service(node, service))?;
        let stays = |old: &NodeRow| {
            let NodeRow {
                create_index,
                modify_index,
                ..
            } = *old;
            *skip_node_update
                || *old
                    == NodeRow {
                        create_index,
                        modify_index,
                        ..row.clone()
                    }
        };
        let is_node_only = service.is_none() && checks.is_empty();
        if is_node_only || !self.tables.node(node).is_some_and(|old| stays(old)) {
            self.node(row)?;
        }
        if let Err(why) =
            refuse_strange_checks(|id| self.tables.service(node, id).is_some(), register)
        {
            return Ok(Some(why));
        }
        for check in checks {
            let with_service = service
                .as_ref()
                .is_some_and(|row| service_id_of(row) == check.service_id);
            self.check(node, check, with_service)?;
        }
        Ok(None)
    }

    /// The right for a node suffices to remove all that is on it.
    fn deregister(
        &self,
        Deregister {
            node,
            service_id,
            check_id,
        }: &Deregister,
    ) -> Result<Option<Refusal>, Denial> {
        let node = self.tables.node(node).map_or(node, |row| &row.node);
        let service = service_id.as_ref().filter(|id| !id.is_empty());
        let owner = match (service, check_id.as_ref().filter(|id| !id.is_empty())) {
            (Some(id), _) => self
                .tables
                .service(node, id)
                .map(|_| id)
                .ok_or(format!("Unknown service ID '{id}'")),
            (_, Some(id)) => self
                .tables
                .check(node, id)
                .map(|row| &row.service_id)
                .ok_or(format!("Unknown check ID '{id}'")),
            (None, None) => return self.rights.require(Node.write(node)).map(|()| None),
        };
        let of_node = || self.rights.require(Node.write(node));
        match owner {
            Ok(id) => self
                .owner(node, id)
                .or_else(|why| of_node().or(Err(why)))
                .map(|()| None),
            Err(why) => Ok((!self.rights.allows(Node.write(node))).then_some(Refusal::Acl(why))),
        }
    }

    /// A registration replaces the node of its name in any case, and the node of its id.
    fn node(&self, row: &NodeRow) -> Result<(), Denial> {
        self.rights.require(Node.write(&row.node))?;
        let replaced = self
            .tables
            .node(&row.node)
            .into_iter()
            .chain(self.tables.node_by_id(&row.id));
        replaced
            .filter(|old| old.node != row.node)
            .try_for_each(|old| self.rights.require(Node.write(&old.node)))
    }

    fn service(&self, node: &NodeName, row: &ServiceRow) -> Result<(), Denial> {
        may_write_service(self.rights, row)?;
        let old = self
            .tables
            .service(node, &service_id_of(row))
            .filter(|old| old.service != row.service);
        old.map_or(Ok(()), |old| {
            self.rights.require(Service.write(&old.service))
        })
    }

    /// `with_service` is true if the same write has the check's service, and the right for it.
    fn check(&self, node: &NodeName, row: &CheckRow, with_service: bool) -> Result<(), Denial> {
        if !with_service || row.service_id.is_empty() {
            self.owner(node, &row.service_id)?;
        }
        if [SERF_HEALTH, NODE_MAINTENANCE_CHECK].contains(&check_id_of(row).as_str()) {
            self.owner(node, &ServiceId::default())?;
        }
        if let Some(id) = check_id_of(row)
            .as_str()
            .strip_prefix(SERVICE_MAINTENANCE_CHECK)
            && id != row.service_id.as_str()
        {
            self.owner(node, &id.into())?;
        }
        let replaced = self
            .tables
            .check(node, &check_id_of(row))
            .filter(|old| old.service_id != row.service_id);
        replaced.map_or(Ok(()), |old| self.owner(node, &old.service_id))
    }

    /// The right for an instance; without one, for the node.
    fn owner(&self, node: &NodeName, id: &ServiceId) -> Result<(), Denial> {
        self.rights.require(
            match self.tables.service(node, id).filter(|_| !id.is_empty()) {
                Some(row) => Service.write(&row.service),
                None => Node.write(self.tables.node(node).map_or(node, |row| &row.node)),
            },
        )
    }
}
