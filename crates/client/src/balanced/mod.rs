//! Client-side load balancing: picks a service instance for each request, and learns from the
//! outcome. The program sends the requests itself, and `tribune_balancer_core` makes the choice.
//!
//! The first request starts a background task, which watches the service through the agent. It
//! publishes a `Selection`: the current instances, with what is needed to choose among them.
//!
//! Invariant: the last known instances stay in use while the agent is unreachable. They are dropped
//! if the agent rejects the token, because the client would no longer learn of deregistrations.

mod failure;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tribune_api::catalog::Locality;
use tribune_api::health::CheckServiceNode;
use tribune_balancer_core::retry_budget::RetryBudget;
pub use tribune_balancer_core::selection::Prefer;
use tribune_balancer_core::selection::{Request, SelectionSettings, hash_of};
use tribune_balancer_core::target::OpenRequest;
pub use tribune_balancer_core::target::RequestResult;
use tribune_balancer_core::{Instance, Policy, Selection, Target};

pub use self::failure::Failure;
use crate::agent::Agent;
use crate::call::{Read, Transport};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::health::Health;
use crate::watch::{Watch, random};

/// An instance with this many requests in flight gets no further requests.
const OPEN_MAX: u32 = 1024;
/// The maximum number of instances that one request is tried on.
const INSTANCES_MAX: usize = 3;
/// The default timeout of one attempt. It is longer than most requests take, but keeps an instance
/// that never responds from blocking a request forever.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a request waits for the first list of instances. Reading that list takes longer only if
/// no server is reachable.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause before the instances are queried again after the agent has rejected the token.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// The pause after each update of the instances, so that a burst of changes is read in one query.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);

/// Spreads a program's requests over the healthy instances of a service. Create one with
/// [`crate::Client::balanced`].
///
/// Reuse one value for all requests: it watches the instances from the first request on, and avoids
/// those that fail. Clones are cheap and share this state. Setting an option discards the state, so
/// set all options before the first request.
///
/// ```no_run
/// # async fn run(client: tribune_client::Client) -> Result<(), tribune_client::Error> {
/// use tribune_client::Failure;
///
/// let web = client.balanced("web");
/// let get = |address| async move { http_get(address).await.map_err(Failure::repeatable) };
/// let page = web.request(get).await?;
/// # Ok(()) }
/// # async fn http_get(_: String) -> std::io::Result<String> { Ok(String::new()) }
/// ```
#[derive(Clone)]
#[must_use = "it sends nothing by itself"]
pub struct BalancedService {
    shared: Arc<Shared>,
    /// The hash of the key that selects the instance, if `key` has been called.
    key: Option<u64>,
}

#[derive(Clone)]
struct Settings {
    name: String,
    /// The query for the service's instances.
    read: Read<Vec<CheckServiceNode>>,
    policy: Policy,
    prefer: Prefer,
    attempt_time_max: Duration,
    is_repeatable: bool,
}

/// The state that all clones of a `BalancedService` share.
struct Shared {
    settings: Settings,
    /// The start of the balancer's clock. All times in the `Selection` are durations since then.
    began: Instant,
    known: watch::Sender<KnownInstances>,
    retries: RetryBudget,
    /// Holds the single task that watches the instances. Dropping the set cancels the task.
    follower: Mutex<JoinSet<()>>,
}

/// The latest information from the agent about the service's instances.
#[derive(Debug, Default)]
struct KnownInstances {
    selection: Arc<Selection>,
    /// The error of the most recent query for the service's instances, if that query failed.
    error: Option<Error>,
}

impl BalancedService {
    pub(crate) fn new(transport: &Transport, name: String) -> Self {
        let settings = Settings {
            read: Health(transport).service(&name),
            name,
            policy: Policy::RoundRobin,
            prefer: Prefer::Any,
            attempt_time_max: ATTEMPT_TIME_MAX,
            is_repeatable: false,
        };
        BalancedService {
            shared: Arc::new(Shared::new(settings)),
            key: None,
        }
    }

    /// Returns a balancer with changed settings, which shares no state with this one.
    fn with(self, change: impl FnOnce(Settings) -> Settings) -> Self {
        let settings = change(self.shared.settings.clone());
        BalancedService {
            shared: Arc::new(Shared::new(settings)),
            key: self.key,
        }
    }

    /// Uses only instances with this tag. If you set several tags, an instance must have them all.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").tag("v2");
    /// # Ok(()) }
    /// ```
    pub fn tag(self, tag: impl Display) -> Self {
        self.with(|settings| Settings {
            read: settings.read.option("tag", tag),
            ..settings
        })
    }

