//! A client agent: it holds no replicated data, and sends each request to a server.
//!
//! This connects its parts: the link to the servers, the store of copies, the keepers, and the
//! reader, which gets each answer from one of those three.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod cache_file;
mod cluster;
mod dns_memory;
pub mod federation;
mod keepers;
mod link;
pub mod promotion;
mod reads;
mod servers;
mod store;
#[cfg(test)]
mod tests;
mod view_stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
pub use tribune_agent_core::copies::{DownPolicy, RightsCache};
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::feed::Feeds;
use tribune_cluster::{Cluster as _, ClusterError, Write};
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};
use tribune_pki::built_in::CertificateRequest;
use tribune_replica::clusters::OwnCluster;
use tribune_rpc::PortAccess;
use tribune_rpc::agent_message::{AgentWork, Greeting};
use tribune_state::{Command, Origin, Outcome};

pub use self::federation::Federation;
use self::keepers::Keeper;
pub use self::keepers::KeeperConfig;
pub(crate) use self::link::Remote;
pub use self::link::{CLUSTER_NOT_READY, NoCertificate};
use self::link::{Dialer, ServerLink};
use self::reads::Reader;
pub use self::servers::{PoolChanges, follow_pool};
use self::store::CopyStore;
pub use self::store::ViewsConfig;

/// The configuration of a client agent.
#[derive(Debug)]
pub struct ClientAgentConfig {
    pub datacenter: String,
    /// The name of its node.
    pub node: String,
    /// The maximum time that a request waits for a server.
    pub server_wait: Duration,
    /// Proves to servers that this agent may use their port.
    pub access: Arc<PortAccess>,
    pub metrics: Registry,
    pub rights: RightsCache,
    pub views: ViewsConfig,
}

/// A running client agent. A clone is cheap.
#[derive(Clone)]
pub struct ClientAgent {
    link: Arc<ServerLink>,
    store: Arc<CopyStore>,
    reader: Arc<Reader>,
    feeds: Feeds,
}

impl ClientAgent {
    /// Starts an agent that uses the servers of this cluster, also when they change. `run` must be
    /// polled as long as the agent is in use.
    pub fn start(
        config: ClientAgentConfig,
        own_cluster: watch::Receiver<OwnCluster>,
    ) -> (ClientAgent, Task) {
        ClientAgent::start_link(config, own_cluster, None)
    }

    /// The same for the servers of another datacenter.
    pub(crate) fn start_remote(
        config: ClientAgentConfig,
        servers: watch::Receiver<OwnCluster>,
        remote: Remote,
    ) -> (ClientAgent, Task) {
        ClientAgent::start_link(config, servers, Some(remote))
    }

    fn start_link(
        config: ClientAgentConfig,
        own_cluster: watch::Receiver<OwnCluster>,
        remote: Option<Remote>,
    ) -> (ClientAgent, Task) {
        let ClientAgentConfig {
            datacenter,
            node,
            server_wait,
            access,
            metrics,
            rights,
            views,
        } = config;
        let greeting = Greeting {
            process: random_u64(),
            node,
            datacenter,
        };
        let (refusal, foreign_server, keepers, ending, feeds) = Default::default();
        let dialer = Dialer {
            access,
            greeting,
            own_cluster,
            refusal,
            foreign_server,
            remote,
        };
        let link = Arc::new(ServerLink::new(dialer, server_wait, &metrics));
        let store = Arc::new(CopyStore::open(link.clone(), views, rights));
        let reader = Arc::new(Reader {
            link: link.clone(),
            store: store.clone(),
            keepers,
            ending,
        });
        register_gauges(&reader, &metrics);
        let agent = ClientAgent {
            link: link.clone(),
            store: store.clone(),
            reader,
            feeds,
        };
        (
            agent,
            boxed(async move { tokio::join!(link.run(), store.maintain()).0 }),
        )
    }

    /// Ends all waiting queries, and lets no other wait. To be called before the agent stops.
    pub fn end_blocking_queries(&self) {
        self.reader.ending.cancel();
    }

    /// Closes its connections, which would otherwise outlive it.
    pub(crate) fn disconnect(&self) {
        let connections = std::mem::take(&mut self.link.state().connections);
        drop(connections);
    }

    /// Takes part in the keepers of the pool, as long as the future is polled.
    pub fn follow_keepers(&self, config: KeeperConfig) -> Task {
        let agent = self.clone();
        boxed(
            async move { keepers::run(&agent, &agent.store, &agent.reader.keepers, config).await },
        )
    }

    /// Saves its views for the next start.
    pub fn save_views(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.store.save())
    }

    /// Asks one server after the other for a certificate, once there are any.
    ///
    /// # Errors
    /// Why none gives one.
    pub fn request_certificate<'a>(
        &'a self,
        request: &'a CertificateRequest,
    ) -> BoxFuture<'a, Result<String, NoCertificate>> {
        Box::pin(self.link.dialer.request_certificate(request))
    }

    /// Waits until a server was reachable for the first time.
    pub async fn server_found(&self) {
        // The sender exists as long as this agent.
        let _ = self
            .link
            .has_found_server
            .subscribe()
            .wait_for(|has_found| *has_found)
            .await;
    }

    /// Waits until a server is reachable after a time without any.
    pub async fn server_returned(&self) {
        self.link.server_returned.notified().await;
    }

    /// Servers that the pool lists for this agent's cluster, although they have other data.
    pub fn foreign_servers(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.link.dialer.foreign_server.subscribe()
    }

    /// Sends another agent's write under its origin, so that it is applied once even if that agent
    /// repeats it at a second server.
    pub async fn pass_on(
        &self,
        command: Command,
        write: Write,
        origin: Option<Origin>,
    ) -> Result<Outcome, ClusterError> {
        let work = |command, write| AgentWork::WriteIfOwner(origin, command, write);
        let mut outcome =
            cluster::write_command(&self.link, command.clone(), write.clone(), work).await;
        // The server has an earlier version.
        if let (Err(ClusterError::UnknownRequest), Some(origin)) = (&outcome, origin) {
            let work = |command, write| AgentWork::WriteOf(origin, command, write);
            outcome =
                cluster::write_command(&self.link, command.clone(), write.clone(), work).await;
        }
        match outcome {
            Err(ClusterError::UnknownRequest) => self.propose(command, write).await,
            outcome => outcome,
        }
    }
}

fn register_gauges(reader: &Arc<Reader>, registry: &Registry) {
    let reader = Arc::downgrade(reader);
    registry.compute(move |gauges| {
        let Some(reader) = reader.upgrade() else {
            return;
        };
        let store = reader.store.clone();
        let keepers = reader.keepers.clone();
        let mut put = |name, count| {
            gauges.push(ComputedGauge {
                name,
                labels: Vec::new(),
                value: count_as_f64(count),
            });
        };
        put("client.views", store.lock().copies.views.topics().count());
        if store.config.is_keeper {
            put("keeper.services", Keeper { store, keepers }.held_count());
        }
    });
}
