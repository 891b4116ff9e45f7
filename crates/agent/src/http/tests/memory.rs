//! A cluster in memory for tests of the HTTP API: one server with the real state, without a log.
//! Invariant: a write is applied before its answer.

use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::HeaderMap;
use hyper::{Method, StatusCode};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::{ProbeOutcome, ProbeRequest, Settings};
use tribune_config::{AgentArgs, Machine, RuntimeConfig, load};
use tribune_runtime::Cluster;
use tribune_runtime::cluster::{
    ClusterError, Memory, NoMemory, Pending, Read, Signal, SignalOutcome, Status, Write,
};
use tribune_runtime::local::{CatalogAccess, Local, Prober};
use tribune_runtime::metrics::Registry;
use tribune_runtime::server::Identity;
use tribune_runtime::shared::{CountedAnswer, SharedAnswer};
use tribune_state::catalog::{CheckStatus, NodeRow};
use tribune_state::session::SessionCommand;
use tribune_state::{
    Caller, Command, Entry, LogIndex, Outcome, Query, Rights, SessionId, Stamp, Store, View,
};

use crate::http::operation::{Operation, ReloadRequest};
use crate::http::wire::body::RequestBody;
use crate::http::wire::memory::Transfer;
use crate::http::wire::params::Params;
use crate::http::{Api, Call, Reply};
use crate::log::{self, Log};
use crate::pool::LanPool;
use crate::telemetry::Telemetry;

pub struct MemoryCluster {
    inner: Mutex<(Store, u64)>,
    pub has_leader: bool,
    /// False for an agent that has to ask the cluster for everything.
    pub has_memory: bool,
    /// While this is true, answers to reads are made but do not arrive.
    pub holds_answers: watch::Sender<bool>,
}

impl MemoryCluster {
    pub fn new() -> Self {
        MemoryCluster::of(Store::default())
    }

    pub fn view(&self) -> View {
        self.inner.lock().unwrap().0.view()
    }

    /// A cluster with this state.
    pub fn of(store: Store) -> Self {
        let (inner, holds_answers) = (Mutex::new((store, 10)), watch::Sender::default());
        MemoryCluster { inner, has_leader: true, has_memory: true, holds_answers }
    }
}

fn known(datacenter: Option<&String>) -> Result<(), ClusterError> {
    if datacenter.is_some() { Err(ClusterError::NoPathToDatacenter) } else { Ok(()) }
}

impl Cluster for MemoryCluster {
    fn propose(
        &self,
        mut command: Command,
        write: Write,
    ) -> Pending<'_, Result<Outcome, ClusterError>> {
        Box::pin(async move {
            known(write.datacenter.as_ref())?;
            if let Command::Session(SessionCommand::Create(create)) = &mut command {
                create.id = SessionId(uuid::Uuid::new_v4());
            }
            let mut inner = self.inner.lock().unwrap();
            inner.1 += 1;
            let at = LogIndex(inner.1);
            let entry = Entry { at, stamp: Stamp::default(), command };
            Ok(inner.0.apply(&entry).outcome)
        })
    }

    fn ask(
        &self,
        query: Query,
        read: Read,
    ) -> Pending<'_, Result<Arc<SharedAnswer>, ClusterError>> {
        Box::pin(async move {
            known(read.datacenter.as_ref())?;
            let answer = self.view().answer(&query, &Rights::All);
            self.holds_answers.subscribe().wait_for(|holds| !holds).await.map(drop).unwrap();
            Ok(Arc::new(SharedAnswer::from(CountedAnswer::from(answer))))
        })
    }

    fn signal(
        &self,
        signal: Signal,
        _: Caller,
    ) -> Pending<'_, Result<SignalOutcome, ClusterError>> {
        Box::pin(async move {
            let found = match signal {
                Signal::ReportUsage(_) | Signal::Usage(_) => false,
                Signal::Relay(_) | Signal::Election => return Err(ClusterError::UnknownRequest),
                Signal::Tokens => return Ok(SignalOutcome::Tokens(Vec::new())),
                Signal::Report(_) | Signal::ReportTokens(..) => true,
                Signal::Reports { .. } | Signal::Failures => {
                    return Ok(SignalOutcome::Reports(Vec::new(), None));
                }
                Signal::Members { .. } => return Ok(SignalOutcome::Members(Vec::new())),
                Signal::SessionRenew(id) => self.view().sessions().get(id).is_some(),
                Signal::Coordinate(update) => {
                    let command = Command::Coordinate(vec![*update]);
                    self.propose(command, Write::default()).await?;
                    true
                }
                // There is no other server.
                Signal::TransferLeadership { .. } => false,
            };
            Ok(if found { SignalOutcome::Done } else { SignalOutcome::NotFound })
        })
    }

    fn memory(&self, _: &Caller) -> Arc<dyn Memory> {
        if self.has_memory {
            Arc::new((Arc::new(self.view()), Rights::All))
        } else {
            Arc::new(NoMemory)
        }
    }

    fn status(&self) -> Status {
        Status {
            leader: self.has_leader.then(|| "127.0.0.1:8300".into()),
            peers: vec!["127.0.0.1:8300".into()],
            is_leader: true,
            ..Status::default()
        }
    }
}

