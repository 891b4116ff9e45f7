//! Runs the agent's core: one task with a timer, the catalog, the checks and one file.
//!
//! [`Local`] is the handle that the HTTP API holds. [`tribune_agent_core::AgentCore`] decides.
//! Invariant: readers see a change before the request that made it is answered.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod alias_checks;
mod checks_by_service;
mod driver;
pub mod heartbeat;
mod log;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::{
    AgentCore, Change, Downtime, ProbeOutcome, ProbeRequest, Registration, Request, RequestError,
    RestoreError, Settings, WhyRuns, read_registrations,
};
use tribune_api::proxy::ExposePath;
use tribune_base::clock::wall_ms;
use tribune_base::task::{TaskSet, ask, boxed};
use tribune_cluster::Cluster;
use tribune_disk::FileDisk;
use tribune_state::ServiceName;
use tribune_state::acl::{AgentTokens, Rights};
use tribune_state::catalog::{CheckRow, ServiceRow};
use tribune_state::ids::{CheckId, ServiceId};

pub use self::alias_checks::NodeWatches;
pub use self::checks_by_service::ChecksByService;
use self::driver::Driver;

/// Runs probes. The crate `agent` implements it.
pub trait Prober: Send + Sync + 'static {
    /// Runs the probe once. It ends within the request's timeout.
    fn probe(&self, request: ProbeRequest) -> BoxFuture<'static, ProbeOutcome>;
}

/// A handle on the agent's own services and checks. A clone is cheap.
#[derive(Clone, Debug)]
pub struct Local {
    messages: mpsc::Sender<Message>,
    published: watch::Receiver<LocalRows>,
    is_denied: watch::Receiver<bool>,
}

/// One message to the task of the agent's core.
#[derive(Debug)]
enum Message {
    /// A request for a change.
    Request(Request, Rights, oneshot::Sender<Result<(), RequestError>>),
    Registrations(oneshot::Sender<Vec<Registration>>),
    /// A request for the diagnostics of a service's checks and of the node's.
    Runs(ServiceId, oneshot::Sender<BTreeMap<CheckId, WhyRuns>>),
    ExposedPaths(ServiceId, oneshot::Sender<Vec<ExposePath>>),
}

/// What decides whether the agent may write to the catalog. A channel without a sender keeps its
/// last value.
#[derive(Debug)]
pub struct CatalogAccess {
    pub tokens: watch::Receiver<AgentTokens>,
    /// Another living agent with the name of this one in the gossip pool. While there is one, this
    /// agent writes nothing.
    pub name_holder: watch::Receiver<Option<SocketAddr>>,
}

impl Default for CatalogAccess {
    fn default() -> CatalogAccess {
        let tokens = watch::Sender::default().subscribe();
        CatalogAccess {
            tokens,
            name_holder: watch::Sender::default().subscribe(),
        }
    }
}

/// The services and checks that readers see, by id.
#[derive(Debug, Default)]
pub struct LocalRows {
    services: BTreeMap<String, Arc<ServiceRow>>,
    checks: BTreeMap<String, Arc<CheckRow>>,
    /// For the services that a task waits on. Each is cancelled by the next change of its row.
    signals: Mutex<HashMap<ServiceId, CancellationToken>>,
    /// The latest removals, oldest first.
    removed: VecDeque<RemovedService>,
}

/// A service that the agent removed because a check stayed critical.
#[derive(Clone, Debug)]
pub struct RemovedService {
    pub id: ServiceId,
    pub name: ServiceName,
    pub check: CheckId,
    pub at: Instant,
}

impl Local {
    /// Starts the task: reads the registrations in the data directory, and registers what the
    /// settings declare. Without a directory nothing is saved. After `shutdown` the task saves
    /// everything and ends.
    ///
    /// # Errors
    /// If the registrations cannot be read, if a line before the last one is damaged, or if a
    /// declaration is refused.
    pub fn start(
        mut settings: Settings,
        data_dir: Option<&Path>,
        cluster: Arc<dyn Cluster>,
        access: CatalogAccess,
        prober: Arc<dyn Prober>,
        shutdown: CancellationToken,
        tasks: &mut JoinSet<()>,
    ) -> Result<Local, RestoreError> {
        let mut disk = data_dir.map(FileDisk::open).transpose()?;
        settings.persist = disk.is_some();
        settings.wall_ms_at_zero = wall_ms();
        let downtime = data_dir.map_or(Downtime::Brief, heartbeat::establish_downtime);
        let file = disk
            .as_mut()
            .map_or(Ok(Vec::new()), |disk| read_registrations(disk))?;
        let core = AgentCore::after_downtime(settings, &file, downtime)?;
        log::downtime(downtime);
        let (messages, inbox) = mpsc::channel(MESSAGES_MAX);
        let (publisher, published) = watch::channel(LocalRows::default());
        let (denied, is_denied) = watch::channel(false);
        let driver = Driver {
            core,
            cluster,
            prober,
            disk,
            published: publisher,
            began: Instant::now(),
            running: TaskSet::default(),
            watches: NodeWatches::default(),
            answers: HashMap::new(),
            requests: 0,
            awaits_token: Arc::default(),
            denied,
        };
        tasks.spawn(boxed(driver.run(inbox, access, shutdown)));
        Ok(Local {
            messages,
            published,
            is_denied,
        })
    }

