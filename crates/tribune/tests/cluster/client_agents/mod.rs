//! Client agents, which use the servers of a cluster.

pub mod feed;
mod maintenance;
mod mutes;

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tribune_testkit::http::{Connection, request};
use tribune_testkit::{Agent, AgentCommand, Signal, uninterrupted, wait_until, wait_until_equal};

use crate::servers::Cluster;
use crate::support::write_history::StopOnDrop;
use crate::{env_number, program_path, stop, temp_dir};

/// The number of queries that wait while their server is killed; `TRIBUNE_WAITING` overrides it.
const WAITING: u64 = 20;

/// The time without any server in seconds; `TRIBUNE_GONE_SECONDS` overrides it.
const GONE_SECONDS: u64 = 1;

/// A cluster with client agents.
pub struct Clients {
    pub cluster: Cluster,
    pub agents: Vec<Agent>,
    pub commands: Vec<AgentCommand>,
    data: TempDir,
}

impl Clients {
    /// Starts three servers, and then the agents.
    pub fn start(count: usize) -> Clients {
        let mut clients = Clients::prepare(count);
        clients.restart();
        clients
    }

    /// Starts three servers. [`Clients::restart`] starts the agents.
    pub fn prepare(count: usize) -> Clients {
        let cluster = Cluster::start("");
        let data = temp_dir();
        let client = |number: usize| {
            let name = format!("client{number}");
            let data = data.path().join(&name);
            AgentCommand::client(program_path(), &name, &data, &cluster.commands)
                .config("limits { http_max_conns_per_client = 10000 }")
        };
        let commands = (1..=count).map(client).collect();
        Clients {
            cluster,
            commands,
            agents: Vec::new(),
            data,
        }
    }

    /// Kills all client agents, starts them at the same time, and waits until they are ready.
    pub fn restart(&mut self) {
        self.agents.clear();
        let spawn = |command: &AgentCommand| command.spawn().expect("it starts");
        self.agents.extend(self.commands.iter().map(spawn));
        self.agents
            .iter_mut()
            .for_each(|agent| agent.wait_until_ready().expect("ready"));
    }

    pub fn data_of(&self, agent: usize) -> std::path::PathBuf {
        self.data.path().join(format!("client{}", agent + 1))
    }

    /// The position of the server that an agent uses. Waits until it logs one other than `gone`.
    fn server_of(&self, agent: usize, gone: Option<usize>) -> usize {
        let mut position = None;
        let logged = wait_until("it is connected", || {
            let log = self.agents[agent].process.log();
            let latest = log
                .lines()
                .rfind(|line| line.contains("connected to a server"));
            let latest = latest.unwrap_or_default();
            let uses = |it: &AgentCommand| latest.contains(&format!("address={}", it.rpc()));
            position = self.cluster.commands.iter().position(uses);
            anyhow::ensure!(position.is_some() && position != gone, "{log}");
            Ok(())
        });
        logged.expect("in time");
        position.expect("one of the servers")
    }
}

