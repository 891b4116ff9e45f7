//! Links to other datacenters. Each `Link` is a separate `ClientAgent` that treats the remote
//! servers as its own cluster, with its own connection, queue and deadlines. See ADR 29.
//!
//! `Federation` gets the `DatacenterList` from a server of its own datacenter, and opens a link at
//! the first request for a listed datacenter. `maintain_link` then keeps the link's server
//! addresses current, and closes the link when it is no longer used.
//!
//! Invariant: no data of another datacenter is cached, so its servers check every token.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{BoxFuture, boxed, join_all};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError};
use tribune_metrics::Registry;
use tribune_replica::cluster_identity::OwnCluster;
pub use tribune_replica::datacenters::{Datacenter, WanServer};
pub use tribune_replica::name_conflicts::NameConflict;
use tribune_rpc::PortAccess;
use tribune_state::Caller;
use tribune_state::acl::Resolver;

use crate::{ClientAgent, ClientAgentConfig, DownPolicy, PermissionCache, Remote, ViewsConfig};

/// How long a request to all datacenters waits for the slowest one. Opening a connection between
/// two continents takes most of this time.
pub const ALL_WAIT_MAX: Duration = Duration::from_secs(2);
/// A client agent fetches the list of datacenters from its server at most this often, even if many
/// requests name datacenters that are not in the list.
const LIST_AGE_MAX: Duration = Duration::from_millis(250);
/// How long an agent waits for a server to send the list of datacenters.
const LIST_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often the agent refreshes the list of servers of a remote datacenter that it is using.
/// Failed servers are detected separately, by the connection itself.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The connection to a datacenter closes after this time without a request.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(600);

pub struct FederationConfig {
    /// This agent's own datacenter.
    pub home: Arc<dyn Cluster>,
    pub datacenter: String,
    pub is_server: bool,
    pub node: String,
    /// The maximum time that a request waits for a server.
    pub server_wait: Duration,
    pub access: Arc<PortAccess>,
    pub resolver: Arc<Resolver>,
    /// Cancelled when the agent is about to stop, to end all blocking queries.
    pub ending: CancellationToken,
}

/// Knows which datacenters exist, and opens a link to each one when it is first needed.
pub struct Federation {
    config: FederationConfig,
    runtime: Handle,
    /// The open links, by the datacenter's name in lower case.
    links: Mutex<HashMap<String, Link>>,
    list: tokio::sync::Mutex<DatacenterList>,
}

impl fmt::Debug for Federation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Federation")
    }
}

/// The client through which this agent talks to the servers of one remote datacenter, with the task
/// that runs it.
struct Link {
    agent: Arc<ClientAgent>,
    /// Sends the current addresses of the remote datacenter's servers to the client in the field
    /// `agent`. That client treats the remote datacenter as its own cluster, hence `OwnCluster`.
    servers: watch::Sender<OwnCluster>,
    used_at: Instant,
    _task: AbortOnDropHandle<()>,
}

/// The datacenters that exist, as a server of this datacenter has last listed them.
#[derive(Clone, Default)]
struct DatacenterList {
    datacenters: Arc<[Datacenter]>,
    conflicts: Arc<[NameConflict]>,
    refreshed_at: Option<Instant>,
    /// False if the last attempt to fetch the list of datacenters got no answer from a server.
    has_server_answered: bool,
}

impl Federation {
    pub fn new(config: FederationConfig) -> Arc<Federation> {
        Arc::new(Federation {
            config,
            runtime: Handle::current(),
            links: Mutex::default(),
            list: tokio::sync::Mutex::default(),
        })
    }

    /// The name of this agent's own datacenter.
    pub fn home(&self) -> &str {
        &self.config.datacenter
    }

    /// Lists this agent's own datacenter first, and then the others, nearest first. The list is
    /// empty without the WAN pool. A client agent that reaches no server returns its last list.
    pub async fn datacenters(&self) -> Arc<[Datacenter]> {
        self.current_list().await.datacenters
    }

    /// Lists the datacenter names that more than one cluster claims as its own. This agent refuses
    /// to forward a request to a remote datacenter with such a name, because it cannot tell which
    /// cluster is meant.
    pub async fn name_conflicts(&self) -> Arc<[NameConflict]> {
        self.current_list().await.conflicts
    }

    /// Returns the names of all datacenters: this agent's own first, then the others by distance.
    pub async fn names(&self) -> Vec<String> {
        let datacenters = self.datacenters().await;
        let others = datacenters
            .iter()
            .filter(|datacenter| !datacenter.is_named(self.home()))
            .map(|datacenter| datacenter.name.clone());
        std::iter::once(self.home().to_owned())
            .chain(others)
            .collect()
    }

