//! Decides when the agent counts as started: for the service manager, and in the log.
//!
//! A client agent can do its work once it uses a server. A server needs a leader, but it may be the
//! first one of its cluster, and others may only be started after it.
//! Source: Consul 2.1 documentation, "Agents overview": under systemd an agent is ready once it
//! has joined one of `retry_join`.

use std::future::pending;
use std::time::Duration;

use tribune_agent_core::Request;
use tribune_base::manual::Page;
use tribune_client_agent::ClientAgent;
use tribune_cluster::ClusterError;
use tribune_config::RuntimeConfig;
use tribune_local_services::Local;
use tribune_membership::{LanPool, own_cluster};
use tribune_server::Server;

use crate::sd_notify;

/// How long a restarted client agent without `retry_join` tries to rejoin its cluster before it
/// reports that it is ready anyway. The wait is short, because the agents that it knew may be gone.
/// A script may also be waiting for readiness in order to run `tribune join`.
const REJOIN_TIME_MAX: Duration = Duration::from_secs(5);

/// The server or client agent that must become ready before startup is complete.
pub enum StartingAgent {
    Server(Server),
    Client(ClientAgent),
}

impl StartingAgent {
    /// Waits until the agent can be reported as started. A server waits briefly for a leader. A
    /// client agent that joins other agents waits for a server.
    ///
    /// This also writes the configured services to the catalog, which is possible only if there is
    /// a leader.
    pub async fn complete(&self, config: &RuntimeConfig, pool: &LanPool, local: &Local) {
        let has_retry_join = !config.join.agents.is_empty();
        match self {
            StartingAgent::Server(server) => {
                let has_leader = await_leader_briefly(server).await;
                if has_leader {
                    sync_services(local).await;
                }
                log_running(pool);
                if has_retry_join && !has_leader {
                    sd_notify::waits_for("waiting for an agent in retry_join, or for a leader");
                    tokio::select! {
                        () = pool.answered() => {}
                        () = await_leader_forever(server) => {}
                    }
                }
            }
            StartingAgent::Client(agent) => {
                log_running(pool);
                if has_retry_join {
                    sd_notify::waits_for("waiting for a server");
                    agent.server_found().await;
                } else if own_cluster::joins_others(config) {
                    // Without `retry_join`, the agent joins only the agents that it knew before its
                    // restart. It cannot answer most requests without a server, so wait briefly for
                    // one before reporting readiness.
                    let _ = tokio::time::timeout(REJOIN_TIME_MAX, agent.server_found()).await;
                }
                sync_services(local).await;
            }
        }
    }

    /// If this agent is a server and its cluster has no leader yet, waits for a leader and then
    /// writes this agent's services to the catalog. Call this after startup, which cannot write
    /// them without a leader.
    pub async fn follow_up(&self, local: &Local) {
        let StartingAgent::Server(server) = self else {
            return;
        };
        let lacks_leader = server.await_writable().await.is_err();
        if lacks_leader {
            await_leader_forever(server).await;
            sync_services(local).await;
        }
    }
}

/// Logs the line that container test libraries of many languages wait for. They expect the prefix
/// `agent:`, which comes from the log target.
///
/// That line reads like success. So if the agent has failed to join its cluster, a warning follows.
fn log_running(pool: &LanPool) {
    tracing::info!(target: "tribune_agent", "Consul agent running!");
    if let Some(reason) = pool.why_alone() {
        tracing::warn!(
            reason,
            see = %Page::CLUSTER,
            "not in a cluster yet; check retry_join, and that the other agents are running"
        );
    }
}

/// Waits a limited time for a leader, and returns whether there is one.
async fn await_leader_briefly(server: &Server) -> bool {
    let result = server.await_writable().await;
    if let Err(error) = &result {
        tracing::warn!(
            %error,
            "no leader yet: writes and default reads fail until most servers are connected"
        );
    }
    result.is_ok()
}

/// Waits for a leader without a time limit. Never returns if the server is stopping.
async fn await_leader_forever(server: &Server) {
    while let Err(error) = server.await_writable().await {
        if error == ClusterError::Stopping {
            pending::<()>().await;
        }
    }
}

/// Writes the agent's services to the catalog. A failure is only logged.
async fn sync_services(local: &Local) {
    if let Err(error) = local.request(Request::SyncNow).await {
        tracing::warn!(
            %error,
            "the catalog is missing some configured services: the agent will retry"
        );
    }
}