/// The addresses in the answer of a DNS server to a question for the addresses of a name.
pub fn resolve(server: SocketAddr, name: &str) -> anyhow::Result<Vec<Ipv4Addr>> {
    let mut question = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        question.push(u8::try_from(label.len())?);
        question.extend_from_slice(label.as_bytes());
    }
    question.extend_from_slice(&[0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    socket.send_to(&question, server)?;
    let mut answer = [0; 512];
    let length = uninterrupted(|| socket.recv(&mut answer))?;
    anyhow::ensure!(answer[3] & 15 == 0, "status {}", answer[3] & 15);
    // Each record has a pointer to the name, its type, class and TTL, and ends with the address.
    let (records, _) = answer[question.len()..length].as_chunks::<16>();
    Ok(records
        .iter()
        .take(usize::from(answer[7]))
        .map(|record| Ipv4Addr::new(record[12], record[13], record[14], record[15]))
        .collect())
}

/// The services of a client agent that is killed are found nowhere after this time.
const GONE_WITHIN: Duration = Duration::from_secs(6);

/// An agent looks for another server if its own says nothing for this time.
const SILENCE_NOTICED: Duration = Duration::from_secs(10);

const WEB: &str = r#"{"Name": "web", "Port": 80, "Address": "10.0.0.8"}"#;

/// An agent names its server's leader within this time. It asks only every five seconds.
const LEADER_NAMED_WITHIN: Duration = Duration::from_secs(2);

#[test]
fn an_idle_client_agent_names_a_new_leader_as_soon_as_its_server_does() {
    let clients = Clients::start(1);
    let servers = &clients.cluster.agents;
    let own = clients.server_of(0, None);
    let mut delays = Vec::new();
    let mut await_named = || {
        let leader = |agent: &Agent| agent.get("/v1/status/leader");
        let agrees = || Ok(leader(&clients.agents[0])? == leader(&servers[own])?);
        delays.push(wait_until_equal("the same leader", &true, agrees).expect("in time"));
    };
    let await_other = |old: usize| {
        let mut leader = old;
        let changed = wait_until("another leader", || {
            leader = clients.cluster.leader(&[own]);
            anyhow::ensure!(leader != old);
            Ok(())
        });
        changed.map(|_| leader).expect("in time")
    };
    // An agent that has just started is not idle yet, and learns of the first changes from answers.
    let mut leader = clients.cluster.leader(&[0, 1, 2]);
    for _ in 0..8 {
        let next = (0..3)
            .find(|server| ![own, leader].contains(server))
            .expect("a third server");
        let about = servers[next]
            .get("/v1/agent/self")
            .expect("its description");
        let about: serde_json::Value = serde_json::from_str(&about).expect("JSON");
        let id = about["Config"]["NodeID"].as_str().expect("an id");
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        let answer = request(servers[own].http, "POST", &path, &[], None).expect("an answer");
        answer.good().expect("a transfer");
        leader = await_other(leader);
        await_named();
    }
    servers[leader]
        .process
        .signal(Signal::KILL)
        .expect("killed");
    await_other(leader);
    await_named();
    // A busy machine may delay single ones. With questions alone, nearly all would be late.
    delays.sort();
    assert!(delays[delays.len() / 2] < LEADER_NAMED_WITHIN, "{delays:?}");
}

#[test]
fn a_service_of_one_client_agent_is_found_at_another() {
    let mut clients = Clients::start(2);
    let [one, two] = &clients.agents[..] else {
        panic!("two agents")
    };
    one.put("/v1/agent/service/register", WEB)
        .expect("registered");
    let found = wait_until("the leader has registered the node", || {
        let found = two.get("/v1/health/service/web?passing")?;
        anyhow::ensure!(found.contains(r#""Node":"client1""#) && found.contains("serfHealth"));
        Ok(())
    });
    found.expect("in time");
    for command in &clients.commands {
        let found = resolve(command.dns(), "web.service.consul").expect("an answer");
        assert_eq!(found, [Ipv4Addr::new(10, 0, 0, 8)]);
    }
    let session = one.put("/v1/session/create", "{}").expect("created");
    assert!(session.contains("ID"), "{session}");
    two.put("/v1/kv/shared", "1").expect("written");
    let shared = || one.get("/v1/kv/shared?raw&stale");
    wait_until_equal("the write of the other", &"1".to_owned(), shared).expect("in time");

    clients.agents.remove(0).process.kill();
    let again = clients.commands[0].start().expect("it starts");
    assert!(
        again
            .get("/v1/agent/services")
            .expect("an answer")
            .contains("web")
    );
    stop(again);
    let left = wait_until("the leader has deregistered the node", || {
        let nodes = clients.agents[0].get("/v1/catalog/nodes")?;
        anyhow::ensure!(
            !nodes.contains("client1") && nodes.contains("client2"),
            "{nodes}"
        );
        Ok(())
    });
    left.expect("in time");
}

#[test]
fn the_services_of_a_killed_client_agent_are_soon_found_nowhere() {
    let mut clients = Clients::start(2);
    clients.agents[0]
        .put("/v1/agent/service/register", WEB)
        .expect("registered");
    let killed = clients.agents.remove(0);
    let agents: Vec<&Agent> = clients
        .cluster
        .agents
        .iter()
        .chain(&clients.agents)
        .collect();
    let commands = clients
        .cluster
        .commands
        .iter()
        .chain(&clients.commands[1..]);
    let dns: Vec<SocketAddr> = commands.map(AgentCommand::dns).collect();
    let wait_for = |instances: usize| {
        for (agent, dns) in agents.iter().zip(&dns) {
            let found = wait_until("health and DNS agree", || {
                let health = agent.get("/v1/health/service/web?passing")?;
                let resolved = resolve(*dns, "web.service.consul").map_or(0, |found| found.len());
                let found = (health.matches("serfHealth").count(), resolved);
                anyhow::ensure!(found == (instances, instances), "{found:?}: {health}");
                Ok(())
            });
            found.expect("in time");
        }
    };
    wait_for(1);
    killed.process.kill();
    let killed_at = Instant::now();
    wait_for(0);
    println!("found nowhere {:?} after the kill", killed_at.elapsed());
    assert!(
        killed_at.elapsed() < GONE_WITHIN,
        "{:?}",
        killed_at.elapsed()
    );
    let members = agents[0].get("/v1/agent/members").expect("an answer");
    assert!(members.contains(r#""Name":"client1""#), "{members}");
}

#[test]
fn an_agent_that_joined_by_hand_joins_again_after_a_crash() {
    let cluster = Cluster::start("");
    let data = temp_dir();
    let command = AgentCommand::client(program_path(), "client1", &data.path().join("a"), &[]);
    let agent = command.spawn().expect("it starts");
    let path = format!("/v1/agent/join/{}", cluster.commands[0].gossip());
    let joined = wait_until("it joins", || agent.put(&path, "").map(drop));
    joined.expect("in time");
    let wait_for_servers = |agent: &Agent| {
        let found = wait_until("the services of the cluster", || {
            agent.get("/v1/catalog/services").map(drop)
        });
        found.expect("in time");
    };
    wait_for_servers(&agent);
    let saved = wait_until("the agents that it knows are on disk", || {
        let text = std::fs::read_to_string(data.path().join("a/known-agents.json"))?;
        anyhow::ensure!(text.contains("127.0.0.1"), "{text}");
        Ok(())
    });
    saved.expect("in time");
    agent.process.kill();
    wait_for_servers(&command.spawn().expect("it starts again"));
}

/// As if the machines of all servers were gone, which closes no connection.
#[test]
fn a_stale_read_does_not_wait_for_silent_servers() {
    let clients = Clients::start(1);
    let agent = &clients.agents[0];
    agent.put("/v1/kv/known", "1").expect("written");
    assert_eq!(agent.get("/v1/kv/known?raw&stale").expect("an answer"), "1");
    for server in &clients.cluster.agents {
        server.process.pause().expect("it runs");
    }
    let began = Instant::now();
    assert_eq!(agent.get("/v1/kv/known?raw&stale").expect("an answer"), "1");
    assert!(began.elapsed() < SILENCE_NOTICED, "{:?}", began.elapsed());
}

#[test]
#[ignore = "a long wait: needs half a minute"]
fn a_second_agent_with_the_same_name_does_not_remove_the_services_of_the_first() {
    let clients = Clients::start(1);
    clients.agents[0]
        .put("/v1/agent/service/register", WEB)
        .expect("registered");
    let servers = &clients.cluster.commands;
    let data = temp_dir();
    let second = AgentCommand::client(program_path(), "client1", data.path(), servers);
    let mut second = second.spawn().expect("it starts");
    let warned = second
        .process
        .wait_for_log("another agent has the same node name");
    warned.expect("it says why its services are missing");
    let services = clients.agents[0]
        .get("/v1/catalog/services")
        .expect("an answer");
    assert!(services.contains("web"), "{services}");
}

#[test]
fn waiting_queries_and_dns_go_on_when_the_server_of_their_agent_is_killed() {
    let mut clients = Clients::start(1);
    let agent = &clients.agents[0];
    // Two queries wait for each key.
    let waiting = env_number("TRIBUNE_WAITING", WAITING);
    let key = |query: u64| format!("/v1/kv/watched/{}", query / 2);
    let write = |value: &str| {
        for query in (0..waiting).step_by(2) {
            let written = wait_until("a write", || agent.put(&key(query), value).map(drop));
            written.expect("in time");
        }
    };
    write("1");
    agent
        .put("/v1/agent/service/register", WEB)
        .expect("registered");
    let resolve_web = || resolve(clients.commands[0].dns(), "web.service.consul");
    let web = resolve_web().expect("an answer");
    assert_eq!(web, [Ipv4Addr::new(10, 0, 0, 8)]);
    let server = clients.server_of(0, None);
    // Many connections at the same moment would have to wait for each other.
    let begin = |query: u64| {
        let mut client = agent.connect().expect("a connection");
        let index = client
            .send("GET", &key(query), b"")
            .expect("an answer")
            .index();
        (query, client, index)
    };
    let wait = |(query, mut client, index): (u64, Connection, u64)| {
        let path = format!("{}?raw&index={index}&wait=60s", key(query));
        let answer = client.send("GET", &path, b"").expect("an answer");
        assert_eq!((answer.status, answer.text().as_str()), (200, "2"));
        assert!(answer.index() > index);
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        let queries = (0..waiting).map(begin);
        let threads: Vec<_> = queries
            .map(|query| scope.spawn(move || wait(query)))
            .collect();
        let seen = wait_until("the queries wait at the server", || {
            let metrics = clients.cluster.agents[server].get("/v1/agent/metrics")?;
            let gauge = metrics.split("rpc.queries_blocking\",\"Value\":").nth(1);
            let count = gauge.and_then(|rest| rest.split([',', '.']).next()?.parse::<u64>().ok());
            anyhow::ensure!(count >= Some(waiting / 2), "{count:?}");
            Ok(())
        });
        seen.expect("in time");
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                assert_eq!(resolve_web().expect("an answer without that server"), web);
            }
        });
        clients.cluster.agents.remove(server).process.kill();
        let killed_at = Instant::now();
        write("2");
        threads
            .into_iter()
            .for_each(|thread| thread.join().expect("an answer"));
        println!(
            "{waiting} queries had their answers {:?} after the kill",
            killed_at.elapsed()
        );
        drop(stopper);
    });
    assert_ne!(clients.server_of(0, Some(server)), server);
}

#[test]
fn the_catalog_is_right_again_after_all_servers_were_gone() {
    let mut clients = Clients::start(1);
    let agent = &clients.agents[0];
    agent
        .put("/v1/agent/service/register", WEB)
        .expect("registered");
    agent.get("/v1/catalog/service/web").expect("an answer");
    let resolve_web = || resolve(clients.commands[0].dns(), "web.service.consul");
    let web = resolve_web().expect("an answer");
    assert_eq!(web, [Ipv4Addr::new(10, 0, 0, 8)]);
    clients.cluster.agents.clear();
    let stale = wait_until("an answer without servers", || {
        let answer = agent
            .connect()?
            .send("GET", "/v1/catalog/service/web?stale", b"")?;
        anyhow::ensure!(answer.header("X-Consul-Knownleader") == Some("false"));
        assert!(answer.text().contains("10.0.0.8"), "{}", answer.text());
        Ok(())
    });
    stale.expect("in time");
    assert_eq!(resolve_web().expect("an answer without servers"), web);
    agent
        .put("/v1/agent/service/deregister/web", "")
        .expect("it needs no server");
    agent
        .put("/v1/agent/service/register", r#"{"Name": "late"}"#)
        .expect("it needs no server");
    assert!(
        agent
            .get("/v1/agent/services")
            .expect("an answer")
            .contains("late")
    );
    let refused = agent
        .connect()
        .expect("a connection")
        .send("GET", "/v1/kv/first", b"");
    let refused = refused.expect("an answer");
    assert!(
        refused.text().starts_with("No cluster leader"),
        "{}",
        refused.text()
    );
    assert_eq!(refused.status, 500);
    let (_never, pause) = channel::<()>();
    let _ = pause.recv_timeout(Duration::from_secs(env_number(
        "TRIBUNE_GONE_SECONDS",
        GONE_SECONDS,
    )));
    let servers = clients.cluster.commands.iter();
    let started = Instant::now();
    clients.cluster.agents = servers
        .map(|server| server.spawn().expect("it starts"))
        .collect();
    clients.cluster.leader(&[0]);
    let has_leader = started.elapsed();
    let services = r#"{"consul":[],"late":[]}"#.to_owned();
    let right = wait_until_equal("the services", &services, || {
        agent.get("/v1/catalog/services")
    });
    right.expect("in time");
    let all = started.elapsed();
    println!("after the start of the servers: a leader {has_leader:?}, the right catalog {all:?}");
}
