//! Tests of a server through its handle.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, ClusterStatus as _, Consistency, Read, Wait, Write};
use tribune_disk::FileDisk;
use tribune_fixtures::kv::{get, put, value};
use tribune_fixtures::log::TestLog;
use tribune_fixtures::pool::{self, access_with_old};
use tribune_gossip::{MemberStatus, PoolConfig};
use tribune_gossip_driver::{Gossip, GossipSockets};
use tribune_pki::built_in::CertificateRequest;
use tribune_replica::consul_members::ConsulQuorum;
use tribune_rpc::agent_message::{
    AgentRequest, AgentWork, AnswerHead, Greeting, Welcome, decode_begin, encode,
};
use tribune_rpc::{CLIENT_AGENTS, PROTOCOL, frame};
use tribune_server::{Identity, RpcConfig, ServerConfig, start};
use tribune_state::acl::{
    AclKind, AclRow, AclSettings, Details, Grant, PolicyDetails, Resolver, TokenDetails,
};
use tribune_state::backup::tokens::NEW_NODE_POLICY;
use tribune_state::catalog::{Catalog, CatalogQuery, CheckStatus, NodeRow, Register, SERF_HEALTH};
use tribune_state::filter::{Filter, NODE};
use tribune_state::{Caller, Index, Outcome, Query};
use tribune_storage::snapshot_file;
use tribune_testkit::free_port;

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

