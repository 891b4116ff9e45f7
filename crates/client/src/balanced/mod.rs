//! Requests of this program to a service: picks an instance for each one, and learns from the
//! outcome. The program sends the requests itself, and `tribune_balancer_core` decides.
//! Invariant: while the agent cannot be reached, the last known instances stay. They are dropped
//! when the agent refuses the token, because no deregistration would arrive any more.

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

/// A service whose healthy instances share the requests of this program; see
/// [`crate::Client::balanced`].
///
/// Keep it for all requests: it follows the instances from the first request on, and avoids those
/// that fail. Clones are cheap and share what they know. An option makes a service that has learned
/// nothing yet, so set the options first.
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
    /// The hash of the key that decides.
    key: Option<u64>,
}

#[derive(Clone)]
struct Settings {
    name: String,
    read: Read<Vec<CheckServiceNode>>,
    policy: Policy,
    prefer: Prefer,
    attempt_time_max: Duration,
    is_repeatable: bool,
}

/// What all clones share.
struct Shared {
    settings: Settings,
    began: Instant,
    known: watch::Sender<Known>,
    retries: RetryBudget,
    /// At most one task, which ends with this.
    follower: Mutex<JoinSet<()>>,
}

/// What the agent has said about the instances.
#[derive(Debug, Default)]
struct Known {
    selection: Arc<Selection>,
    /// Why the last answer is missing.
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

    fn with(self, change: impl FnOnce(Settings) -> Settings) -> Self {
        let settings = change(self.shared.settings.clone());
        BalancedService {
            shared: Arc::new(Shared::new(settings)),
            key: self.key,
        }
    }

    /// Only instances with this tag. Of several tags, they need all.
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

    /// Only instances for which an expression of Consul's filter language is true.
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

    /// Of two random instances, the one with fewer requests under way gets the next. Without this,
    /// they get requests in turn.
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

    /// Instances close to the agent first. Others get requests only if those cannot take them.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let web = client.balanced("web").prefer(balanced::Prefer::Node);
    /// # Ok(()) }
    /// ```
    pub fn prefer(self, prefer: Prefer) -> Self {
        self.with(|settings| Settings { prefer, ..settings })
    }

    /// How long [`BalancedService::request`] waits for one instance: one minute without this. A
    /// limit around the whole request would not show which instance is slow.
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

    /// The requests do no harm if they are carried out twice, as a GET. Whatever fails, another
    /// instance gets the request, also if there is no answer within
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

    /// The same service for requests with a key, such as the name of a user: those with the same
    /// key go to the same instance. If it fails, only its keys move. Cheap, for each request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instance = client.balanced("cache").key("user 7").pick().await?;
    /// # Ok(()) }
    /// ```
    pub fn key(&self, key: impl AsRef<[u8]>) -> Self {
        BalancedService {
            shared: self.shared.clone(),
            key: Some(hash_of(key.as_ref(), 0)),
        }
    }

    /// Sends a request: calls `send` with the address (host and port) of an instance. If that
    /// fails and the [`Failure`] allows it, another instance gets the request, up to three in
    /// total. In the long run, at most one of five requests is repeated.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let connect = |address| async move { Ok(tokio::net::TcpStream::connect(address).await?) };
    /// let stream = client.balanced("db").request(connect).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Instance`]: the last instance failed. Otherwise as [`BalancedService::pick`].
    pub async fn request<T, F, A>(&self, mut send: F) -> Result<T, Error>
    where
        F: FnMut(String) -> A,
        A: Future<Output = Result<T, Failure>>,
    {
        let Shared {
            settings, retries, ..
        } = &*self.shared;
        retries.earn();
        let mut tried = Vec::new();
        let mut last = None;
        loop {
            let instance = match self.pick_other(&tried).await {
                Ok(instance) => instance,
                Err(error) => return Err(last.unwrap_or(error)),
            };
            let time_max = settings.attempt_time_max;
            let failure = match timeout(time_max, send(instance.address().to_owned())).await {
                Ok(Ok(answer)) => {
                    instance.report(RequestResult::Good);
                    return Ok(answer);
                }
                Ok(Err(failure)) => failure,
                Err(elapsed) => Failure::late(time_max, elapsed),
            };
            instance.report(failure.result);
            let error = Error::Instance {
                service: settings.name.clone(),
                address: instance.address().to_owned(),
                cause: failure.cause,
            };
            tried.push(instance.target.instance.id.clone());
            let may_repeat = failure.may_repeat || settings.is_repeatable;
            if !may_repeat || tried.len() >= INSTANCES_MAX || !retries.spend() {
                return Err(error);
            }
            last = Some(error);
        }
    }

    /// Picks an instance for a request that the caller sends, and reports on, itself. The first
    /// call waits up to five seconds for the agent.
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
    /// [`Error::NoInstance`]: none passes its checks, or all have 1024 requests in flight. Or the
    /// agent has never answered, or refuses to.
    pub async fn pick(&self) -> Result<PickedInstance, Error> {
        self.pick_other(&[]).await
    }

