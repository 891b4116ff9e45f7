//! The agent's part in its cluster: a server with a replica of the data, or a client agent, which
//! sends all requests to servers. `Participant` starts either role, and hides the difference from
//! the rest of the agent.
//!
//! A pool is a group of agents that watch each other by gossip. A keeper is a client agent that
//! stores services for other agents to use while no server is reachable. A client agent may switch
//! to a cluster that has replaced its own. It then remembers the old one as its *earlier* cluster,
//! and returns to it if a server of that cluster comes back.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::Request;
use tribune_auth::login::Logins;
use tribune_base::Failure;
use tribune_base::entropy::random_uuid;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_base::task::{Task, boxed, spawn_thread};
use tribune_certificates::auto_encrypt::AutoEncrypt;
use tribune_certificates::expiry;
use tribune_client_agent::federation::{Federation, FederationConfig};
use tribune_client_agent::{
    ClientAgent, ClientAgentConfig, KeeperConfig, PoolChanges, ViewsConfig, follow_pool,
};
use tribune_cluster::Cluster;
use tribune_config::RuntimeConfig;
use tribune_gossip::GossipKey;
use tribune_http_api::ApiHandle;
use tribune_http_api::api::lifecycle::LongWork;
use tribune_http_api::api::parts::{AgentParts, Membership, Security};
use tribune_http_endpoints::operator::autopilot::first_settings;
use tribune_local_services::Local;
use tribune_membership::{clock_offset, consul_agents, free_space, own_cluster, self_registration};
use tribune_metrics::Registry;
use tribune_pki::built_in;
use tribune_pki::built_in::Lifetimes;
use tribune_replica::cluster_identity::{ClusterTag, OwnCluster};
use tribune_replica::disk_health::DiskHealth;
use tribune_rpc::{ConsulConnection, PortAccess};
use tribune_server::federation_driver::CopiesState;
use tribune_server::{
    CallSettings, DataDir, DiagnosisState, Identity, RpcConfig, Server, ServerConfig,
    ServerControl, ServerFailure,
};

use crate::readiness::StartingAgent;
use crate::tasks::spawn_until;

/// The role in which this agent takes part in its cluster, with the tasks that the role needs.
pub enum Participant {
    Server(Box<ServerPart>),
    Client(ClientPart),
}

pub struct ServerPart {
    server: Server,
    control: ServerControl,
    /// Queues the connections from Consul's agents until the API is ready to serve them.
    consul_connections: Option<mpsc::Receiver<ConsulConnection>>,
    port_access: Arc<PortAccess>,
    /// The tasks that serve client agents and publish this server's state by gossip.
    tasks: JoinSet<()>,
    shutdown: CancellationToken,
}

pub struct ClientPart {
    agent: ClientAgent,
    /// The tasks that connect to the servers and keep the list of their addresses up to date.
    tasks: JoinSet<()>,
}

impl Participant {
    /// Starts a server or a client agent, as the configuration says.
    ///
    /// # Errors
    /// If the server cannot start.
    pub async fn start(
        config: &RuntimeConfig,
        identity: &Identity,
        dir: Option<&DataDir>,
        metrics: Registry,
        parts: &AgentParts,
    ) -> Result<Participant, Failure> {
        if !config.role.server {
            return ClientPart::start(config, metrics, parts)
                .await
                .map(Participant::Client);
        }
        let settings = server_config(config, identity.clone(), metrics, parts).await?;
        let port_access = settings.rpc.access.clone();
        port_access.hold_consul_agents();
        let consul_connections = if config.join.serves_consul_agents {
            Some(admit_consul_agents(&port_access, parts))
        } else {
            None
        };
        let (server, mut control) = start_server(settings, dir).await?;
        server.set_authenticator(Logins::new(&config.node.datacenter));

        let mut tasks = JoinSet::new();
        let shutdown = CancellationToken::new();
        if let Some(agents) = control.take_agents() {
            tasks.spawn(agents.serve(server.clone(), shutdown.clone()));
        }

        spawn_announcers(config, parts, &server, &shutdown, &mut tasks);

        Ok(Participant::Server(Box::new(ServerPart {
            server,
            control,
            consul_connections,
            port_access,
            tasks,
            shutdown,
        })))
    }