    /// Sends a request to all datacenters at once. Returns their names and results.
    pub async fn ask_all<T: Send, F: Future<Output = Result<T, ClusterError>> + Send>(
        self: &Arc<Self>,
        request: impl Fn(Arc<dyn Cluster>, &str) -> F + Sync,
    ) -> Vec<(String, Result<T, ClusterError>)> {
        let request = &request;
        let ask = |name: String| async move {
            let work = async { request(self.cluster(&name).await?, &name).await };
            let result = timeout(ALL_WAIT_MAX, work).await;
            (name, result.unwrap_or(Err(ClusterError::NoLeader)))
        };
        join_all(self.names().await.into_iter().map(ask)).await
    }

    /// Returns the interface to the servers of a datacenter, which may be this agent's own.
    ///
    /// # Errors
    /// If there is no such datacenter, no server can say whether there is, or several clusters
    /// have its name.
    pub async fn cluster(self: &Arc<Self>, name: &str) -> Result<Arc<dyn Cluster>, ClusterError> {
        if name.to_lowercase() == self.home() {
            return Ok(self.config.home.clone());
        }
        Ok(self.remote(name).await?)
    }

    /// Returns the client for a datacenter other than this agent's own, opening a link if needed.
    pub async fn remote(self: &Arc<Self>, name: &str) -> Result<Arc<ClientAgent>, ClusterError> {
        let name = name.to_lowercase();
        // Reuse the existing link to that datacenter only if it has server addresses. Otherwise,
        // look the datacenter up again below, which either supplies addresses or returns the
        // appropriate error.
        if let Some(link) = self.links().get_mut(&name)
            && !link.servers.borrow().servers.is_empty()
        {
            link.used_at = Instant::now();
            return Ok(link.agent.clone());
        }
        let list = self.current_list().await;
        let datacenter = list.usable(&name)?;
        let mut links = self.links();
        let link = links.entry(name.clone()).or_insert_with(|| self.open(name));
        link.use_servers(Some(datacenter));
        Ok(link.agent.clone())
    }

