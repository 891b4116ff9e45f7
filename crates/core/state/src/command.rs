//! The commands that change the state, and the level that each of them needs. A level is a version
//! of the command set. The cluster's level rises only when every server supports the next one.
//!
//! Old logs must replay with the same result, so a released variant never changes. A new rule needs
//! a new variant.

use serde::{Deserialize, Serialize};

use crate::backup::{BackupCommand, RestoreScope};
use crate::catalog::{CatalogCommand, agentless};
use crate::cluster_settings::SystemCommand;
use crate::config_entry::EntryCommand;
use crate::history::HistoryCommand;
use crate::level::{
    LEVEL_ACL, LEVEL_BACKUP, LEVEL_COPIES, LEVEL_DELETIONS, LEVEL_EXPIRY, LEVEL_FIRST, LEVEL_GATES,
    LEVEL_HISTORY, LEVEL_LEASES, LEVEL_MESH, LEVEL_OPERATOR, LEVEL_OUTCOMES, LEVEL_QUERIES,
    LEVEL_ROOTS, LEVEL_SAFETY, LEVEL_STANDBY, LEVEL_WARNING_MUTES, Level, known,
};
use crate::mesh_ca::ConnectCommand;
use crate::outcome::Refusal;
use crate::prepared_query::PreparedCommand;
use crate::push::PushCommand;
use crate::replication::CopyCommand;
use crate::{acl, catalog, coordinate, kv, session, txn};

/// One write. Variants are only appended, never reordered, because the log stores their numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Command {
    /// A key/value write.
    Kv(kv::KvCommand),
    /// Creates or destroys a session.
    Session(session::SessionCommand),
    /// A registration or deregistration in the catalog.
    Catalog(catalog::CatalogCommand),
    /// A transaction, which applies either all of its operations or none.
    Txn(txn::TxnCommand),
    /// Changes the roots or the settings of the certificate authority.
    Connect(ConnectCommand),
    /// Changes the cluster's own settings or servers, or does housekeeping such as removing old
    /// tombstones.
    System(SystemCommand),
    /// Updates the network coordinates of nodes.
    Coordinate(Vec<coordinate::CoordinateRow>),
    /// A step of a restore, or the result of a scheduled backup.
    Backup(BackupCommand),
    /// Creates, changes or deletes ACL data, such as tokens and policies.
    Acl(acl::AclCommand),
    /// Reverts KV keys to earlier values, or purges or limits the stored history of their values.
    History(HistoryCommand),
    /// A command that belongs to a push, which writes many KV keys at one index. This includes the
    /// commands for a staged rollout, in which the pushed keys reach a few nodes first, and the
    /// other nodes in later steps.
    Push(PushCommand),
    /// Stores or deletes a prepared query.
    Prepared(PreparedCommand),
    /// Stores or deletes configuration entries.
    Entries(Box<EntryCommand>),
    /// A step of replication from another datacenter, or a change of the primary datacenter.
    Copies(Box<CopyCommand>),
}

// `Command` is large, so its serialisation code should be compiled only once, in this crate. This
// macro implements `Serialize` and `Deserialize` for it with functions that are never inlined.
crate::codec::compile_once!(Command);

/// Checks that all servers are able to apply a command, before the leader proposes it.
/// `cluster_level` is the newest version of the command set that every server supports.
///
/// # Errors
/// Fails if the command needs a higher level, or raises the level to one that this program cannot
/// apply.
pub fn may_write(cluster_level: Level, command: &Command) -> Result<(), Refusal> {
    let needed_level = level_of(command);
    if needed_level > cluster_level {
        return Err(Refusal::Level {
            have: cluster_level.0,
            need: needed_level.0,
        });
    }
    if let Command::System(SystemCommand::Level(level)) = command {
        known(*level).map_err(Refusal::UnknownLevel)?;
    }
    Ok(())
}

/// Returns the version of the command set that introduced this command. The command may be written
/// only once every server supports that version.
fn level_of(command: &Command) -> Level {
    // The order of the arms matters. A subcommand that was introduced later than its siblings must
    // come before the catch-all arm for them, such as `Command::Acl(_)`.
    //
    // A level can introduce several features, but is named after only one of them.
    match command {
        Command::System(SystemCommand::Autopilot(_) | SystemCommand::Leave { .. }) => {
            LEVEL_OPERATOR
        }
        Command::System(SystemCommand::FeatureGates(_)) => LEVEL_GATES,
        Command::System(SystemCommand::Mode(_)) => LEVEL_STANDBY,
        Command::System(SystemCommand::Mute(_) | SystemCommand::Unmute(_)) => LEVEL_OUTCOMES,
        Command::System(SystemCommand::MuteWarning(_)) => LEVEL_WARNING_MUTES,
        Command::Copies(command) if matches!(**command, CopyCommand::DeleteIntention(_)) => {
            LEVEL_DELETIONS
        }
        Command::Copies(command) if matches!(**command, CopyCommand::BeginEpoch { .. }) => {
            LEVEL_EXPIRY
        }
        Command::Copies(_) | Command::Connect(ConnectCommand::Inherit(..)) => LEVEL_COPIES,
        Command::Acl(acl::AclCommand::Create(row) | acl::AclCommand::Update(row))
            if row.grants().iter().any(acl::Grant::is_for_replication) =>
        {
            LEVEL_COPIES
        }
        Command::Prepared(_) | Command::Acl(acl::AclCommand::Copy(_)) => LEVEL_QUERIES,
        Command::Acl(_)
        | Command::Backup(BackupCommand::Finish {
            scope: RestoreScope::Acl(_),
            ..
        }) => LEVEL_ACL,
        Command::Backup(_) => LEVEL_BACKUP,
        Command::Entries(_) | Command::Connect(ConnectCommand::Change(_)) => LEVEL_MESH,
        Command::History(HistoryCommand::PurgeDeleted { .. })
        | Command::Push(PushCommand::FinishIf { .. }) => LEVEL_SAFETY,
        Command::History(_) | Command::Push(_) => LEVEL_HISTORY,
        Command::Connect(ConnectCommand::ChangeLedger(_)) => LEVEL_EXPIRY,
        Command::Connect(ConnectCommand::Rotate { .. } | ConnectCommand::Retire(_)) => LEVEL_ROOTS,
        Command::Catalog(CatalogCommand::Register(register))
            if agentless::is_node(&register.node.node) =>
        {
            LEVEL_LEASES
        }
        Command::Kv(_)
        | Command::Session(_)
        | Command::Catalog(_)
        | Command::Txn(_)
        | Command::Connect(_)
        | Command::System(_)
        | Command::Coordinate(_) => LEVEL_FIRST,
    }
}