    /// Returns the handle through which the agent reads and writes the cluster's data.
    pub fn cluster(&self) -> Arc<dyn Cluster> {
        match self {
            Participant::Server(running) => Arc::new(running.server.clone()),
            Participant::Client(client) => Arc::new(client.agent.clone()),
        }
    }

    /// Creates the link through which this agent sends requests to other datacenters.
    pub fn federation(&self, config: &RuntimeConfig, parts: &AgentParts) -> Arc<Federation> {
        let federation = Federation::new(FederationConfig {
            home: self.cluster(),
            datacenter: config.node.datacenter.clone(),
            is_server: config.role.server,
            node: config.node.name.clone(),
            server_wait: config.role.rpc_hold_timeout,
            access: new_port_access(config, parts),
            resolver: parts.security.access.resolver.clone(),
            ending: parts.lifecycle.ending.clone(),
        });
        if let Participant::Server(running) = self {
            running.server.set_federation(&federation);
        }
        federation
    }

    /// The server, if this agent is one.
    pub fn replica(&self) -> Option<Server> {
        match self {
            Participant::Server(running) => Some(running.server.clone()),
            Participant::Client(_) => None,
        }
    }

    /// The client agent, if this agent is one.
    pub fn client_agent(&self) -> Option<ClientAgent> {
        match self {
            Participant::Server(_) => None,
            Participant::Client(client) => Some(client.agent.clone()),
        }
    }

    /// Returns the task that serves Consul's agents, if `serve_consul_agents` is set on this
    /// server.
    pub fn serve_consul_agents(&mut self, handle: &Arc<ApiHandle>) -> Option<Task> {
        let Participant::Server(running) = self else {
            return None;
        };
        running.port_access.release_consul_agents();
        let connections = running.consul_connections.take()?;
        Some(tribune_consul_rpc::serve(
            connections,
            running.server.clone(),
            handle.clone(),
        ))
    }

    /// Returns the server or client agent that must become ready before startup is complete.
    pub fn starting(&self) -> StartingAgent {
        match self {
            Participant::Server(running) => StartingAgent::Server(running.server.clone()),
            Participant::Client(client) => StartingAgent::Client(client.agent.clone()),
        }
    }

    /// Waits until the agent cannot continue.
    pub async fn failed(&mut self) -> Failure {
        match self {
            Participant::Server(running) => server_stopped(running.control.failed().await),
            Participant::Client(_) => std::future::pending().await,
        }
    }

    /// Makes a client agent sync its services and checks with the catalog whenever a server becomes
    /// reachable again.
    pub fn sync_after_loss(&mut self, local: Local) {
        if let Participant::Client(client) = self {
            let agent = client.agent.clone();
            client.tasks.spawn(boxed(async move {
                loop {
                    agent.server_returned().await;
                    // A failed sync has already been logged, so the result is ignored.
                    let _ = local.request(Request::SyncNow).await;
                }
            }));
        }
    }

    /// Transfers leadership before a shutdown, so that clients need not wait for an election.
    pub async fn hand_over(&self) {
        if let Participant::Server(running) = self {
            running.server.hand_over().await;
        }
    }

    /// Ends all blocking queries, which then return the current answer.
    pub fn end_blocking_queries(&self) {
        match self {
            Participant::Server(running) => {
                // Stop serving client agents, which then continue on other servers.
                running.shutdown.cancel();
                running.server.end_blocking_queries();
            }
            Participant::Client(client) => client.agent.end_blocking_queries(),
        }
    }

    /// Stops, and waits until all data is written.
    ///
    /// # Errors
    /// If the server had already failed.
    pub async fn stop(self) -> Result<(), Failure> {
        match self {
            Participant::Server(running) => {
                drop(running.tasks);
                running.control.stop().await.map_err(server_stopped)
            }
            Participant::Client(client) => {
                client.agent.save_views().await;
                Ok(())
            }
        }
    }
}

