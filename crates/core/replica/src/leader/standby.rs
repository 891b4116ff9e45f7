//! Decides which commands a leader admits while its cluster is in standby. The cluster's data may
//! be about to move to another cluster, or to be replaced by another cluster's data, so the leader
//! must not acknowledge any ordinary write of a client.

use tribune_state::acl::AclCommand;
use tribune_state::catalog::CatalogCommand;
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::{Command, Source, View};

/// True if a command is allowed even while the cluster refuses ordinary writes (standby). Such a
/// command is part of a restore, prepares one, or maintains the cluster's own servers.
pub(crate) fn admits(view: &View, command: &Command, source: Source) -> bool {
    match command {
        Command::System(SystemCommand::Autopilot(_) | SystemCommand::FeatureGates(_)) => false,
        Command::System(_) | Command::Backup(_) => true,
        Command::Acl(command) => matches!(
            command,
            AclCommand::Bootstrap { .. }
                | AclCommand::AllowBootstrap(_)
                | AclCommand::RemoveExpired
        ),
        Command::Catalog(CatalogCommand::Register(register)) => {
            source == Source::Server && view.servers().any(|row| row.name == register.node.node)
        }
        _ => false,
    }
}