    /// Uses only instances that match an expression in Consul's filter language.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").filter("Service.Meta.stage == live");
    /// # Ok(()) }
    /// ```
    pub fn filter(self, expression: impl Into<String>) -> Self {
        self.with(|settings| Settings {
            read: settings.read.filter(expression),
            ..settings
        })
    }

    /// Sends each request to the less busy of two random instances, measured by their requests in
    /// flight. The default policy is round robin.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").least_requests();
    /// # Ok(()) }
    /// ```
    pub fn least_requests(self) -> Self {
        self.with(|settings| Settings {
            policy: Policy::LeastRequests,
            ..settings
        })
    }

    /// Prefers instances that are close to the agent. More distant instances get requests only if
    /// the close ones cannot take them.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").prefer(balanced::Prefer::Node);
    /// # Ok(()) }
    /// ```
    pub fn prefer(self, prefer: Prefer) -> Self {
        self.with(|settings| Settings { prefer, ..settings })
    }

    /// Sets how long [`BalancedService::request`] waits for each instance. The default is one
    /// minute. Prefer this to a timeout around the whole call, which cannot tell the balancer which
    /// instance is slow.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").attempt_timeout(Duration::from_secs(2));
    /// # Ok(()) }
    /// ```
    pub fn attempt_timeout(self, time: Duration) -> Self {
        self.with(|settings| Settings {
            attempt_time_max: time,
            ..settings
        })
    }

    /// Declares that all requests are idempotent, like an HTTP `GET`. A request is then retried on
    /// another instance after any failure, including when it exceeds
    /// [`BalancedService::attempt_timeout`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let search = client.balanced("search").repeatable();
    /// # Ok(()) }
    /// ```
    pub fn repeatable(self) -> Self {
        self.with(|settings| Settings {
            is_repeatable: true,
            ..settings
        })
    }

    /// Returns a handle that routes requests by `key`, such as a user name, so that equal keys go
    /// to the same instance. If an instance fails, only its own keys move. The handle is cheap
    /// enough to create for each request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instance = client.balanced("cache").key("user 7").pick().await?;
    /// # Ok(()) }
    /// ```
    pub fn key(&self, key: impl AsRef<[u8]>) -> Self {
        let seed = 0;
        BalancedService {
            shared: self.shared.clone(),
            key: Some(hash_of(key.as_ref(), seed)),
        }
    }

    /// Sends a request by calling `send` with the address (host and port) of an instance. If `send`
    /// fails and its [`Failure`] allows a retry, another instance is tried, up to three in total.
    /// In the long run, at most one request in five is retried.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let connect = |address| async move { Ok(tokio::net::TcpStream::connect(address).await?) };
    /// let stream = client.balanced("db").request(connect).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Instance`] if the last instance that was tried failed. Otherwise this fails
    /// for the same reasons as [`BalancedService::pick`].
    pub async fn request<T, F, A>(&self, mut send: F) -> Result<T, Error>
    where
        F: FnMut(String) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let Shared {
            settings, retries, ..
        } = &*self.shared;
        // Each request adds a fraction of a retry to the budget.
        retries.earn();
        let mut tried = Vec::new();
        let mut last_error = None;
        loop {
            let instance = match self.pick_other(&tried).await {
                Ok(instance) => instance,
                // The failure of the previous instance says more than the lack of another one.
                Err(error) => return Err(last_error.unwrap_or(error)),
            };
            let time_max = settings.attempt_time_max;
            let failure = match timeout(time_max, send(instance.address().to_owned())).await {
                Ok(Ok(answer)) => {
                    instance.report(RequestResult::Good);
                    return Ok(answer);
                }
                Ok(Err(failure)) => failure,
                Err(elapsed) => Failure::timed_out(time_max, elapsed),
            };

            instance.report(failure.result);
            let error = Error::Instance {
                service: settings.name.clone(),
                address: instance.address().to_owned(),
                cause: failure.cause,
            };
            tried.push(instance.target.instance.id.clone());

            let may_repeat = failure.may_repeat || settings.is_repeatable;
            if !may_repeat || tried.len() >= INSTANCES_MAX {
                return Err(error);
            }
            let is_within_budget = retries.spend();
            if !is_within_budget {
                return Err(error);
            }
            last_error = Some(error);
        }
    }

    /// Picks an instance for one request. The caller sends the request and reports its result. The
    /// first call waits up to five seconds for the agent.
    ///
    /// ```no_run
    /// # async fn run(web: tribune_client::BalancedService) -> Result<(), tribune_client::Error> {
    /// use tribune_client::balanced::RequestResult;
    ///
    /// let instance = web.pick().await?;
    /// match tokio::net::TcpStream::connect(instance.address()).await {
    ///     Ok(_stream) => instance.report(RequestResult::Good),
    ///     Err(_) => instance.report(RequestResult::Unreachable),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::NoInstance`] if no instance passes its checks, or if each one has 1024
    /// requests in flight. Also fails if the agent has never responded, or refuses the query.
    pub async fn pick(&self) -> Result<PickedInstance, Error> {
        self.pick_other(&[]).await
    }

    /// Picks an instance whose id is not in `tried`.
    async fn pick_other(&self, tried: &[String]) -> Result<PickedInstance, Error> {
        let Shared {
            settings, began, ..
        } = &*self.shared;
        let selection = self.shared.selection().await?;
        let policy = match self.key {
            Some(_) => Policy::Hash,
            None => settings.policy,
        };
        let key = self.key.unwrap_or_default();
        let request = Request {
            now: began.elapsed(),
            random: random(),
            key,
            tried,
        };
        match selection.select_by(policy, &request) {
            Some(target) => Ok(PickedInstance {
                began: *began,
                target: target.clone(),
                _open: target.begin(),
            }),
            None if selection.targets().next().is_none() => {
                Err(settings.no_instance("none passes its checks".to_owned()))
            }
            // The instances may also all be in `tried`. This message is not seen then, because
            // `request` returns the error of its last attempt instead.
            None => Err(settings.no_instance(format!("all have {OPEN_MAX} requests in flight"))),
        }
    }
}