impl ClientPart {
    async fn start(
        config: &RuntimeConfig,
        metrics: Registry,
        parts: &AgentParts,
    ) -> Result<ClientPart, Failure> {
        let Membership {
            node_id, lan: pool, ..
        } = &parts.membership;
        let Security {
            access: acl, tls, ..
        } = &parts.security;
        let listener = if config.role.is_keeper {
            Some(open_server_port(config).await?)
        } else {
            None
        };
        let data_dir = config.persistent_dir().map(Path::to_owned);
        let server_port_access = new_port_access(config, parts);
        if config.join.agents.is_empty() {
            tracing::warn!(
                "retry_join is not set: this client agent finds only agents that it knew before"
            );
        }

        // What this agent knows about its cluster. `follow_pool` updates it from gossip.
        let (cluster_sender, cluster_receiver) = watch::channel(saved_cluster(config));
        let datacenter = &config.node.datacenter;
        let settings = ClientAgentConfig {
            datacenter: datacenter.clone(),
            node: config.node.name.clone(),
            permissions: acl.permissions_cache(config),
            server_wait: config.role.rpc_hold_timeout,
            access: server_port_access.clone(),
            metrics,
            views: ViewsConfig {
                data_dir: data_dir.clone(),
                age_max: config.dns.stale_max,
                is_keeper: config.role.is_keeper,
            },
        };
        let (agent, agent_task) = ClientAgent::start(settings, cluster_receiver.clone());

        let mut tasks = JoinSet::new();
        tasks.spawn(agent_task);
        tasks.spawn(agent.report_connection(&parts.monitoring.outcomes));
        // If a server turns out to belong to another cluster, its gossip tags may be outdated. Get
        // the current ones from that server.
        tasks.spawn(boxed(pool.clone().refresh(agent.foreign_servers())));
        let members = pool.watch();
        let tokens = acl.tokens.subscribe();
        tasks.spawn(agent.follow_keepers(KeeperConfig {
            members,
            tokens,
            data_dir,
            listener,
        }));
        if tribune_auth::agent_tokens::has_auto_encrypt(config) {
            let auto_encrypt = AutoEncrypt {
                config: config.clone(),
                node_id: node_id.clone(),
                agent: agent.clone(),
                port: server_port_access,
                access: acl.clone(),
                own: tls.automatic.clone(),
                outcomes: parts.monitoring.outcomes.clone(),
            };
            tasks.spawn(auto_encrypt.run());
        }

        spawn_cluster_publisher(config, parts, cluster_receiver, &mut tasks);
        let changes = PoolChanges {
            members: pool.watch(),
            knows_pool: pool.knows_pool(),
            // The names of the agents that this agent's joins have reached. If its own cluster is
            // gone, they show `follow_pool` which cluster it could switch to.
            found: pool.found(),
            datacenter: datacenter.clone(),
        };
        tasks.spawn(boxed(follow_pool(changes, cluster_sender)));
        tasks.spawn(boxed(consul_agents::warn_on_client(pool.clone())));
        Ok(ClientPart { agent, tasks })
    }
}

/// Starts the task that announces and saves which cluster a client agent belongs to.
fn spawn_cluster_publisher(
    config: &RuntimeConfig,
    parts: &AgentParts,
    cluster: watch::Receiver<OwnCluster>,
    tasks: &mut JoinSet<()>,
) {
    let pool = parts.membership.lan.clone();
    // A client agent has no Raft log, so it always announces a good disk.
    let (_, disk) = watch::channel(DiskHealth::Good);
    let describe = |known: &OwnCluster| (known.tag(), known.earlier(), known.size);
    let publish = own_cluster::publish(pool, config.clone(), cluster, disk, describe);
    tasks.spawn(boxed(publish));
}

/// Lets Consul's agents connect to the server port, and returns the queue of their connections.
/// `port_access` must be the one that guards the port's listener.
fn admit_consul_agents(
    port_access: &Arc<PortAccess>,
    parts: &AgentParts,
) -> mpsc::Receiver<ConsulConnection> {
    let connections = port_access.admit_consul_agents();
    let pool = parts.membership.lan.clone();
    let note_uncertified = move |address| pool.refused.note_uncertified(address);
    port_access
        .on_uncertified
        .get_or_init(|| Box::new(note_uncertified));
    connections
}

