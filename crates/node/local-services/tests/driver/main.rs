//! The driver with a test cluster and a test prober, on tokio's paused clock.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod heartbeat;
mod outcomes;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::{
    Declarations, DeclaredService, Follow, Input, ProbeOutcome, ProbeRequest, Request,
    RequestError, SeenIndexes, Settings, TtlUpdate,
};
use tribune_cluster::shared_answer::{CountedAnswer, SharedAnswer};
use tribune_cluster::{
    Cluster, ClusterError, ClusterStatus, Consistency, Memory, Pending, Read, Signal,
    SignalOutcome, Status, Upkeep, Write,
};
use tribune_fixtures::log::TestLog;
use tribune_local_services::{
    AgentLinks, ChecksByService, Local, LocalRows, NodeWatches, Prober, RemovedService,
};
use tribune_state::catalog::{CheckRow, CheckStatus, NodeRow};
use tribune_state::ids::{Index, LogIndex};
use tribune_state::{Caller, Command, Entry, Outcome, Permissions, Query, Stamp, Store, View};

#[derive(Default)]
struct OneServer {
    store: Mutex<Store>,
    /// The error with which every write fails.
    write_error: Mutex<Option<ClusterError>>,
}

impl OneServer {
    fn view(&self) -> View {
        self.store.lock().unwrap().view()
    }
}

impl Cluster for OneServer {
    fn propose(&self, command: Command, _: Write) -> Pending<'_, Result<Outcome, ClusterError>> {
        if let Some(error) = self.write_error.lock().unwrap().clone() {
            return Box::pin(async { Err(error) });
        }
        let mut store = self.store.lock().unwrap();
        let at = LogIndex(store.at().0 + 1);
        let applied = store.apply(&Entry {
            at,
            stamp: Stamp::default(),
            command,
        });
        Box::pin(async move { Ok(applied.outcome) })
    }

    fn ask(&self, query: Query, _: Read) -> Pending<'_, Result<Arc<SharedAnswer>, ClusterError>> {
        let answer = self.view().answer(&query, &Permissions::All);
        Box::pin(async move { Ok(Arc::new(CountedAnswer::from(answer).into())) })
    }

    fn signal(&self, _: Signal, _: Caller) -> Pending<'_, Result<SignalOutcome, ClusterError>> {
        Box::pin(async { Err(ClusterError::NoLeader) })
    }

    fn memory(&self, _: &Caller) -> Arc<dyn Memory> {
        Arc::new((Arc::new(self.view()), Permissions::All))
    }

    fn permissions(
        &self,
        _: Caller,
        _: Consistency,
    ) -> Pending<'_, Result<Permissions, ClusterError>> {
        Box::pin(async { Ok(Permissions::All) })
    }
}

impl ClusterStatus for OneServer {
    fn status(&self) -> Status {
        Status::default()
    }
}

impl Upkeep for OneServer {}

/// Every probe passes, or never ends.
struct Fixed {
    ends: bool,
}

impl Prober for Fixed {
    fn probe(&self, _: ProbeRequest) -> BoxFuture<'static, ProbeOutcome> {
        let ends = self.ends;
        Box::pin(async move {
            if !ends {
                std::future::pending::<()>().await;
            }
            ProbeOutcome::new(CheckStatus::Passing, "well".into())
        })
    }
}

fn settings() -> Settings {
    let node = NodeRow {
        node: "node1".into(),
        address: "127.0.0.1".into(),
        datacenter: "dc1".into(),
        ..NodeRow::default()
    };
    Settings::for_node(node, [3; 32])
}