impl fmt::Debug for BalancedService {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "BalancedService {{ name: {:?}, .. }}",
            self.shared.settings.name
        )
    }
}

/// The instance that was picked for one request. The request counts as in flight until this value
/// is dropped.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let instance = client.balanced("web").pick().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the request is over when this is dropped"]
pub struct PickedInstance {
    /// The start of the balancer's clock, which `report` needs to say when the request ended.
    began: Instant,
    target: Target,
    /// Counts the request as in flight until it is dropped.
    _open: OpenRequest,
}

impl PickedInstance {
    /// Returns the instance's host and port, such as `10.0.0.1:80` or `[::1]:80`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let url = format!("http://{}/", client.balanced("web").pick().await?.address());
    /// # Ok(()) }
    /// ```
    pub fn address(&self) -> &str {
        &self.target.instance.address
    }

    /// Tells the load balancer how the request went.
    ///
    /// An instance gets no requests for a while if it is unreachable once, or fails five times in a
    /// row. Call this after successful requests too, because a success resets the count of
    /// failures.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.balanced("web").pick().await?.report(balanced::RequestResult::Good);
    /// # Ok(()) }
    /// ```
    pub fn report(&self, result: RequestResult) {
        self.target.learn(result, self.began.elapsed());
    }
}

impl KnownInstances {
    /// Returns true if a request need not wait for the agent to send the service's instances.
    /// Either they are already known, or fetching them has failed with a permanent error.
    fn is_settled(&self) -> bool {
        if self.selection.is_known {
            return true;
        }
        self.error
            .as_ref()
            .is_some_and(|error| !error.is_transient())
    }
}

impl Settings {
    fn no_instance(&self, cause: String) -> Error {
        Error::NoInstance {
            service: self.name.clone(),
            cause,
        }
    }
}

impl Shared {
    fn new(settings: Settings) -> Self {
        Shared {
            settings,
            began: Instant::now(),
            known: watch::Sender::default(),
            retries: RetryBudget::default(),
            follower: Mutex::default(),
        }
    }

    /// Returns the current instances, after waiting for the agent's first response if necessary.
    async fn selection(&self) -> Result<Arc<Selection>, Error> {
        self.follow();
        if !self.known.borrow().is_settled() {
            let mut changes = self.known.subscribe();
            // A timeout needs no handling here, because the code below reports the last error.
            let _ = timeout(
                FIRST_READ_TIME_MAX,
                changes.wait_for(KnownInstances::is_settled),
            )
            .await;
        }

        let known = self.known.borrow();
        if known.selection.is_known {
            return Ok(known.selection.clone());
        }
        match &known.error {
            Some(error) => Err(error.clone()),
            None => {
                let cause = format!("the agent has not answered within {FIRST_READ_TIME_MAX:?}");
                Err(self.settings.no_instance(cause))
            }
        }
    }