/// Starts the tasks that publish a server's state by gossip.
fn spawn_announcers(
    config: &RuntimeConfig,
    parts: &AgentParts,
    server: &Server,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let cluster_tag = server.watch_cluster();
    let disk = server.watch_disk();
    let pool = parts.membership.lan.clone();
    if let Some(data_dir) = config.persistent_dir() {
        let announce_space = free_space::announce(pool.clone(), data_dir.to_owned());
        spawn_until(shutdown, tasks, announce_space);
    }
    let announce_offset = clock_offset::announce(pool.clone(), server.watch_clock_offset());
    spawn_until(shutdown, tasks, announce_offset);
    let offer_to_consul =
        consul_agents::run_on_server(pool.clone(), server.clone(), config.clone());
    spawn_until(shutdown, tasks, offer_to_consul);

    // `own_cluster::publish` saves the cluster's id, along with two values that only client agents
    // need: the cluster that the agent belonged to before this one, and the number of servers. A
    // server passes placeholders for those two.
    let earlier_cluster = None;
    let cluster_size = 0;
    let describe = move |tag: &ClusterTag| (*tag, earlier_cluster, cluster_size);
    let publish = own_cluster::publish(pool, config.clone(), cluster_tag, disk, describe);
    tasks.spawn(boxed(publish));
    tasks.spawn(parts.membership.wan.clone().describe(server.clone()));
}

/// Returns what a client agent had saved about its cluster before this start.
fn saved_cluster(config: &RuntimeConfig) -> OwnCluster {
    let remembered = own_cluster::remembered(config);
    let earlier = remembered.and_then(|cluster| cluster.earlier);
    let mut saved = OwnCluster::new(remembered.map(|cluster| cluster.id), earlier);
    saved.size = remembered.map_or(0, |cluster| cluster.size);
    saved
}

async fn open_server_port(config: &RuntimeConfig) -> Result<TcpListener, Failure> {
    let address = config.network.server;
    let bind = async || tribune_os::net::sockets::listen(address);
    let listener = open_at_start(&address, "server", ENDING_TIME_MAX, bind).await;
    Ok(listener.map_err(cannot_listen(&address, "server"))?)
}

/// Collects the keys and TLS settings that secure connections to and from the server port. Each
/// call creates a separate `PortAccess`, but all of them follow the same keys and certificates.
fn new_port_access(config: &RuntimeConfig, parts: &AgentParts) -> Arc<PortAccess> {
    let pool = &parts.membership.lan;
    let tls = &parts.security.tls;
    let keyring = match pool.keys() {
        Some(keys) => keys.keyring.subscribe(),
        None => {
            // Without gossip, the configured key never changes, so the channel's sender can be
            // dropped at once.
            let (_, keyring) = watch::channel(GossipKey::new(config.encrypt.expose()).into());
            keyring
        }
    };
    let port_access = PortAccess::new(
        keyring,
        tls.port.subscribe(),
        pool.watch(),
        &config.node.datacenter,
    );
    if let Some(keys) = parts.membership.wan.keys() {
        port_access
            .wan_keyring
            .get_or_init(|| keys.keyring.subscribe());
    }
    port_access
}

/// Converts the reason for which the server stopped itself into the agent's error.
///
/// A server also stops if it leads a new cluster without user data, and finds an established
/// cluster in its gossip pool. The error is then a `Successor`, which makes the agent restart and
/// join the established cluster.
fn server_stopped(failure: ServerFailure) -> Failure {
    let text = format!("the server stopped: {failure}");
    match failure.successor() {
        Some(successor) => own_cluster::Successor {
            cluster: successor,
            text,
        }
        .into(),
        None => text.into(),
    }
}

/// Starts the server on a separate thread, because recovering its data from disk may take long.
async fn start_server(
    settings: ServerConfig,
    dir: Option<&DataDir>,
) -> Result<(Server, ServerControl), Failure> {
    let disk = dir.map(|dir| dir.disk.clone());
    let started = run_detached("start", move || tribune_server::start(settings, disk))?;
    let result = started
        .await
        .map_err(|_| server_stopped(ServerFailure::Thread("start")))?;
    Ok(result?)
}