struct Agent {
    local: Local,
    cluster: Arc<OneServer>,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Agent {
    fn start(data_dir: Option<&Path>, ends: bool) -> Agent {
        Agent::start_with(settings(), data_dir, ends)
    }

    fn start_with(settings: Settings, data_dir: Option<&Path>, ends: bool) -> Agent {
        let cluster = Arc::new(OneServer::default());
        let shutdown = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let prober = Arc::new(Fixed { ends });
        let stop = shutdown.clone();
        let local = Local::start(
            settings,
            data_dir,
            cluster.clone(),
            AgentLinks::default(),
            prober,
            stop,
            &mut tasks,
        )
        .unwrap();
        Agent {
            local,
            cluster,
            shutdown,
            tasks,
        }
    }

    async fn register(&self, body: &str) {
        let definition = serde_json::from_str(body).unwrap();
        let request = Request::RegisterService {
            definition,
            replace_existing_checks: false,
        };
        self.local.request(request).await.unwrap();
    }

    /// Waits until readers see this status.
    async fn until(&self, check: &str, status: &str) {
        let mut changed = self.local.changed();
        while self
            .local
            .checks()
            .get(check)
            .is_none_or(|row| row.status.as_str() != status)
        {
            changed.changed().await.unwrap();
        }
    }

    async fn stop(mut self) {
        self.shutdown.cancel();
        while self.tasks.join_next().await.is_some() {}
    }
}

const BODY: &str = r#"{"Name":"s","Port":80,"Check":{"Interval":"10s"}}"#;

#[tokio::test(start_paused = true)]
async fn a_registered_service_is_in_the_catalog_and_its_check_runs() {
    let agent = Agent::start(None, true);
    agent.register(BODY).await;
    let view = agent.cluster.view();
    assert!(
        view.catalog()
            .service(&"node1".into(), &"s".into())
            .is_some()
    );
    assert_eq!(agent.local.service("s").unwrap().port, 80);
    agent.until("service:s", "passing").await;
    assert_eq!(agent.local.checks_by_service().concerning("s").len(), 1);
    agent
        .local
        .request(Request::DeregisterService("s".into()))
        .await
        .unwrap();
    assert!(agent.local.services().is_empty() && agent.local.service("s").is_none());
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_its_own_service_outdates_a_row() {
    let agent = Agent::start(None, true);
    agent.register(BODY).await;
    for is_removed in [false, true] {
        let row = agent.local.service("s").unwrap();
        let mut waiting = std::pin::pin!(agent.local.outdated(&row));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        agent.register(r#"{"Name":"other"}"#).await;
        assert_eq!(waiting.as_mut().now_or_never(), None);
        if is_removed {
            agent
                .local
                .request(Request::DeregisterService("s".into()))
                .await
                .unwrap();
        } else {
            agent.register(r#"{"Name":"s","Port":81}"#).await;
        }
        assert_eq!(waiting.now_or_never(), Some(()));
        assert_eq!(agent.local.outdated(&row).now_or_never(), Some(()));
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_leaves_the_catalog_alone_from_its_first_read_on() {
    let first = Agent::start(None, true);
    first.register(BODY).await;
    let (holder, name_holder) = watch::channel(Some(([10, 0, 0, 9], 8301).into()));
    let access = AgentLinks {
        name_holder,
        ..AgentLinks::default()
    };
    let cluster = first.cluster.clone();
    let prober = Arc::new(Fixed { ends: true });
    first.stop().await;
    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let _duplicate = Local::start(
        settings(),
        None,
        cluster.clone(),
        access,
        prober,
        stop,
        &mut tasks,
    )
    .unwrap();
    let has_service = async || {
        let _ = tokio::time::timeout(Duration::from_secs(60), holder.closed()).await;
        cluster
            .view()
            .catalog()
            .service(&"node1".into(), &"s".into())
            .is_some()
    };
    assert!(has_service().await);
    holder.send_replace(None);
    assert!(!has_service().await);
}

#[tokio::test(start_paused = true)]
async fn a_start_logs_each_registration_once_and_many_as_their_number() {
    let (log, _guard) = TestLog::start();
    let start = async |services: usize| {
        let service = |body: &str| DeclaredService {
            definition: serde_json::from_str(body).unwrap(),
            source: String::new(),
        };
        let body = |n| format!(r#"{{"Name":"web","ID":"web{n}","Check":{{"TTL":"1h"}}}}"#);
        let services = (0..services).map(|n| service(&body(n))).collect();
        let declared = Declarations {
            services,
            checks: Vec::new(),
        };
        let agent = Agent::start_with(
            Settings {
                declared,
                ..settings()
            },
            None,
            true,
        );
        agent.local.request(Request::SyncNow).await.unwrap();
        agent.stop().await;
    };
    start(1).await;
    let one = [
        r#"INFO message=service registered service="web0" name="web""#,
        r#"INFO message=check registered service="web0" check="service:web0""#,
    ];
    assert_eq!(log.with("registered"), one);
    start(3000).await;
    let many = [
        "INFO message=check registered count=3000",
        "INFO message=service registered count=3000",
    ];
    assert_eq!(log.with("registered")[one.len()..], many);
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_never_ends_is_cancelled() {
    let agent = Agent::start(None, false);
    agent.register(BODY).await;
    let probe_ends = async {
        let mut changed = agent.local.changed();
        while agent.local.checks()["service:s"].output.is_empty() {
            changed.changed().await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(60), probe_ends)
        .await
        .unwrap();
    agent.stop().await;
}

#[tokio::test]
async fn alias_checks_with_the_same_indexes_share_one_read() {
    let cluster: Arc<dyn Cluster> = Arc::new(OneServer::default());
    let mut watches = NodeWatches::default();
    let after = |index| SeenIndexes {
        node: Index(index),
        checks: Index(index),
    };
    let at = [
        ("a", "n", 0),
        ("b", "n", 0),
        ("c", "n", 7),
        ("d", "m", 0),
        ("e", "n", 0),
    ];
    for (check, node, index) in at {
        let check = check.into();
        let node = node.into();
        watches.begin(
            &cluster,
            Follow {
                check,
                generation: 3,
                node,
                after: after(index),
            },
            Caller::Anonymous,
        );
    }
    let mut groups = Vec::new();
    while !watches.is_empty() {
        let mut group = Vec::new();
        for input in watches.next().await {
            let Input::Followed(followed) = input else {
                panic!("{input:?}")
            };
            assert!(followed.generation == 3 && followed.found.is_ok());
            group.push(followed.check.to_string());
        }
        groups.push(group.concat());
    }
    groups.sort();
    assert_eq!(groups, ["abe", "c", "d"]);
    // Each check can read again.
    let again = Follow {
        check: "a".into(),
        generation: 4,
        node: "n".into(),
        after: after(0),
    };
    watches.begin(&cluster, again, Caller::Anonymous);
    assert_eq!(watches.next().await.len(), 1);
}

#[tokio::test]
async fn registrations_survive_a_stop() {
    let path = std::env::temp_dir().join(format!("registrations-{}", std::process::id()));
    let agent = Agent::start(Some(&path), true);
    agent
        .register(r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t"}}"#)
        .await;
    let check = "t".into();
    let status = CheckStatus::Warning;
    let output = "so so".into();
    let update = Request::UpdateTtl(TtlUpdate {
        check,
        status,
        output,
    });
    agent.local.request(update).await.unwrap();
    agent.stop().await;
    let again = Agent::start(Some(&path), true);
    again.until("t", "warning").await;
    assert_eq!(again.local.checks()["t"].output, "so so");
    again.stop().await;
    std::fs::remove_dir_all(&path).unwrap();
}

#[tokio::test]
async fn requests_after_shutdown_return_an_error() {
    let agent = Agent::start(None, true);
    let local = agent.local.clone();
    agent.stop().await;
    assert_eq!(
        local.request(Request::SyncNow).await,
        Err(RequestError::Stopping)
    );
}

#[test]
fn the_oldest_removals_are_forgotten() {
    let mut published = LocalRows::default();
    for n in 0..100 {
        let name = format!("{n}-{}", "x".repeat(1000));
        published.remember(RemovedService {
            id: name.as_str().into(),
            name: name.as_str().into(),
            check: "c".into(),
            at: Instant::now(),
        });
    }
    let kept = published.removals();
    assert!((20..33).contains(&kept.len()), "{}", kept.len());
    assert!(kept.back().unwrap().id.as_str().starts_with("99-"));
}

#[test]
fn a_service_is_concerned_by_its_own_checks_and_the_checks_of_the_node() {
    let rows = [("a", "web"), ("b", ""), ("c", "db"), ("d", "web")].map(|(id, service)| {
        Arc::new(CheckRow {
            id: id.into(),
            service_id: service.into(),
            ..CheckRow::default()
        })
    });
    let checks = ChecksByService::new(rows.iter());
    for (service, expected) in [("web", "abd"), ("db", "bc"), ("other", "b")] {
        let found = checks.concerning(service);
        let ids: String = found.iter().map(|check| check.id.as_str()).collect();
        assert_eq!(ids, expected);
    }
}
