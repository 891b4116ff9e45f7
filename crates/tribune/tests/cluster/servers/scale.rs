//! Many services, many agents, and machines without processor time to spare.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use serde_json::Value;
use tribune_testkit::{Agent, wait_until_equal};

use crate::client_agents::Clients;
use crate::env_number;
use crate::support::write_history::StopOnDrop;

/// The number of services; `TRIBUNE_SERVICES` overrides it.
const SERVICES: u64 = 500;
/// The number of connections that register them.
const CONNECTIONS: usize = 64;
/// The number of client agents; `TRIBUNE_AGENTS` overrides it.
const AGENTS: u64 = 8;
/// How long all processors are busy, in seconds; `TRIBUNE_BUSY_SECONDS` overrides it.
const BUSY_SECONDS: u64 = 10;

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn all_services_of_a_client_agent_arrive_in_the_catalog() {
    let clients = Clients::start(1);
    let count = env_number("TRIBUNE_SERVICES", SERVICES);
    let next = AtomicU64::new(0);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| register_until(&clients.agents[0], &next, count));
        }
    });
    println!("{count} services: registered after {:?}", began.elapsed());
    let server = &clients.cluster.agents[0];
    let arrived = wait_until_equal("the services", &Some(count), || {
        let node = server.get("/v1/catalog/node-services/client1?stale")?;
        let node: Value = serde_json::from_str(&node)?;
        Ok(node["Services"]
            .as_array()
            .map(|services| services.len() as u64))
    });
    arrived.expect("in time");
    println!(
        "{count} services: in the catalog after {:?}",
        began.elapsed()
    );
}

/// Registers services with a check each, until there are `count`.
fn register_until(agent: &Agent, next: &AtomicU64, count: u64) {
    let mut client = agent.connect().expect("a connection");
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count {
            return;
        }
        let name = number / 10;
        let service = format!(
            r#"{{"ID": "a{number}", "Name": "a{name}", "Port": 80, "Check": {{"TTL": "60s"}}}}"#
        );
        let answer = client.send("PUT", "/v1/agent/service/register", service.as_bytes());
        assert!(crate::is_good(&answer), "{answer:?}");
    }
}

#[test]
fn agents_that_start_at_the_same_time_soon_know_each_other() {
    let count = usize::try_from(env_number("TRIBUNE_AGENTS", AGENTS)).expect("a few");
    let mut clients = Clients::prepare(count);
    for start in ["first start", "start after a kill"] {
        let began = Instant::now();
        clients.restart();
        println!(
            "{start} of {count} agents: ready after {:?}",
            began.elapsed()
        );
        let agents: Vec<&Agent> = clients
            .cluster
            .agents
            .iter()
            .chain(&clients.agents)
            .collect();
        for agent in &agents {
            let known = wait_until_equal("the members", &agents.len(), || {
                Ok(agent
                    .get("/v1/agent/members")?
                    .matches(r#""Status":1"#)
                    .count())
            });
            known.expect("in time");
        }
        println!(
            "{start} of {count} agents: all know all after {:?}",
            began.elapsed()
        );
        let healthy = wait_until_equal("the catalog", &agents.len(), || {
            Ok(agents[0]
                .get("/v1/health/state/passing?stale")?
                .matches(r#""serfHealth""#)
                .count())
        });
        healthy.expect("in time");
        println!(
            "{start} of {count} agents: in the catalog after {:?}",
            began.elapsed()
        );
    }
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn no_agent_fails_while_all_processors_are_busy() {
    let clients = Clients::start(3);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let (_never, pause) = channel::<()>();
        let time = Duration::from_secs(env_number("TRIBUNE_BUSY_SECONDS", BUSY_SECONDS));
        let _ = pause.recv_timeout(time);
        drop(stopper);
    });
    for agent in clients.cluster.agents.iter().chain(&clients.agents) {
        let log = agent.process.log();
        assert!(!log.contains("node failed"), "{log}");
    }
}
