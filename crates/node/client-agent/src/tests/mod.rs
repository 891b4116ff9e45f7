//! Tests of a client agent with real servers over the loopback.

mod access;

use std::net::TcpListener;
use std::time::Instant;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_cluster::{
    Cluster, ClusterError, ClusterLimits, ClusterStatus as _, Consistency, LimitMode, Read,
    Upkeep as _, Wait, Write,
};
use tribune_fixtures::kv::{get, put, value};
use tribune_fixtures::pool::access_with_old;
use tribune_pki::built_in;
use tribune_rpc::{CLIENT_AGENTS, PROTOCOL, agent_message, frame};
use tribune_server::{Identity, RpcConfig, Server, ServerConfig, ServerControl};
use tribune_state::catalog::{NodeRow, Register};
use tribune_state::kv::{KvBody, KvCommand, KvQuery};
use tribune_state::txn::{KvOp, TxnCommand, TxnOp};
use tribune_state::{Body, Caller, Command, Index, Outcome, Query, Source};
use uuid::Uuid;

use super::*;

const SERVER_WAIT: Duration = Duration::from_millis(500);
/// For tests in which no request is meant to time out.
const LONG_WAIT: Duration = Duration::from_secs(7);

fn config() -> ServerConfig {
    let node = NodeRow {
        node: "node1".into(),
        address: "127.0.0.1".into(),
        datacenter: "dc1".into(),
        ..NodeRow::default()
    };
    ServerConfig {
        runtime: tokio::runtime::Handle::current(),
        identity: Identity::fresh(None),
        rpc_address: "127.0.0.1:8300".into(),
        rpc: RpcConfig {
            listener: std::net::TcpListener::bind("127.0.0.1:0").expect("a port"),
            members: tokio::sync::watch::channel(tribune_gossip::Members::new()).1,
            knows_pool: tokio::sync::watch::channel(false).1,
            datacenter: "dc1".into(),
            access: access_with_old(&[]),
        },
        calls: Default::default(),
        bootstrap_expect: 1,
        joins: false,
        remembered_cluster: None,
        raft_multiplier: 1,
        acl: Default::default(),
        own: Register {
            node,
            skip_node_update: false,
            service: None,
            checks: Vec::new(),
        },
        new_cluster: Default::default(),
        snapshot_entries: 100,
        metrics: tribune_metrics::Registry::new(),
        leader_wait: Duration::from_secs(7),
    }
}

struct TestServer {
    server: Server,
    control: ServerControl,
    tasks: JoinSet<()>,
}

impl TestServer {
    /// A server that has its data in memory.
    async fn start(listener: TcpListener) -> TestServer {
        let server = TestServer::start_with(config(), listener);
        server.server.await_writable().await.expect("a leader");
        server
    }

    /// A server that waits for two others.
    fn start_without_leader(listener: TcpListener, leader_wait: Duration) -> TestServer {
        let config = ServerConfig {
            bootstrap_expect: 3,
            leader_wait,
            ..config()
        };
        TestServer::start_with(config, listener)
    }

    fn start_with(mut config: ServerConfig, listener: TcpListener) -> TestServer {
        config.rpc_address = listener.local_addr().expect("an address").to_string();
        config.rpc.listener = listener;
        let (server, mut control) = tribune_server::start(config, None).expect("starts");
        let agents = control.take_agents().expect("the first call");
        let mut tasks = JoinSet::new();
        tasks.spawn(agents.serve(server.clone(), CancellationToken::new()));
        TestServer {
            server,
            control,
            tasks,
        }
    }

    async fn stop(self) {
        drop(self.tasks);
        self.control.stop().await.expect("stops");
    }
}

struct TestAgent {
    agent: ClientAgent,
    servers: watch::Sender<OwnCluster>,
    _tasks: JoinSet<()>,
}

fn start(datacenter: &str, servers: &[SocketAddr]) -> TestAgent {
    start_with(datacenter, servers, SERVER_WAIT)
}

fn start_with(datacenter: &str, servers: &[SocketAddr], server_wait: Duration) -> TestAgent {
    let (sender, servers) = watch::channel(cluster_of(servers));
    let node = "client1".to_owned();
    let datacenter = datacenter.to_owned();
    let metrics = Registry::new();
    let access = access_with_old(&[]);
    let config = ClientAgentConfig {
        views: Default::default(),
        datacenter,
        node,
        server_wait,
        access,
        metrics,
        permissions: Default::default(),
    };
    let (agent, run) = ClientAgent::start(config, servers);
    let mut tasks = JoinSet::new();
    tasks.spawn(run);
    TestAgent {
        agent,
        servers: sender,
        _tasks: tasks,
    }
}