    /// True while the servers deny the writes of the node, a service or a check.
    pub fn is_denied(&self) -> watch::Receiver<bool> {
        self.is_denied.clone()
    }

    /// Changes services, checks or settings. When it returns, the change is on disk, and also in
    /// the catalog, unless that write failed and will be retried.
    ///
    /// # Errors
    /// If the request is refused, or the agent is stopping.
    pub async fn request(&self, request: Request) -> Result<(), RequestError> {
        self.request_with(request, Rights::All).await
    }

    /// The same for a client with these permissions.
    ///
    /// # Errors
    /// Also if a permission is missing.
    pub async fn request_with(&self, request: Request, rights: Rights) -> Result<(), RequestError> {
        self.send(|answer| Message::Request(request, rights, answer))
            .await?
    }

    /// The runs of a service's checks and of the node's, for diagnostics.
    ///
    /// # Errors
    /// If the agent is stopping.
    pub async fn runs(&self, service: &str) -> Result<BTreeMap<CheckId, WhyRuns>, RequestError> {
        self.send(|answer| Message::Runs(service.into(), answer))
            .await
    }

    /// The tokens of services and checks; none while the agent stops.
    pub async fn registrations(&self) -> Vec<Registration> {
        self.send(Message::Registrations).await.unwrap_or_default()
    }

    /// The listeners that the proxy of a service opens for its checks; none while the agent stops.
    pub async fn exposed_paths(&self, service: &str) -> Option<Vec<ExposePath>> {
        self.send(|answer| Message::ExposedPaths(service.into(), answer))
            .await
            .ok()
    }

    async fn send<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> Result<T, RequestError> {
        ask(&self.messages, message)
            .await
            .ok_or(RequestError::Stopping)
    }

    /// The services by id.
    pub fn services(&self) -> BTreeMap<String, Arc<ServiceRow>> {
        self.published.borrow().services.clone()
    }

    /// The services that meet a condition, by id.
    pub fn services_where(&self, is_wanted: impl Fn(&ServiceRow) -> bool) -> Vec<Arc<ServiceRow>> {
        self.published
            .borrow()
            .services
            .values()
            .filter(|row| is_wanted(row))
            .cloned()
            .collect()
    }

    /// The checks by id.
    pub fn checks(&self) -> BTreeMap<String, Arc<CheckRow>> {
        self.published.borrow().checks.clone()
    }

    /// One service.
    pub fn service(&self, id: &str) -> Option<Arc<ServiceRow>> {
        self.published.borrow().services.get(id).cloned()
    }

    /// The latest removal of a service with this name, if the agent still remembers it.
    pub fn removed(&self, name: &str) -> Option<RemovedService> {
        let published = self.published.borrow();
        let mut latest = published.removals().iter().rev();
        latest
            .find(|service| service.name.as_str().eq_ignore_ascii_case(name))
            .cloned()
    }

    /// All checks, grouped by their service.
    pub fn checks_by_service(&self) -> ChecksByService {
        ChecksByService::new(self.published.borrow().checks.values())
    }

    /// Signals changes of services and checks.
    pub fn changed(&self) -> watch::Receiver<LocalRows> {
        self.published.clone()
    }

    /// Waits until this row is replaced or removed. Neither changes of other rows nor the end of
    /// the agent wake the task.
    pub async fn outdated(&self, row: &Arc<ServiceRow>) {
        let signal = self.published.borrow().signal_of(row);
        if let Some(signal) = signal {
            signal.cancelled().await;
        }
    }
}

impl LocalRows {
    /// None if the row is outdated already.
    fn signal_of(&self, row: &Arc<ServiceRow>) -> Option<CancellationToken> {
        self.services
            .get(row.id.as_str())
            .filter(|current| Arc::ptr_eq(current, row))?;
        let mut signals = self.signals.lock().unwrap_or_else(PoisonError::into_inner);
        Some(signals.entry(row.id.clone()).or_default().clone())
    }

    /// The latest removals, oldest first.
    pub fn removals(&self) -> &VecDeque<RemovedService> {
        &self.removed
    }

    /// Records a removal, and forgets the oldest ones if they take too much memory.
    pub fn remember(&mut self, removed: RemovedService) {
        self.removed.push_back(removed);
        let bytes = |service: &RemovedService| {
            let texts = [
                service.id.as_str(),
                service.name.as_str(),
                service.check.as_str(),
            ];
            size_of::<RemovedService>() + texts.map(str::len).iter().sum::<usize>()
        };
        while self.removed.iter().map(bytes).sum::<usize>() > REMOVED_BYTES_MAX {
            self.removed.pop_front();
        }
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let signals = self
            .signals
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        for change in changes {
            if let Change::Service(id, _) = &change
                && let Some(signal) = signals.remove(id)
            {
                signal.cancel();
            }
            match change {
                Change::Service(id, Some(row)) => _ = self.services.insert(id.to_string(), row),
                Change::Service(id, None) => _ = self.services.remove(id.as_str()),
                Change::Check(id, Some(row)) => _ = self.checks.insert(id.to_string(), row),
                Change::Check(id, None) => _ = self.checks.remove(id.as_str()),
            }
        }
    }
}

/// The memory for removed services, several hundred of them. They are only for diagnostics.
const REMOVED_BYTES_MAX: usize = 64 << 10;

/// The most messages that wait for the agent's core: more than one client may have connections.
const MESSAGES_MAX: usize = 1024;