/// A stop does not wait for a snapshot, which ends with the process. A test has to.
async fn await_other_users(disk: &FileDisk) {
    while disk.has_other_users() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn standby_is_the_cause_of_a_failure_while_a_leader_answers() {
    let (server, stopped) = start(config(), None).expect("starts");
    server
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    while server.why_no_leader().await.is_some() {
        tokio::task::yield_now().await;
    }
    server.set_consul_quorum(ConsulQuorum::Electable);
    let cause = server.why_no_leader().await.expect("a cause");
    assert!(cause.contains("in standby"), "{cause}");
    stopped.stop().await.expect("stops");
}

/// Connects as a client agent, and waits for the server's welcome.
async fn connect_as_agent(server: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let greeting = Greeting {
        process: 1,
        node: "client1".into(),
        datacenter: "dc1".into(),
    };
    let mut bytes = vec![PROTOCOL, CLIENT_AGENTS];
    assert!(frame::put_frame(&mut bytes, &encode(&greeting)));
    stream.write_all(&bytes).await.unwrap();
    let welcome = frame::read_frame(&mut stream).await.unwrap();
    assert_eq!(welcome, encode(&Welcome { refusal: None }));
    stream
}

#[tokio::test]
async fn an_agent_that_asks_why_there_is_no_leader_is_served_meanwhile() {
    let config = ServerConfig {
        bootstrap_expect: 3,
        ..config()
    };
    let address = config.rpc.listener.local_addr().unwrap();
    let (server, mut stopped) = start(config, None).unwrap();
    let agents = stopped.take_agents().unwrap();
    let serving = tokio::spawn(agents.serve(server, CancellationToken::new()));
    let mut agent = connect_as_agent(address).await;
    // Both have arrived before the server reads, so only the order of its work counts.
    let mut requests = Vec::new();
    for (number, work) in [(1, AgentWork::WhyNoLeader), (2, AgentWork::Status)] {
        let work = encode(&work).into();
        let request = AgentRequest {
            number,
            answered: 0,
            remaining_ms: 60_000,
            work,
        };
        assert!(frame::put_frame(&mut requests, &encode(&request)));
    }
    agent.write_all(&requests).await.unwrap();
    let mut answered = Vec::new();
    while !answered.contains(&1) {
        let answer = frame::read_frame(&mut agent).await.unwrap();
        answered.push(decode_begin::<AnswerHead>(&answer).unwrap().0.number);
    }
    assert!(answered.contains(&2), "{answered:?}");
    serving.abort();
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn a_client_can_read_its_own_write() {
    let (server, stopped) = start(config(), None).expect("starts");
    for n in 0..300 {
        let outcome = server
            .propose(put("a", &n.to_string()), Write::default())
            .await;
        assert_eq!(outcome, Ok(Outcome::Flag(true)));
        for consistency in [
            Consistency::Default,
            Consistency::Stale,
            Consistency::Consistent,
        ] {
            let read = Read {
                consistency,
                ..Read::default()
            };
            let answer = server.ask(get("a"), read).await.expect("answered");
            assert_eq!(value(&answer.answer().body), Some(n.to_string()));
        }
    }
    stopped.stop().await.expect("stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_has_the_agents_of_the_gossip_pool_and_their_health() {
    let agent = |name: &str, role: &str| {
        let sockets = GossipSockets::bind(([127, 0, 0, 1], free_port()).into()).expect("a port");
        let address = sockets.address().expect("an address");
        let tags = pool::tags(&[("role", role), ("dc", "dc1")]);
        let config = PoolConfig {
            tags,
            ..pool::config(name, address)
        };
        (
            Gossip::start(sockets, config, None).expect("starts"),
            address.to_string(),
        )
    };
    let ((own_member, address), (client, _)) = (agent("node1", "consul"), agent("c1", "node"));
    let mut config = config();
    config.rpc.members = own_member.watch();
    let (server, stopped) = start(config, None).expect("starts");
    client.join(&[address]).await.expect("joined");
    let await_health = async |expected: CheckStatus| {
        let health = || {
            server
                .view()
                .catalog()
                .check(&"c1".into(), &SERF_HEALTH.into())
                .cloned()
        };
        while health().is_none_or(|health| health.status != expected) {
            tokio::task::yield_now().await;
        }
    };
    await_health(CheckStatus::Passing).await;
    drop(client);
    let mut members = own_member.watch();
    let has_failed = members.wait_for(|members| {
        members
            .get("c1")
            .is_some_and(|member| member.status == MemberStatus::Failed)
    });
    tokio::time::timeout(Duration::from_secs(60), has_failed)
        .await
        .unwrap()
        .map(drop)
        .unwrap();
    await_health(CheckStatus::Critical).await;
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn a_blocking_query_wakes_with_the_change() {
    let (server, stopped) = start(config(), None).expect("starts");
    server
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    let first = server
        .ask(get("a"), Read::default())
        .await
        .expect("answered");
    let index = first.answer().index;
    let wait = Some(Wait {
        index,
        max: Duration::from_secs(60),
    });
    let watcher = server.clone();
    let watch = tokio::spawn(async move {
        watcher
            .ask(
                get("a"),
                Read {
                    wait,
                    ..Read::default()
                },
            )
            .await
    });
    while server.waiting() == 0 {
        tokio::task::yield_now().await;
    }
    server
        .propose(put("b", "1"), Write::default())
        .await
        .expect("written");
    assert_eq!(server.waiting(), 1, "another key wakes no query");
    server
        .propose(put("a", "2"), Write::default())
        .await
        .expect("written");
    let answer = watch.await.expect("joined").expect("answered");
    assert_eq!(value(&answer.answer().body).as_deref(), Some("2"));
    assert!(answer.answer().index > index);
    assert_eq!(server.waiting(), 0);
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn a_waiting_query_keeps_no_compiled_filter() {
    let (server, stopped) = start(config(), None).expect("starts");
    server
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    let filter = Filter::new("Node matches `^n`", &NODE).expect("a filter");
    let query = CatalogQuery {
        filter: Some(filter.clone()),
        ..Catalog::Nodes.into()
    };
    let wait = Some(Wait {
        index: Index(1 << 40),
        max: Duration::from_secs(60),
    });
    let watcher = server.clone();
    let watch = tokio::spawn(async move {
        watcher
            .ask(
                Query::Catalog(query),
                Read {
                    wait,
                    ..Read::default()
                },
            )
            .await
    });
    while server.waiting() == 0 {
        tokio::task::yield_now().await;
    }
    assert!(format!("{filter:?}").contains("unloaded"));
    watch.abort();
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn another_datacenter_has_no_path() {
    let (server, stopped) = start(config(), None).expect("starts");
    let read = Read {
        datacenter: Some("nowhere".into()),
        ..Read::default()
    };
    let error = server.ask(get("a"), read).await.expect_err("refused");
    assert_eq!(error, ClusterError::NoPathToDatacenter);
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn requests_and_those_that_fail_are_counted() {
    let config = config();
    let registry = config.metrics.clone();
    let (server, stopped) = start(config, None).expect("starts");
    server
        .propose(put("a", "1"), Write::default())
        .await
        .expect("written");
    server
        .ask(get("a"), Read::default())
        .await
        .expect("answered");
    let read = Read {
        datacenter: Some("nowhere".into()),
        ..Read::default()
    };
    server.ask(get("a"), read).await.expect_err("refused");
    let snapshot = registry.snapshot();
    for (name, expected) in [
        ("rpc.request", 3.0),
        ("rpc.request_error", 1.0),
        ("rpc.query", 2.0),
        ("raft.state.candidate", 1.0),
    ] {
        let found = snapshot
            .counters
            .iter()
            .find(|counter| counter.name == name)
            .expect(name);
        assert_eq!(found.total_sum, expected, "{name}");
    }
    stopped.stop().await.expect("stops");
}

#[tokio::test]
async fn a_start_warns_of_a_damaged_snapshot() {
    let path = std::env::temp_dir().join(format!("tribune-damaged-{}", std::process::id()));
    let disk = FileDisk::open(&path).expect("a directory");
    let first = config();
    let identity = first.identity.clone();
    let (server, stopped) = start(first, Some(disk.clone())).expect("starts");
    for n in 0..250 {
        server
            .propose(put(&format!("k{n}"), "v"), Write::default())
            .await
            .expect("written");
    }
    stopped.stop().await.expect("stops");
    await_other_users(&disk).await;
    let newest = snapshot_file::list(&disk)
        .expect("readable")
        .swap_remove(0)
        .file;
    std::fs::write(path.join(&newest), b"damaged").expect("written");

    let (log, _guard) = TestLog::start();
    let again = ServerConfig {
        identity,
        ..config()
    };
    let (server, stopped) = start(again, Some(disk.clone())).expect("starts again");
    let warnings = log.with("WARN");
    assert!(
        warnings.len() == 1 && warnings[0].contains(&newest),
        "{warnings:?}"
    );
    server.await_writable().await.expect("leads");
    assert_eq!(server.view().kv().len(), 250);
    stopped.stop().await.expect("stops");
    await_other_users(&disk).await;
    std::fs::remove_dir_all(&path).expect("removed");
}

#[tokio::test]
async fn a_restart_on_the_same_disk_finds_snapshot_and_log() {
    let path = std::env::temp_dir().join(format!("tribune-server-{}", std::process::id()));
    let disk = FileDisk::open(&path).expect("a directory");
    let config_one = config();
    let identity = config_one.identity.clone();
    let (server, stopped) = start(config_one, Some(disk.clone())).expect("starts");
    for n in 0..250 {
        server
            .propose(put(&format!("k{n}"), "v"), Write::default())
            .await
            .expect("written");
    }
    let at = server.view().at();
    stopped.stop().await.expect("stops");
    await_other_users(&disk).await;
    let config_two = ServerConfig {
        identity,
        ..config()
    };
    let (server, stopped) = start(config_two, Some(disk.clone())).expect("starts again");
    server.await_writable().await.expect("leads");
    assert_eq!(server.view().kv().len(), 250);
    assert!(server.view().at() > at);
    stopped.stop().await.expect("stops");
    await_other_users(&disk).await;
    std::fs::remove_dir_all(&path).expect("removed");
}

/// The policy that allows adding nodes, and a token with that policy.
fn rows_for_adding_nodes(secret: &str) -> Vec<AclRow> {
    let policy_details = PolicyDetails {
        text: String::new(),
        rules: Arc::default(),
        datacenters: Vec::new(),
    };
    let policy = AclRow {
        name: NEW_NODE_POLICY.to_owned(),
        ..AclRow::new(
            "11111111-1111-1111-1111-111111111111",
            Details::Policy(policy_details),
        )
    };
    let token_details = TokenDetails {
        secret: secret.into(),
        grants: vec![Grant::Link {
            kind: AclKind::Policy,
            id: policy.id.clone(),
            name: policy.name.clone(),
        }],
        ..TokenDetails::default()
    };
    let token = AclRow::new(
        "22222222-2222-2222-2222-222222222222",
        Details::Token(token_details),
    );
    vec![policy, token]
}

#[tokio::test]
async fn a_new_node_is_told_which_of_its_tokens_is_wrong() {
    let uuid = "33333333-3333-3333-3333-333333333333";
    let acl = AclSettings {
        is_enabled: true,
        datacenter: "dc1".into(),
        initial_management: Caller::from("root"),
        initial_rows: rows_for_adding_nodes("may-add"),
        ..AclSettings::default()
    };
    let config = ServerConfig {
        acl: Arc::new(Resolver::new(acl)),
        ..config()
    };
    let (server, stopped) = start(config, None).expect("starts");
    while !server.view().acl().is_initialized() {
        tokio::task::yield_now().await;
    }

    for (shared_token, agent_token, expected) in [
        ("root", uuid, "auto_encrypt.token lacks the policy"),
        ("may-add", uuid, "not in the catalog yet"),
        ("may-add", "mistyped", "its secret is not a UUID"),
    ] {
        let request = CertificateRequest {
            node: "client1".into(),
            datacenter: "dc1".into(),
            caller: Caller::from(agent_token),
            new_node: Some((Caller::from(shared_token), uuid.into())),
            signing_request: Vec::new(),
            dns_names: Vec::new(),
            addresses: Vec::new(),
        };
        let call = ServerCall::SignAgent(Box::new(request));
        let outcome = server.call(call, Caller::Server).await;
        let Ok(CallOutcome::Failed(reason)) = outcome else {
            panic!("{outcome:?}");
        };
        assert!(reason.contains(expected), "{expected}: {reason}");
    }
    stopped.stop().await.expect("stops");
}