    /// Returns the list of known datacenters. A client agent needs a network request for it, and so
    /// reuses the list for `LIST_AGE_MAX`. A server asks itself on every call.
    fn current_list(&self) -> BoxFuture<'_, DatacenterList> {
        Box::pin(async move {
            let mut list = self.list.lock().await;
            let is_outdated = list
                .refreshed_at
                .is_none_or(|at| at.elapsed() >= LIST_AGE_MAX);
            if self.config.is_server || is_outdated {
                self.refresh_list(&mut list).await;
            }
            list.clone()
        })
    }

    /// Updates `list` by asking a server of this datacenter which datacenters exist. If no server
    /// answers, the old entries stay.
    async fn refresh_list(&self, list: &mut DatacenterList) {
        let ask = |call| {
            timeout(
                LIST_WAIT_MAX,
                self.config.home.call(call, Caller::Anonymous),
            )
        };
        let (datacenters, conflicts) =
            tokio::join!(ask(ServerCall::Datacenters), ask(ServerCall::NameConflicts));
        // The outer `Result` is the timeout, and the inner one is the server's reply.
        match conflicts {
            Ok(Ok(CallOutcome::NameConflicts(latest))) => list.conflicts = latest.into(),
            Ok(Err(ClusterError::UnknownRequest)) => list.conflicts = Arc::default(),
            _ => {}
        }
        match datacenters {
            Ok(Ok(CallOutcome::Datacenters(latest))) => {
                list.datacenters = latest.into();
                list.has_server_answered = true;
            }
            // An older server cannot list datacenters.
            Ok(Err(ClusterError::UnknownRequest)) => {
                list.datacenters = Arc::default();
                list.has_server_answered = true;
            }
            _ => list.has_server_answered = false,
        }
        list.refreshed_at = Some(Instant::now());
    }

    /// Starts a separate `ClientAgent` that sends requests to the remote datacenter `name`. It
    /// knows no server addresses until `Link::use_servers` supplies them.
    fn open(self: &Arc<Self>, name: String) -> Link {
        // The caller may be a DNS thread, but the link's tasks must run on the main runtime.
        let _context = self.runtime.enter();
        let config = &self.config;
        // Cache no ACL permissions: the remote servers check the token of every request.
        let permissions_ttl = Duration::ZERO;
        let settings = ClientAgentConfig {
            datacenter: name.clone(),
            node: config.node.clone(),
            server_wait: config.server_wait,
            access: config.access.clone(),
            metrics: Registry::new(),
            permissions: PermissionCache::new(
                config.resolver.clone(),
                permissions_ttl,
                DownPolicy::Deny,
            ),
            views: ViewsConfig::default(),
        };
        // A server connects directly, and a client agent through a server of its own datacenter.
        let through = if config.is_server {
            None
        } else {
            Some(config.home.clone())
        };
        let remote = Remote {
            through,
            ending: config.ending.clone(),
        };
        let (servers, servers_receiver) = watch::channel(OwnCluster::default());
        let (agent, run_agent) = ClientAgent::start_remote(settings, servers_receiver, remote);
        let maintain = maintain_link(Arc::downgrade(self), name);
        let task = tokio::spawn(boxed(async { _ = tokio::join!(run_agent, maintain) }));
        let agent = Arc::new(agent);
        let used_at = Instant::now();
        Link {
            agent,
            servers,
            used_at,
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn links(&self) -> MutexGuard<'_, HashMap<String, Link>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DatacenterList {
    /// Finds a datacenter by name, in order to send it a request.
    ///
    /// Fails with `NoPathToDatacenter` if the datacenter certainly does not exist. If this list may
    /// be outdated, or if several clusters claim the name, the datacenter may exist but cannot be
    /// used at the moment. The error is then `NoLeader`, which callers treat as a temporary outage.
    fn usable(&self, name: &str) -> Result<&Datacenter, ClusterError> {
        let has_name_conflict = self
            .conflicts
            .iter()
            .any(|conflict| conflict.is_about(name));
        match self
            .datacenters
            .iter()
            .find(|datacenter| datacenter.is_named(name))
        {
            Some(datacenter) if !has_name_conflict => Ok(datacenter),
            None if self.has_server_answered => Err(ClusterError::NoPathToDatacenter),
            // Either several clusters claim the datacenter's name, or the datacenter is unknown and
            // no server could be asked whether it exists. Report both as a temporary outage.
            Some(_) | None => Err(ClusterError::NoLeader),
        }
    }
}

impl Link {
    /// Points this client for a remote datacenter at the servers listed in `datacenter`. With
    /// `None`, the client has no servers.
    fn use_servers(&self, datacenter: Option<&Datacenter>) {
        let addresses = datacenter.map(Datacenter::addresses).unwrap_or_default();
        self.servers.send_if_modified(|list| {
            let has_changed = list.servers != addresses;
            list.servers = addresses;
            has_changed
        });
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.agent.disconnect();
    }
}

/// Sends a request to another datacenter, and retries it without an ACL token if that datacenter
/// does not know the token.
///
/// DNS lookups and the failover of prepared queries need this. They often use a configured token
/// that is valid only in this datacenter. Without the retry, they would fail even for services that
/// anybody may read.
///
/// # Errors
/// If the request fails.
pub async fn or_anonymous<T, F: Future<Output = Result<T, ClusterError>>>(
    caller: &Caller,
    request: impl Fn(Caller) -> F,
) -> Result<T, ClusterError> {
    match request(caller.clone()).await {
        Err(ClusterError::Denied(denial)) if denial.is_unknown_token() => {
            request(Caller::Anonymous).await
        }
        result => result,
    }
}

/// A background task for our link to the remote datacenter `name`. It periodically updates the link
/// with the current addresses of that datacenter's servers. It closes the link once no request has
/// used it for `UNUSED_TIME_MAX`.
async fn maintain_link(federation: Weak<Federation>, name: String) {
    loop {
        sleep(REFRESH_INTERVAL).await;
        let Some(federation) = federation.upgrade() else {
            return;
        };
        let list = federation.current_list().await;
        let mut links = federation.links();
        let Some(link) = links.get_mut(&name) else {
            return;
        };
        link.use_servers(list.usable(&name).ok());
        // A second reference to the link's client belongs to a request that is still using it.
        let is_in_use = Arc::strong_count(&link.agent) > 1;
        if is_in_use {
            link.used_at = Instant::now();
        } else if link.used_at.elapsed() >= UNUSED_TIME_MAX {
            links.remove(&name);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tribune_fixtures::MemoryCluster;
    use tribune_fixtures::pool::access_with_old;

    use super::*;

    /// Moves the paused clock forward, and runs each timer on the way.
    async fn pass_time(time: Duration) {
        timeout(time, std::future::pending::<()>())
            .await
            .unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_ends_ten_minutes_after_its_last_use() {
        let federation = Federation::new(FederationConfig {
            home: Arc::new(MemoryCluster::new()),
            datacenter: "east".to_owned(),
            is_server: true,
            node: "server".to_owned(),
            server_wait: Duration::from_secs(1),
            access: access_with_old(&[]),
            resolver: Arc::default(),
            ending: CancellationToken::new(),
        });
        let link = federation.open("west".to_owned());
        let user = link.agent.clone();
        federation.links().insert("west".to_owned(), link);
        pass_time(2 * UNUSED_TIME_MAX).await;
        drop(user);
        pass_time(UNUSED_TIME_MAX - 2 * REFRESH_INTERVAL).await;
        assert!(federation.links().contains_key("west"));
        pass_time(4 * REFRESH_INTERVAL).await;
        assert!(federation.links().is_empty());
    }
}