/// A cluster with these servers.
fn cluster_of(servers: &[SocketAddr]) -> OwnCluster {
    let mut cluster = OwnCluster::default();
    cluster.servers.extend(servers);
    cluster
}

fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a port")
}

async fn read(
    agent: &ClientAgent,
    key: &str,
    consistency: Consistency,
) -> Result<Option<String>, ClusterError> {
    let answer = agent
        .ask(
            get(key),
            Read {
                consistency,
                ..Read::default()
            },
        )
        .await?;
    Ok(value(&answer.answer().body))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_agent_reads_its_own_writes_and_shares_waiting_queries() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start_with("dc1", &[address], LONG_WAIT);
    let agent = &test.agent;
    for n in 0..100 {
        let text = n.to_string();
        assert_eq!(
            agent.propose(put("a", &text), Write::default()).await,
            Ok(Outcome::Flag(true))
        );
        for consistency in [
            Consistency::Default,
            Consistency::Stale,
            Consistency::Consistent,
        ] {
            assert_eq!(read(agent, "a", consistency).await, Ok(Some(text.clone())));
        }
    }
    let index = agent
        .ask(get("a"), Read::default())
        .await
        .expect("answered")
        .answer()
        .index;
    let wait = Some(Wait {
        index,
        max: Duration::from_secs(60),
    });
    let mut watches = JoinSet::new();
    for _ in 0..10 {
        let agent = agent.clone();
        watches.spawn(async move {
            agent
                .ask(
                    get("a"),
                    Read {
                        wait,
                        ..Read::default()
                    },
                )
                .await
        });
    }
    while agent.link.state().requests.bytes() == 0 || server.server.waiting() == 0 {
        tokio::task::yield_now().await;
    }
    agent
        .propose(put("a", "new"), Write::default())
        .await
        .expect("written");
    while let Some(woken) = watches.join_next().await {
        let answer = woken.expect("joined").expect("answered");
        assert_eq!(value(&answer.answer().body).as_deref(), Some("new"));
    }
    assert!(
        server.server.waiting() <= 2,
        "only the view and its token wait"
    );
    assert_eq!(agent.status().leader, Some(address.to_string()));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_agent_reads_for_its_own_services_has_no_limit() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start("dc1", &[address]);
    test.agent.server_found().await;
    let ask = async |source| {
        let read = Read {
            consistency: Consistency::Stale,
            source,
            ..Read::default()
        };
        test.agent.ask(get("a"), read).await.map(drop)
    };
    let limits = ClusterLimits {
        mode: LimitMode::Enforcing,
        ..ClusterLimits::default()
    };
    let of_servers = ClusterLimits {
        agent_requests_per_s: -1.0,
        ..limits.clone()
    };
    let of_agents = ClusterLimits {
        reads_per_s: -1.0,
        writes_per_s: -1.0,
        ..limits
    };
    for (limits, error) in [
        (of_servers, ClusterError::Overloaded),
        (of_agents, ClusterError::RateLimited),
    ] {
        server.server.set_limits(&limits);
        test.agent.set_limits(&limits);
        // One request may always come at once.
        assert_eq!(ask(Source::Http).await, Ok(()));
        assert_eq!(ask(Source::Http).await, Err(error));
        assert_eq!(ask(Source::Agent).await, Ok(()));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_answer_arrives_in_parts() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start_with("dc1", &[address], LONG_WAIT);
    let agent = &test.agent;
    let text = "x".repeat(500_000);
    for n in 0..10 {
        let written = agent
            .propose(put(&format!("long/{n}"), &text), Write::default())
            .await;
        written.expect("written");
    }
    let list = Query::Kv(KvQuery::List("long/".into()));
    let answer = agent.ask(list, Read::default()).await.expect("answered");
    match &answer.answer().body {
        Body::Kv(KvBody::Rows(rows)) => {
            assert!(rows.len() == 10 && rows.iter().all(|row| row.value().len() == 500_000));
        }
        other => panic!("{other:?}"),
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_long_result_of_a_transaction_arrives() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start_with("dc1", &[address], LONG_WAIT);
    let agent = &test.agent;
    agent
        .propose(put("long", &"x".repeat(500_000)), Write::default())
        .await
        .expect("written");
    let Command::Kv(KvCommand::Set(set)) = put("a", "1") else {
        panic!("another command")
    };
    let get_long = TxnOp::Kv(KvOp::Get("long".into()));
    let mut ops = vec![get_long; 10];
    ops.push(TxnOp::Kv(KvOp::Write(KvCommand::Set(set))));
    let outcome = agent
        .propose(Command::Txn(TxnCommand { ops }), Write::default())
        .await;
    let Ok(Outcome::Txn(outcome)) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!((outcome.results.len(), outcome.errors), (11, Vec::new()));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_request_keeps_its_token_at_a_server_that_has_tokens() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start_with("dc1", &[address], LONG_WAIT);
    test.agent.server_found().await;
    let caller = Caller::from("secret");
    let sent = std::sync::Mutex::new(Vec::new());
    let request = |caller| {
        sent.lock().unwrap().push(caller);
        async { Err::<(), _>(ClusterError::UnknownRequest) }
    };
    let result = test.agent.link.with_token(&caller, request).await;
    assert_eq!(result, Err(ClusterError::UnknownRequest));
    assert_eq!(*sent.lock().unwrap(), [caller.clone(), caller]);
    server.stop().await;
}

/// Connects as an agent, and begins a long request that never arrives.
async fn begin_long_request(server: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.expect("a connection");
    let greeting = Greeting {
        process: 1,
        node: "idle".into(),
        datacenter: "dc1".into(),
    };
    let mut bytes = vec![PROTOCOL, CLIENT_AGENTS];
    frame::put_frame(&mut bytes, &agent_message::encode(&greeting));
    stream.write_all(&bytes).await.expect("sent");
    let length = frame::read_length(&mut stream)
        .await
        .expect("an answer")
        .expect("open");
    frame::read_content(&mut stream, length)
        .await
        .expect("a welcome");
    let request_bytes: u32 = 2 << 20;
    stream
        .write_all(&request_bytes.to_le_bytes())
        .await
        .expect("sent");
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_sends_nothing_keeps_no_other_waiting() {
    // A shell on a Mac starts with 256.
    tribune_os::process::limits::raise_open_files(4096).expect("more files");
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(begin_long_request(address).await);
    }
    let test = start_with("dc1", &[address], LONG_WAIT);
    for n in 0..10 {
        let command = put(&n.to_string(), &"x".repeat(500_000));
        assert_eq!(
            test.agent.propose(command, Write::default()).await,
            Ok(Outcome::Flag(true))
        );
    }
    drop(idle);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_work_at_a_server_that_is_behind_and_has_no_leader() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start_without_leader(listener, SERVER_WAIT / 5);
    let test = start_with("dc1", &[address], LONG_WAIT);
    test.agent.link.state().contact.seen_at = 1000;
    assert_eq!(read(&test.agent, "a", Consistency::Stale).await, Ok(None));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_goes_on_at_another_server_when_its_own_stops() {
    let one = listener();
    let other = listener();
    let first = one.local_addr().expect("an address");
    let second = other.local_addr().expect("an address");
    let leader_wait = Duration::from_secs(60);
    let stopping = TestServer::start_without_leader(one, leader_wait);
    let server = TestServer::start(other).await;
    let test = start_with("dc1", &[first], leader_wait);
    while test.agent.link.state().contact.at.is_none() {
        tokio::task::yield_now().await;
    }
    let agent = test.agent.clone();
    let write = tokio::spawn(async move { agent.propose(put("a", "1"), Write::default()).await });
    while test.agent.link.state().requests.bytes() == 0 {
        tokio::task::yield_now().await;
    }
    let TestServer { control, tasks, .. } = stopping;
    control.stop().await.expect("stops");
    test.servers.send_replace(cluster_of(&[first, second]));
    assert_eq!(write.await.expect("joined"), Ok(Outcome::Flag(true)));
    drop(tasks);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_server_only_stale_reads_of_known_data_are_answered() {
    let first = listener();
    let address = first.local_addr().expect("an address");
    let server = TestServer::start(first).await;
    let test = start("dc1", &[address]);
    test.agent.server_found().await;
    let agent = &test.agent;
    agent
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    assert_eq!(
        read(agent, "a", Consistency::Default).await,
        Ok(Some("1".to_owned()))
    );
    let wait = Some(Wait {
        index: Index(1 << 30),
        max: Duration::from_secs(60),
    });
    let waiting = agent.clone();
    let waiting = tokio::spawn(async move {
        waiting
            .ask(
                get("a"),
                Read {
                    wait,
                    ..Read::default()
                },
            )
            .await
    });
    server.stop().await;

    let stale = Read {
        consistency: Consistency::Stale,
        ..Read::default()
    };
    let answer = agent.ask(get("a"), stale).await.expect("it is remembered");
    assert_eq!(value(&answer.answer().body).as_deref(), Some("1"));
    let contact = answer.contact().expect("of a server");
    assert!(!contact.known_leader && !agent.contact().known_leader);
    let began = Instant::now();
    for consistency in [Consistency::Default, Consistency::Stale] {
        assert_eq!(
            read(agent, "unknown", consistency).await,
            Err(ClusterError::NoLeader)
        );
    }
    let written = agent.propose(put("a", "2"), Write::default()).await;
    assert_eq!(written, Err(ClusterError::NoLeader));
    assert!(began.elapsed() >= 2 * SERVER_WAIT);
    assert!(!waiting.is_finished(), "a waiting query goes on");

    let second = listener();
    let address = second.local_addr().expect("an address");
    let server = TestServer::start(second).await;
    test.servers.send_replace(cluster_of(&[address]));
    agent
        .propose(put("a", "3"), Write::default())
        .await
        .expect("written");
    while server.server.waiting() == 0 {
        tokio::task::yield_now().await;
    }
    waiting.abort();
    let _ = waiting.await;
    while server.server.waiting() > 0 {
        tokio::task::yield_now().await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lost_its_data_gets_no_request() {
    let listener = listener();
    let [lost, new] = [1, 2].map(Uuid::from_u128);
    let address = listener.local_addr().expect("an address");
    let first = Some((
        new,
        built_in::new_root(new, Duration::from_secs(60)).expect("a certificate"),
    ));
    let new_cluster = tribune_server::NewCluster {
        first,
        ..Default::default()
    };
    let server = TestServer::start_with(
        ServerConfig {
            new_cluster,
            ..config()
        },
        listener,
    );
    server.server.await_writable().await.expect("a leader");
    let test = start_with("dc1", &[], Duration::from_secs(1));
    let use_cluster = |id: Uuid| {
        let mut own_cluster = OwnCluster::new(Some(id.to_string().parse().expect("an id")), None);
        own_cluster.servers.insert(address);
        test.servers.send_replace(own_cluster);
    };
    use_cluster(lost);
    let written = test.agent.propose(put("a", "lost"), Write::default()).await;
    assert_eq!(written, Err(ClusterError::NoLeader));
    let why = test.agent.why_no_leader().await.expect("a cause");
    assert!(why.contains("does not have the data"), "{why}");
    use_cluster(new);
    test.agent.server_found().await;
    assert_eq!(read(&test.agent, "a", Consistency::Default).await, Ok(None));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_refuses_an_agent_of_another_datacenter() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start("dc2", &[address]);
    let agent = &test.agent;
    assert_eq!(
        read(agent, "a", Consistency::Default).await,
        Err(ClusterError::NoLeader)
    );
    assert!(!agent.link.state().requests.is_connected());
    let why = agent.why_no_leader().await.expect("a cause");
    assert!(why.contains("its datacenter is \"dc2\""), "{why}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_comes_again_is_answered_from_memory_and_kept_up_to_date() {
    let listener = listener();
    let address = listener.local_addr().expect("an address");
    let server = TestServer::start(listener).await;
    let test = start_with("dc1", &[address], LONG_WAIT);
    let agent = &test.agent;
    agent
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    let memory = agent.memory(&tribune_state::Caller::Anonymous);
    let known = |text: &str| {
        let answer = memory.answer(&get("a"));
        answer.and_then(|answer| value(&answer)).as_deref() == Some(text)
    };
    assert!(!known("1"), "nobody has read it yet");
    read(agent, "a", Consistency::Stale)
        .await
        .expect("answered");
    while !known("1") {
        tokio::task::yield_now().await;
    }
    server
        .server
        .propose(put("a", "2"), Write::default())
        .await
        .expect("written");
    while !known("2") {
        tokio::task::yield_now().await;
    }
    server.stop().await;
    while agent.current_server().is_some() {
        tokio::task::yield_now().await;
    }
    assert!(known("2"), "also without a server");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_two_servers_pass_on_is_applied_once() {
    let listener = listener();
    let address = listener.local_addr().unwrap();
    let server = TestServer::start(listener).await;
    let [first, second] = [(); 2].map(|()| start_with("dc1", &[address], LONG_WAIT));
    let origin = Some(Origin {
        process: 7,
        sequence: 1,
        answered: 0,
    });
    for (link, text, origin) in [
        (&first, "old", origin),
        (&first, "new", None),
        (&second, "old", origin),
    ] {
        let outcome = link
            .agent
            .pass_on(put("a", text), Write::default(), origin)
            .await;
        assert_eq!(outcome, Ok(Outcome::Flag(true)));
    }
    assert_eq!(
        read(&first.agent, "a", Consistency::Default).await,
        Ok(Some("new".into()))
    );
    server.stop().await;
}
