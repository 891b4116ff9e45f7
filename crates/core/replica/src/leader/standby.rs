//! What a leader still admits in standby. Another cluster may be about to get its data, or to
//! replace it, so it must not acknowledge any write of a client.

use tribune_state::acl::AclCommand;
use tribune_state::catalog::CatalogCommand;
use tribune_state::system::SystemCommand;
use tribune_state::{Command, Source, View};

/// True for a restore and what it needs, and for the upkeep of the cluster's own servers.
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
