//! Says in the gossip pool to which cluster this agent belongs, and remembers it on disk. The core
//! decides which one it is, and when a server joins another one. Servers also say whether their
//! disks are good.

use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use tokio::sync::watch;
use tribune_base::Failure;
use tribune_base::task::spawn_blocking;
use tribune_config::RuntimeConfig;
use tribune_gossip_driver::own_cluster::RememberedCluster;
use tribune_gossip_driver::{known_agents, own_cluster};
use tribune_os::process::program;
use tribune_replica::clusters::{ClusterId, ClusterTag};
use tribune_replica::disk_health::DiskHealth;
use tribune_server::Identity;

use crate::LanPool;

/// The cluster of this server ends for another one, which the server joins when it starts again.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Successor {
    /// The other cluster.
    pub cluster: ClusterId,
    /// Says why.
    pub text: String,
}

/// Starts this program again, without the log of the former cluster. The process keeps its id, so
/// that a service manager does not see an end. Returns only if that fails.
pub fn start_again(data_dir: &Path, successor: &Successor) -> Failure {
    if let Err(error) = tribune_server::leave_log(data_dir, successor.cluster) {
        return format!("{successor}. The log cannot be moved aside: {error}").into();
    }
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let error = match program::running_version() {
        Ok(path) => Command::new(path).arg0(name).args(args).exec(),
        Err(error) => error,
    };
    format!("{successor}. The agent cannot restart itself: {error}").into()
}

/// The cluster of this agent before the others have answered, if it has one.
pub fn remembered(config: &RuntimeConfig) -> Option<RememberedCluster> {
    let known = data_dir(config).map(own_cluster::read).transpose();
    let known = known.inspect_err(|error| {
        tracing::warn!(
            %error,
            "cannot read the file cluster-id, which names the cluster of this agent: until one of \
             its servers answers, the agent may use a server from another cluster. Check the file"
        );
    });
    known.ok().flatten().flatten()
}

/// What this agent says of its cluster when it starts.
pub fn first_tag(config: &RuntimeConfig, identity: &Identity) -> ClusterTag {
    // It has no data, also if it remembers where that was.
    if config.role.server && identity.boot_count < 2 {
        return ClusterTag::Empty;
    }
    remembered(config).map_or(ClusterTag::Unknown, |known| ClusterTag::Of(known.id))
}

/// True if the agent may meet others: agents in its configuration, or known from before a restart.
/// A server with `-dev` keeps to itself.
pub fn joins_others(config: &RuntimeConfig) -> bool {
    let own_ips = [config.network.advertise, config.network.server.ip()];
    let is_other = |agent: &String| {
        let host = agent
            .rsplit_once(':')
            .map_or(agent.as_str(), |(host, _)| host);
        let ip = agent
            .parse::<IpAddr>()
            .or_else(|_| host.trim_matches(['[', ']']).parse());
        // Look-ups of names take long. One may have other addresses.
        ip.map_or(true, |ip| !own_ips.contains(&ip))
    };
    let known = || data_dir(config).and_then(|dir| known_agents::read(dir, known_agents::LAN).ok());
    let has_gossip = config.network.serf_lan.is_some() && !config.dev;
    has_gossip
        && (config.join.agents.iter().any(is_other) || known().is_some_and(|all| !all.is_empty()))
}

/// Tells the others the cluster of this agent and writes it to the disk, after each change.
/// `read` returns the tag, and the other fields of [`RememberedCluster`].
pub async fn publish<T>(
    pool: Arc<LanPool>,
    config: RuntimeConfig,
    mut cluster: watch::Receiver<T>,
    mut disk: watch::Receiver<DiskHealth>,
    read: impl Fn(&T) -> (ClusterTag, Option<ClusterId>, usize),
) {
    let mut written = None;
    loop {
        let (tag, earlier, size) = read(&cluster.borrow_and_update());
        let health = *disk.borrow_and_update();
        if pool.describe(tag, health).await.is_err() {
            return;
        }
        let known = tag.cluster().filter(|known| !known.is_temporary);
        let known = known.map(|id| RememberedCluster { id, earlier, size });
        if let (Some(known), Some(dir)) = (known, data_dir(&config).map(Path::to_owned))
            && written.replace(known) != Some(known)
        {
            let written = spawn_blocking(move || own_cluster::write(&dir, &known));
            if let Ok(Err(error)) = written.await {
                tracing::warn!(
                    %error,
                    "cannot write the file cluster-id, which names the cluster of this agent: \
                     after a restart, the agent may use a server of another cluster. Check the \
                     data directory"
                );
            }
        }
        let changed = tokio::select! {
            changed = cluster.changed() => changed,
            // A client agent has no such disk.
            Ok(()) = disk.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

fn data_dir(config: &RuntimeConfig) -> Option<&Path> {
    config.role.data_dir.as_deref().filter(|_| !config.dev)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_joins_those_that_an_operator_has_connected_before_its_restart() {
        let path = std::env::temp_dir().join(format!("tribune-joined-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        let mut config = Arc::unwrap_or_clone(tribune_fixtures::config(""));
        config.role.data_dir = Some(path.clone());
        assert!(!joins_others(&config));
        known_agents::write(&path, known_agents::LAN, &["127.0.7.1:8301"]).unwrap();
        assert!(joins_others(&config));
        std::fs::remove_dir_all(path).unwrap();
    }
}
