//! The other datacenters. This agent uses each of them as a client agent uses its own: with a
//! connection, a queue and deadlines for that datacenter alone. See ADR 29.
//!
//! Invariant: nothing of another datacenter is cached, so its servers check every token.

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
use tribune_replica::clusters::OwnCluster;
pub use tribune_replica::datacenters::{Datacenter, WanServer};
pub use tribune_replica::name_conflicts::NameConflict;
use tribune_rpc::PortAccess;
use tribune_state::Caller;
use tribune_state::acl::Resolver;

use crate::{ClientAgent, ClientAgentConfig, DownPolicy, Remote, RightsCache, ViewsConfig};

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
    /// Ends all waiting queries.
    pub ending: CancellationToken,
}

pub struct Federation {
    config: FederationConfig,
    runtime: Handle,
    /// By the datacenter's name in lower case.
    links: Mutex<HashMap<String, Link>>,
    list: tokio::sync::Mutex<DatacenterList>,
}

impl fmt::Debug for Federation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Federation")
    }
}

struct Link {
    agent: Arc<ClientAgent>,
    servers: watch::Sender<OwnCluster>,
    used_at: Instant,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone, Default)]
struct DatacenterList {
    datacenters: Arc<[Datacenter]>,
    conflicts: Arc<[NameConflict]>,
    asked_at: Option<Instant>,
    /// False if no server has answered the last question.
    is_current: bool,
}

impl Federation {
    pub fn new(config: FederationConfig) -> Arc<Federation> {
        let (links, list) = Default::default();
        Arc::new(Federation {
            config,
            runtime: Handle::current(),
            links,
            list,
        })
    }

    /// The name of this agent's own datacenter.
    pub fn home(&self) -> &str {
        &self.config.datacenter
    }

    /// This agent's own datacenter first, and then the nearest; none without the WAN pool. A client
    /// agent without a server returns the last ones that it knew.
    pub async fn datacenters(&self) -> Arc<[Datacenter]> {
        self.current_list().await.datacenters
    }

    /// The names that several clusters use. Requests from other datacenters to them fail.
    pub async fn name_conflicts(&self) -> Arc<[NameConflict]> {
        self.current_list().await.conflicts
    }

    /// The names of all datacenters, in the same order.
    pub async fn names(&self) -> Vec<String> {
        let all = self.datacenters().await;
        let others = all
            .iter()
            .filter(|it| !it.is_named(self.home()))
            .map(|it| it.name.clone());
        [self.home().to_owned()].into_iter().chain(others).collect()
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

    /// The servers of a datacenter.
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

    /// The same for a datacenter other than this agent's own.
    pub async fn remote(self: &Arc<Self>, name: &str) -> Result<Arc<ClientAgent>, ClusterError> {
        let name = name.to_lowercase();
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

    fn current_list(&self) -> BoxFuture<'_, DatacenterList> {
        Box::pin(async move {
            let mut list = self.list.lock().await;
            let is_outdated = list.asked_at.is_none_or(|at| at.elapsed() >= LIST_AGE_MAX);
            if self.config.is_server || is_outdated {
                self.refresh_list(&mut list).await;
            }
            list.clone()
        })
    }

    /// Asks a server of this datacenter for the list. Without an answer, the old entries stay.
    async fn refresh_list(&self, list: &mut DatacenterList) {
        let ask = |call| {
            timeout(
                LIST_WAIT_MAX,
                self.config.home.call(call, Caller::Anonymous),
            )
        };
        let (datacenters, conflicts) =
            tokio::join!(ask(ServerCall::Datacenters), ask(ServerCall::NameConflicts));
        match conflicts {
            Ok(Ok(CallOutcome::NameConflicts(all))) => list.conflicts = all.into(),
            Ok(Err(ClusterError::UnknownRequest)) => list.conflicts = Arc::default(),
            _ => {}
        }
        (list.datacenters, list.is_current) = match datacenters {
            Ok(Ok(CallOutcome::Datacenters(all))) => (all.into(), true),
            // The server has an earlier version.
            Ok(Err(ClusterError::UnknownRequest)) => (Arc::default(), true),
            _ => (list.datacenters.clone(), false),
        };
        list.asked_at = Some(Instant::now());
    }

    fn open(self: &Arc<Self>, name: String) -> Link {
        // A thread for DNS may be the first to ask.
        let _context = self.runtime.enter();
        let config = &self.config;
        let settings = ClientAgentConfig {
            datacenter: name.clone(),
            node: config.node.clone(),
            server_wait: config.server_wait,
            access: config.access.clone(),
            metrics: Registry::new(),
            rights: RightsCache::new(config.resolver.clone(), Duration::ZERO, DownPolicy::Deny),
            views: ViewsConfig::default(),
        };
        let remote = Remote {
            through: (!config.is_server).then(|| config.home.clone()),
            ending: config.ending.clone(),
        };
        let (servers, list) = watch::channel(OwnCluster::default());
        let (agent, run) = ClientAgent::start_remote(settings, list, remote);
        let follow = follow(Arc::downgrade(self), name);
        let task = tokio::spawn(boxed(async { _ = tokio::join!(run, follow) }));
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
    fn usable(&self, name: &str) -> Result<&Datacenter, ClusterError> {
        let is_shared = self
            .conflicts
            .iter()
            .any(|conflict| conflict.is_about(name));
        match self
            .datacenters
            .iter()
            .find(|datacenter| datacenter.is_named(name))
        {
            Some(datacenter) if !is_shared => Ok(datacenter),
            None if self.is_current => Err(ClusterError::NoPathToDatacenter),
            _ => Err(ClusterError::NoLeader),
        }
    }
}

impl Link {
    fn use_servers(&self, datacenter: Option<&Datacenter>) {
        let addresses = datacenter.map(Datacenter::addresses).unwrap_or_default();
        self.servers.send_if_modified(|list| {
            std::mem::replace(&mut list.servers, addresses) != list.servers
        });
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.agent.disconnect();
    }
}

/// Sends a request to another datacenter, and again without a token if that one is unknown there.
/// It is for DNS and failover, whose token may be a local one that the client has not chosen.
///
/// # Errors
/// If the request fails.
pub async fn or_anonymous<T, F: Future<Output = Result<T, ClusterError>>>(
    caller: &Caller,
    request: impl Fn(Caller) -> F,
) -> Result<T, ClusterError> {
    match request(caller.clone()).await {
        Err(ClusterError::Denied(why)) if why.is_unknown_token() => {
            request(Caller::Anonymous).await
        }
        result => result,
    }
}

/// Keeps the servers of a link current, and ends the link once nobody uses it.
async fn follow(federation: Weak<Federation>, name: String) {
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
        if Arc::strong_count(&link.agent) > 1 {
            link.used_at = Instant::now();
        } else if link.used_at.elapsed() >= UNUSED_TIME_MAX {
            return drop(links.remove(&name));
        }
    }
}

/// A response from all datacenters waits this long for the slowest. A new connection between two
/// continents needs most of it.
pub const ALL_WAIT_MAX: Duration = Duration::from_secs(2);
/// A client agent asks its server for the datacenters at most this often, however many unknown
/// names its callers try.
const LIST_AGE_MAX: Duration = Duration::from_millis(250);
/// It waits this long for them.
const LIST_WAIT_MAX: Duration = Duration::from_secs(2);
/// How soon a link learns of new and removed servers. It notices a failed one by itself.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The connection to a datacenter closes after this time without a request.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(600);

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