/// Runs long work on a thread that does not prevent the process from exiting.
fn run_detached<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<oneshot::Receiver<T>> {
    let (sender, receiver) = oneshot::channel();
    spawn_thread(name, move || {
        // Sending fails if a signal has stopped the agent in the meantime.
        let _ = sender.send(work());
    })?;
    Ok(receiver)
}

/// Opens the server port, and collects the settings with which the server starts.
async fn server_config(
    config: &RuntimeConfig,
    identity: Identity,
    metrics: Registry,
    parts: &AgentParts,
) -> Result<ServerConfig, Failure> {
    let Membership {
        lan: pool,
        wan: wan_pool,
        ..
    } = &parts.membership;
    let acl = &parts.security.access;
    // This id is used only if this server becomes the first leader of a new cluster. An existing
    // cluster keeps its id.
    let new_cluster_id = random_uuid();
    let listener = open_server_port(config).await?;
    let ca_cluster_id = config.ca.cluster_id.unwrap_or(new_cluster_id);
    let LongWork(long_work) = &parts.long_work;
    let forms_alone = config.dev || config.role.bootstrap;
    let tls = parts.security.tls.clone();
    let certificate_end = move || expiry::first_warned_day(&tls.certificates());
    Ok(ServerConfig {
        calls: CallSettings {
            copies: CopiesState::new(crate::copies::settings(config, acl)).into(),
            backups: tribune_backup::before_restore::start(config, long_work.clone()),
            lan_keys: pool.keys().cloned(),
            wan_keys: wan_pool.keys().cloned(),
            lan: pool.handle().cloned(),
            wan: wan_pool
                .handle()
                .map(|wan| (wan.clone(), new_port_access(config, parts))),
            federation: Default::default(),
            datacenters: Default::default(),
            diagnosis: DiagnosisState::new(Box::new(certificate_end)).into(),
            trends: Default::default(),
            mesh: crate::mesh::server_state(config).into(),
            lifetimes: Lifetimes {
                root: config.ca.root_ttl,
                leaf: config.ca.leaf_ttl,
            },
        },
        joins: own_cluster::joins_others(config),
        // A server that has lost its Raft log rejoins the cluster with this id.
        remembered_cluster: own_cluster::remembered(config).map(|known| known.id),
        own: self_registration::own_registration(config, &identity),
        identity,
        rpc_address: SocketAddr::new(config.network.advertise, config.network.server.port())
            .to_string(),
        rpc: RpcConfig {
            listener,
            members: pool.watch(),
            knows_pool: pool.knows_pool(),
            datacenter: config.node.datacenter.clone(),
            access: new_port_access(config, parts),
        },
        bootstrap_expect: if forms_alone {
            1
        } else {
            config.role.bootstrap_expect
        },
        raft_multiplier: config.role.raft_multiplier,
        acl: acl.resolver.clone(),
        new_cluster: tribune_server::NewCluster {
            autopilot: first_settings(&config.autopilot),
            feature_gates: config.feature_gates.clone(),
            entries: crate::bootstrap_entries::automatic(config),
            // The new cluster's id, and the first root certificate of its mesh CA.
            first: Some((
                new_cluster_id,
                built_in::new_root(ca_cluster_id, config.ca.root_ttl)?,
            )),
        },
        snapshot_entries: config.role.snapshot_threshold.into(),
        leader_wait: config.role.rpc_hold_timeout,
        runtime: tokio::runtime::Handle::current(),
        metrics,
    })
}

#[cfg(test)]
mod tests {
    use tribune_os::posix::{Signal, getpid, kill_process};

    use super::*;
    use crate::signals::Signals;

    #[tokio::test]
    async fn a_start_that_never_ends_does_not_keep_a_signal_waiting() {
        let mut signals = Signals::listen().unwrap();
        let (_end, never) = std::sync::mpsc::channel::<()>();
        let starts = run_detached("start", move || never.recv()).unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        tokio::select! {
            _ = starts => panic!("it never ends"),
            () = signals.end() => {}
        }
    }
}
