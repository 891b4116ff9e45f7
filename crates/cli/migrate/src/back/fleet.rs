//! Checks that the fleet can use Consul's servers again, and tells the operator what it will lose.

use tribune_api::operator::mode::ModeReport;
use tribune_archive::ConsulVersion;
use tribune_cli_base::{Console, Failure};
use tribune_sorted::SortedSet;

use crate::target::Tribune;
use crate::{consul, listed};

/// Fails if any client agent runs Tribune, because such an agent cannot use Consul's servers.
pub(super) async fn refuse_tribune_clients(
    tribune: &Tribune,
    report: &ModeReport,
) -> Result<(), Failure> {
    let mut clients: SortedSet<_> = report.tribune_agents.iter().collect();
    clients.retain(|name| report.servers.iter().all(|server| server.name != **name));
    if !clients.is_empty() {
        // `clients` holds the Tribune agents that are not known as current servers. A failed server
        // that was removed from the cluster may be among them. Only client agents block the
        // migration, so leave out every member whose gossip role is that of a server.
        for member in consul::members(&tribune.client).await? {
            if member.is_server() {
                clients.remove(&member.name);
            }
        }
    }
    if clients.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "These client agents run Tribune, and cannot use Consul's servers: {}. Start Consul on \
         them again first, or remove those that are gone with `tribune force-leave`",
        listed(clients)
    )))
}

/// Returns the oldest Consul version that any of `members` runs. If none runs Consul, returns
/// `ConsulVersion::NEWEST`, which supports every feature.
pub(super) fn oldest_consul_version(
    members: &[consul::Member],
    report: &ModeReport,
) -> ConsulVersion {
    members
        .iter()
        .filter(|member| !report.tribune_agents.contains(&member.name))
        .filter_map(|member| member.version().parse::<ConsulVersion>().ok())
        .min()
        .unwrap_or(ConsulVersion::NEWEST)
}

pub(super) fn show_losses(console: &mut Console, losses: &[String]) {
    if !losses.is_empty() {
        console.line("Consul cannot store all of Tribune's data, or treats it differently:");
    }
    for loss in losses {
        console.line(&format!("  - {loss}"));
    }
}