    /// Starts the task that watches the instances, unless it is running. The task is restarted if
    /// the tokio runtime that it ran on has shut down.
    fn follow(&self) {
        let mut follower = self.follower.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove a task that has ended.
        while follower.try_join_next().is_some() {}
        if follower.is_empty() {
            follower.spawn(
                watch_instances(self.settings.clone(), self.began, self.known.clone()).boxed(),
            );
        }
    }
}

/// Watches the service forever, and publishes each change of its instances in `known`.
async fn watch_instances(settings: Settings, began: Instant, known: watch::Sender<KnownInstances>) {
    let Settings {
        read,
        policy,
        prefer,
        ..
    } = settings;
    let agent_location = match prefer {
        Prefer::Any => Instance::default(),
        _ => locate_agent(&read.transport, &known).await,
    };
    let selection_settings = SelectionSettings {
        policy,
        prefer,
        own: agent_location,
        open_max: OPEN_MAX,
        slow_start: Duration::ZERO,
    };
    let empty_selection = Arc::new(Selection::new(selection_settings));
    store_initial_selection(&known, &empty_selection);

    let transport = read.transport.clone();
    let mut changes = read.clone().watch();
    loop {
        let instances = match changes.next().await {
            Ok(change) => change.value,
            Err(error) if error.status() == Some(403) => {
                known.send_replace(KnownInstances {
                    selection: empty_selection.clone(),
                    error: Some(error),
                });
                sleep(REFUSAL_PAUSE).await;
                // Start a new watch, because the instances were cleared above. The existing watch
                // reports only changes, so it might never return the same instances again.
                changes = read.clone().watch();
                continue;
            }
            Err(error) => {
                known.send_modify(|known| known.error = Some(error));
                continue;
            }
        };
        // If the service has no healthy instance left, look up the nodes of the vanished instances.
        // If a node is still in the catalog, its instances were really deregistered. If it is gone
        // too, its agent may only be restarting, so its instances stay in use for a while.
        let vanished_nodes = known.borrow().selection.missing_nodes(&instances);
        let maybe_restarting = nodes_not_in_catalog(&transport, vanished_nodes).await;
        known.send_modify(|known| {
            let selection = Arc::new(known.selection.follow(
                &instances,
                &maybe_restarting,
                began.elapsed(),
            ));
            *known = KnownInstances {
                selection,
                error: None,
            };
        });
        sleep(UPDATE_PAUSE).await;
    }
}

/// Stores `empty`, a selection with the balancing settings but no instances, unless instances are
/// already known. Requests that are waiting for instances are not woken.
fn store_initial_selection(known: &watch::Sender<KnownInstances>, empty: &Arc<Selection>) {
    known.send_if_modified(|known| {
        if !known.selection.is_known {
            known.selection = empty.clone();
        }
        false
    });
}

/// Returns the names in `nodes` that are missing from the catalog. Their agents may only be
/// restarting, so the caller keeps using their instances for a while. A node whose lookup fails
/// gets the same benefit of the doubt, and is returned too.
async fn nodes_not_in_catalog(transport: &Transport, nodes: BTreeSet<String>) -> BTreeSet<String> {
    let mut absent = BTreeSet::new();
    for name in nodes {
        let found = Catalog(transport).node(&name).await;
        if !found.is_ok_and(|found| found.node.is_some()) {
            absent.insert(name);
        }
    }
    absent
}

/// Looks up the agent's node, zone and region, from which the distance to instances is measured.
async fn locate_agent(transport: &Transport, known: &watch::Sender<KnownInstances>) -> Instance {
    let node = next_value(&mut Agent(transport).itself().watch(), known)
        .await
        .config
        .node_name;
    let row = next_value(&mut Catalog(transport).node(&node).watch(), known)
        .await
        .node;
    let Locality { region, zone } = row.and_then(|row| row.locality).unwrap_or_default();
    Instance {
        node,
        region,
        zone,
        ..Instance::default()
    }
}

/// Retries a watch until it returns a value. Each error is published in `known`, so that waiting
/// requests can report it.
async fn next_value<T>(changes: &mut Watch<T>, known: &watch::Sender<KnownInstances>) -> T {
    loop {
        match changes.next().await {
            Ok(change) => return change.value,
            Err(error) => known.send_modify(|known| known.error = Some(error)),
        }
    }
}
