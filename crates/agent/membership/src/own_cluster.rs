//! Publishes in the gossip pool which cluster this agent belongs to, and remembers that on disk.
//! One pool may contain the agents of several clusters.
//! `tribune_replica::cluster_identity` decides which cluster it is, and when a server moves to
//! another one. Servers also publish the health of their disks.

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
use tribune_replica::cluster_identity::{ClusterId, ClusterTag};
use tribune_replica::disk_health::DiskHealth;
use tribune_server::Identity;

use crate::LanPool;

/// The error with which a server stops when its own cluster is new and empty, and it finds an
/// established cluster in the gossip pool. The server then restarts and joins the established
/// cluster.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Successor {
    /// The established cluster that this server found in the gossip pool. The server restarts
    /// itself in order to join it.
    pub cluster: ClusterId,
    /// The message that explains why the server stopped.
    pub text: String,
}

/// Restarts a server that is giving up its own cluster to join `successor.cluster`. Moves the old
/// Raft log aside, and runs this program again with `exec`. The process keeps its id, so a service
/// manager does not see it exit. Returns only on failure.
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

/// Returns the cluster that this agent belonged to before it started, if its data directory has
/// one.
pub fn remembered(config: &RuntimeConfig) -> Option<RememberedCluster> {
    match own_cluster::read(config.persistent_dir()?) {
        Ok(remembered) => remembered,
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot read the file cluster-id, which names the cluster of this agent: until one \
                 of its servers answers, the agent may use a server from another cluster. Check \
                 the file"
            );
            None
        }
    }
}

/// Returns the initial value of the gossip tag in which this agent announces which cluster it
/// belongs to.
pub fn first_tag(config: &RuntimeConfig, identity: &Identity) -> ClusterTag {
    // A server that starts for the first time has no Raft data, so ignore any cluster id that is
    // left in its data directory.
    let is_first_start = identity.boot_count < 2;
    if config.role.server && is_first_start {
        return ClusterTag::Empty;
    }
    remembered(config).map_or(ClusterTag::Unknown, |cluster| ClusterTag::Of(cluster.id))
}

/// Whether this agent will try to join other agents at startup: either `retry_join` lists some, or
/// it knew some before a restart. Always false in dev mode, or if gossip is disabled.
pub fn joins_others(config: &RuntimeConfig) -> bool {
    if config.network.serf_lan.is_none() || config.dev {
        return false;
    }
    if config
        .join
        .agents
        .iter()
        .any(|agent| may_be_other_agent(agent, config))
    {
        return true;
    }
    let earlier_agents = config
        .persistent_dir()
        .and_then(|dir| known_agents::read(dir, known_agents::LAN).ok());
    earlier_agents.is_some_and(|agents| !agents.is_empty())
}

/// Whether an entry of `retry_join` may lead to an agent on another IP address than this one's.
fn may_be_other_agent(agent: &str, config: &RuntimeConfig) -> bool {
    let host = agent.rsplit_once(':').map_or(agent, |(host, _)| host);
    let ip = agent
        .parse::<IpAddr>()
        .or_else(|_| host.trim_matches(['[', ']']).parse());
    match ip {
        Ok(ip) => ip != config.network.advertise && ip != config.network.server.ip(),
        // The entry is not an IP address. Resolving a host name would take too long here, so assume
        // that it leads to another machine.
        Err(_) => true,
    }
}

/// Announces in gossip tags which cluster this agent belongs to and how healthy its disk is,
/// whenever either changes. Also saves the cluster's id on disk, so that the agent still knows its
/// cluster after a restart.
///
/// `read` converts each value of the channel `cluster` to three things: the tag to announce, the
/// cluster that this agent has moved away from (if any), and the number of servers in the current
/// cluster (0 if unknown).
pub async fn publish<T>(
    pool: Arc<LanPool>,
    config: RuntimeConfig,
    mut cluster: watch::Receiver<T>,
    mut disk: watch::Receiver<DiskHealth>,
    read: impl Fn(&T) -> (ClusterTag, Option<ClusterId>, usize),
) {
    let mut last_saved = None;
    loop {
        let (tag, earlier, size) = read(&cluster.borrow_and_update());
        let health = *disk.borrow_and_update();
        if pool.describe(tag, health).await.is_err() {
            return;
        }
        // A cluster is temporary if its servers keep everything in memory. Its id is not saved.
        let lasting_id = tag.cluster().filter(|id| !id.is_temporary);
        let to_save = lasting_id.map(|id| RememberedCluster { id, earlier, size });
        if let Some(remembered) = to_save
            && let Some(dir) = config.persistent_dir()
            && last_saved != Some(remembered)
        {
            last_saved = Some(remembered);
            let dir = dir.to_owned();
            let write = spawn_blocking(move || own_cluster::write(&dir, &remembered));
            if let Ok(Err(error)) = write.await {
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
            // On a client agent, the channel for disk health is closed, which is not an error.
            Ok(()) = disk.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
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