/// The configuration of an agent with these settings. Its answers are compact.
pub fn config(hcl: &str) -> Arc<RuntimeConfig> {
    let hcl = vec!["node_name = \"node1\"".to_owned(), hcl.to_owned()];
    let args = AgentArgs { dev: true, hcl, ..AgentArgs::default() };
    let config = load(&args, &Machine).unwrap().config;
    Arc::new(RuntimeConfig { dev: false, ..config })
}

/// Loaded once, because some tests start thousands of agents.
static DEFAULT_CONFIG: LazyLock<Arc<RuntimeConfig>> = LazyLock::new(|| config(""));

/// The parts of a running agent, with a log without readers.
pub fn operation() -> Operation {
    operation_of(mpsc::channel(1).0)
}

pub fn operation_of(reload: mpsc::Sender<ReloadRequest>) -> Operation {
    // One log for all: it has a thread of its own.
    static LOG: OnceLock<Log> = OnceLock::new();
    let log = LOG.get_or_init(log::tests::quiet).clone();
    let telemetry = Telemetry::new(Registry::new(), &config("").telemetry, "machine").into();
    Operation::new(("node1", String::new()), pool(), log, telemetry, reload, Handle::current())
}

/// A gossip pool with only this agent.
pub fn pool() -> Arc<LanPool> {
    let config = config("ports { serf_lan = -1 }");
    Arc::new(LanPool::start(&config, &Identity::fresh(None), None).unwrap())
}

pub fn api(hcl: &str) -> Arc<Api> {
    Arc::new(Api::new(config(hcl), Arc::new(MemoryCluster::new()), None, operation()))
}

/// An agent with an API, a cluster in memory, and a TTL check `t`. All its probes pass.
pub struct Agent {
    pub api: Arc<Api>,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Agent {
    pub async fn start() -> Agent {
        Agent::start_with(operation()).await
    }

    pub async fn start_with(operation: Operation) -> Agent {
        let node = NodeRow {
            node: "node1".into(),
            address: "127.0.0.1".into(),
            datacenter: "dc1".into(),
            ..NodeRow::default()
        };
        let cluster = Arc::new(MemoryCluster::new());
        let (shutdown, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let settings = Settings::for_node(node, [7; 32]);
        let stop = shutdown.clone();
        let local = Local::start(
            settings,
            None,
            cluster.clone(),
            CatalogAccess::default(),
            Arc::new(AlwaysPassing),
            stop,
            &mut tasks,
        );
        let api = Api::new(DEFAULT_CONFIG.clone(), cluster, local.ok(), operation);
        let agent = Agent { api: Arc::new(api), shutdown, tasks };
        let check = r#"{"ID":"t","Name":"t","TTL":"10s"}"#;
        assert_eq!(ask(&agent.api, "PUT /v1/agent/check/register", check).await.0, 200);
        agent
    }

    pub async fn stop(mut self) {
        self.shutdown.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }
}

struct AlwaysPassing;

impl Prober for AlwaysPassing {
    fn probe(&self, _: ProbeRequest) -> BoxFuture<'static, ProbeOutcome> {
        Box::pin(async { ProbeOutcome { status: CheckStatus::Passing, output: "well".into() } })
    }
}

/// Sends one request with a raw target.
pub async fn send(api: &Arc<Api>, method: Method, target: &str, body: &[u8]) -> Reply {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let call = Call {
        notes: Default::default(),
        caller: Default::default(),
        method,
        rest: Vec::new(),
        query: query.to_owned(),
        params: Params::parse(query),
        headers: HeaderMap::new(),
        body: RequestBody::Whole(Bytes::copy_from_slice(body)),
        transfer: Arc::new(Transfer::new(Ipv4Addr::LOCALHOST.into())),
    };
    api.clone().answer(path, call).await
}

/// The same, as status and text.
pub async fn ask(api: &Arc<Api>, request: &str, body: &str) -> (u16, String) {
    let (method, target) = request.split_once(' ').unwrap();
    let reply = send(api, method.parse().unwrap(), target, body.as_bytes()).await;
    (reply.status.as_u16(), String::from_utf8_lossy(&reply.body).into_owned())
}

/// Sends requests one after the other and checks each answer's status and, unless it is `*`, text.
pub async fn script(api: &Arc<Api>, exchanges: &[(&str, &str, StatusCode, &str)]) {
    for (request, body, status, text) in exchanges {
        let (found_status, found_text) = ask(api, request, body).await;
        assert_eq!(found_status, status.as_u16(), "{request}: {found_text}");
        if *text != "*" {
            assert_eq!(found_text.trim_end(), *text, "{request}");
        }
    }
}