    /// An instance that is not among those with these ids.
    async fn pick_other(&self, tried: &[String]) -> Result<PickedInstance, Error> {
        let Shared {
            settings, began, ..
        } = &*self.shared;
        let selection = self.shared.selection().await?;
        let policy = if self.key.is_some() {
            Policy::Hash
        } else {
            settings.policy
        };
        let key = self.key.unwrap_or_default();
        let request = Request {
            now: began.elapsed(),
            random: random(),
            key,
            tried,
        };
        match selection.select_by(policy, &request) {
            Some(target) => {
                let (began, target, open) = (*began, target.clone(), target.begin());
                Ok(PickedInstance {
                    began,
                    target,
                    _open: open,
                })
            }
            None if selection.targets().next().is_none() => {
                Err(settings.no_instance("none passes its checks".to_owned()))
            }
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

/// An instance for one request, which counts as under way until this is dropped.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let instance = client.balanced("web").pick().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the request is over when this is dropped"]
pub struct PickedInstance {
    began: Instant,
    target: Target,
    _open: OpenRequest,
}

impl PickedInstance {
    /// A host and a port, such as `10.0.0.1:80` or `[::1]:80`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let url = format!("http://{}/", client.balanced("web").pick().await?.address());
    /// # Ok(()) }
    /// ```
    pub fn address(&self) -> &str {
        &self.target.instance.address
    }

    /// Says how the request went. Report successes too: an instance that is unreachable once, or
    /// fails five times without a success in between, gets no requests for a while.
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

    /// The instances. Before the first answer, this waits for it.
    async fn selection(&self) -> Result<Arc<Selection>, Error> {
        self.follow();
        let is_final = |error: &Error| !error.is_transient();
        let is_decided =
            |known: &Known| known.selection.is_known || known.error.as_ref().is_some_and(is_final);
        if !is_decided(&self.known.borrow()) {
            let mut changes = self.known.subscribe();
            // Without an answer in time, the last error is the reason.
            let _ = timeout(FIRST_READ_TIME_MAX, changes.wait_for(is_decided)).await;
        }
        let known = self.known.borrow();
        match &known.error {
            _ if known.selection.is_known => Ok(known.selection.clone()),
            Some(error) => Err(error.clone()),
            None => {
                let cause = format!("the agent has not answered within {FIRST_READ_TIME_MAX:?}");
                Err(self.settings.no_instance(cause))
            }
        }
    }

    /// Starts the task that follows the instances, also again if it ended with its runtime.
    fn follow(&self) {
        let mut follower = self.follower.lock().unwrap_or_else(PoisonError::into_inner);
        while follower.try_join_next().is_some() {}
        if follower.is_empty() {
            follower.spawn(follow(self.settings.clone(), self.began, self.known.clone()).boxed());
        }
    }
}

/// Reads the instances now and at each change, forever.
async fn follow(settings: Settings, began: Instant, known: watch::Sender<Known>) {
    let Settings {
        read,
        policy,
        prefer,
        ..
    } = settings;
    let own_place = match prefer {
        Prefer::Any => Instance::default(),
        _ => place_of_agent(&read.transport, &known).await,
    };
    let open_max = OPEN_MAX;
    let slow_start = Duration::ZERO;
    let settings = SelectionSettings {
        policy,
        prefer,
        own: own_place,
        open_max,
        slow_start,
    };
    let empty = Arc::new(Selection::new(settings));
    known.send_if_modified(|known| {
        if !known.selection.is_known {
            known.selection = empty.clone();
        }
        false
    });
    let transport = read.transport.clone();
    let mut changes = read.clone().watch();
    loop {
        let rows = match changes.next().await {
            Ok(change) => change.value,
            Err(error) if error.status() == Some(403) => {
                known.send_replace(Known {
                    selection: empty.clone(),
                    error: Some(error),
                });
                sleep(REFUSAL_PAUSE).await;
                // The old watch would not repeat the answer that it gave before the refusal.
                changes = read.clone().watch();
                continue;
            }
            Err(error) => {
                known.send_modify(|known| known.error = Some(error));
                continue;
            }
        };
        let missing = known.borrow().selection.missing_nodes(&rows);
        let left = left_nodes(&transport, missing).await;
        known.send_modify(|known| {
            let selection = Arc::new(known.selection.follow(&rows, &left, began.elapsed()));
            *known = Known {
                selection,
                error: None,
            };
        });
        sleep(UPDATE_PAUSE).await;
    }
}

/// Returns the given nodes that have left the cluster, as far as the agent says.
async fn left_nodes(transport: &Transport, nodes: BTreeSet<String>) -> BTreeSet<String> {
    let mut left = BTreeSet::new();
    for name in nodes {
        let found = Catalog(transport).node(&name).await;
        if !found.is_ok_and(|found| found.node.is_some()) {
            left.insert(name);
        }
    }
    left
}

/// The node, the zone and the region of the agent.
async fn place_of_agent(transport: &Transport, known: &watch::Sender<Known>) -> Instance {
    let node = next(&mut Agent(transport).itself().watch(), known)
        .await
        .config
        .node_name;
    let row = next(&mut Catalog(transport).node(&node).watch(), known)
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

/// The next value. Errors are kept for those who wait, and the watch tries again.
async fn next<T>(changes: &mut Watch<T>, known: &watch::Sender<Known>) -> T {
    loop {
        match changes.next().await {
            Ok(change) => return change.value,
            Err(error) => known.send_modify(|known| known.error = Some(error)),
        }
    }
}

/// An instance with this many requests under way gets no more.
const OPEN_MAX: u32 = 1024;
/// The instances that get a request at most, one after another.
const INSTANCES_MAX: usize = 3;
/// Longer than most requests take. An instance that never answers must not hold them forever.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(60);
/// The first read of the catalog takes longer only if no server can be reached.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(5);
/// A token that was refused is tried again after this time.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// Changes that follow each other faster are read together.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);
