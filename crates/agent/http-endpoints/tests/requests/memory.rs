//! An API with a cluster in memory, and requests to it.

use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Method, StatusCode};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::{ProbeOutcome, ProbeRequest, Settings};
use tribune_cluster::Cluster;
use tribune_config::RuntimeConfig;
pub use tribune_fixtures::{MemoryCluster, config};
use tribune_http_api::api::lifecycle::{Lifecycle, LongWork, ReloadRequest};
use tribune_http_api::api::parts::{AgentParts, Membership, Monitoring, Security};
use tribune_http_api::route::Route;
use tribune_http_api::{Api, Call};
use tribune_http_endpoints::ROUTES;
use tribune_http_server::Reply;
use tribune_local_services::{AgentLinks, Local, Prober};
use tribune_log::Log;
use tribune_membership::LanPool;
use tribune_metrics::Registry;
use tribune_server::Identity;
use tribune_state::catalog::{CheckStatus, NodeRow};
use tribune_telemetry::Telemetry;

/// Loaded once, because some tests start thousands of agents.
pub static DEFAULT_CONFIG: LazyLock<Arc<RuntimeConfig>> = LazyLock::new(|| config(""));
static POOL_CONFIG: LazyLock<Arc<RuntimeConfig>> =
    LazyLock::new(|| config("ports { serf_lan = -1 }"));

/// The parts of a running agent, with a log without readers.
pub fn parts() -> AgentParts {
    parts_of(mpsc::channel(1).0)
}

pub fn parts_of(reload: mpsc::Sender<ReloadRequest>) -> AgentParts {
    // One log for all: it has a thread of its own.
    static LOG: OnceLock<Log> = OnceLock::new();
    let log = LOG.get_or_init(|| log("info")).clone();
    let telemetry = Telemetry::new(Registry::new(), &DEFAULT_CONFIG.telemetry, "machine");
    AgentParts {
        membership: Membership::new(String::new(), pool(), Arc::default()),
        security: Security::default(),
        monitoring: Monitoring::new(log, telemetry),
        lifecycle: Lifecycle::new(reload),
        long_work: LongWork(Handle::current()),
    }
}

pub fn log(level: &str) -> Log {
    Log::open(&config(&format!("log_level = {level:?}")).log).unwrap()
}

/// A gossip pool with only this agent.
pub fn pool() -> Arc<LanPool> {
    Arc::new(LanPool::start(&POOL_CONFIG, &Identity::fresh(None), None).unwrap())
}

pub fn api(hcl: &str) -> Arc<Api> {
    api_of(config(hcl), Arc::new(MemoryCluster::new()))
}

pub fn api_of(config: Arc<RuntimeConfig>, cluster: Arc<dyn Cluster>) -> Arc<Api> {
    Arc::new(Api::new(ROUTES, config, cluster, None, parts()))
}

/// An agent with an API, a cluster in memory, and a TTL check `t`. All its probes pass.
pub struct Agent {
    pub api: Arc<Api>,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Agent {
    pub async fn start() -> Agent {
        Agent::start_with(parts()).await
    }

    pub async fn start_with(parts: AgentParts) -> Agent {
        Agent::serving(ROUTES, parts).await
    }

    pub async fn serving(routes: &'static [Route], parts: AgentParts) -> Agent {
        Agent::in_cluster(routes, parts, Arc::new(MemoryCluster::new())).await
    }

    pub async fn in_cluster(
        routes: &'static [Route],
        parts: AgentParts,
        cluster: Arc<dyn Cluster>,
    ) -> Agent {
        let node = NodeRow {
            node: "node1".into(),
            address: "127.0.0.1".into(),
            datacenter: "dc1".into(),
            ..NodeRow::default()
        };
        let shutdown = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let settings = Settings::for_node(node, [7; 32]);
        let stop = shutdown.clone();
        let local = Local::start(
            settings,
            None,
            cluster.clone(),
            AgentLinks::default(),
            Arc::new(AlwaysPassing),
            stop,
            &mut tasks,
        );
        let api = Api::new(routes, DEFAULT_CONFIG.clone(), cluster, local.ok(), parts);
        let agent = Agent {
            api: Arc::new(api),
            shutdown,
            tasks,
        };
        let check = r#"{"ID":"t","Name":"t","TTL":"10s"}"#;
        assert_eq!(
            ask(&agent.api, "PUT /v1/agent/check/register", check)
                .await
                .0,
            200
        );
        agent
    }

    /// An agent that keeps no services and checks of its own, and is not in the catalog.
    pub fn without_registrations(routes: &'static [Route]) -> Agent {
        let cluster = Arc::new(MemoryCluster::new());
        let api = Api::new(routes, DEFAULT_CONFIG.clone(), cluster, None, parts());
        Agent {
            api: Arc::new(api),
            shutdown: CancellationToken::new(),
            tasks: JoinSet::new(),
        }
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
        Box::pin(async { ProbeOutcome::new(CheckStatus::Passing, "well".into()) })
    }
}

/// Sends one request with a raw target.
pub async fn send(api: &Arc<Api>, method: Method, target: &str, body: &[u8]) -> Reply {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let call = Call::in_process(method, query, Bytes::copy_from_slice(body));
    tribune_http_api::answer(api, path, call).await
}

/// The same, as status and text.
pub async fn ask(api: &Arc<Api>, request: &str, body: &str) -> (u16, String) {
    let (method, target) = request.split_once(' ').unwrap();
    let reply = send(api, method.parse().unwrap(), target, body.as_bytes()).await;
    (
        reply.status.as_u16(),
        String::from_utf8_lossy(&reply.body).into_owned(),
    )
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
