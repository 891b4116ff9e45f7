//! Client agents under load while one server of three is in trouble: every write is done once, and
//! soon.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use tribune_testkit::http::Connection;
use tribune_testkit::{Agent, AgentCommand, WAIT_MAX, wait_until};

use super::faults::fill;
use super::hosts::{Fault, Hosts};
use crate::support::write_history::StopOnDrop;
use crate::{program_path, temp_dir};

/// The client agents, each with one client that writes without a pause.
const AGENTS: usize = 6;

/// The number of writes that each client carries out during a trouble. Without a working server, an
/// agent does not reach it.
const WRITES: usize = 40;

/// The longest time of a write. Usually, it is below three seconds.
const SLOWEST: Duration = Duration::from_secs(8);

const TROUBLES: [Fault; 6] = [
    Fault::Pause,
    Fault::Kill,
    Fault::CutOff,
    Fault::Mute,
    Fault::FrozenDisk,
    Fault::FullDisk,
];

/// A write of a client.
struct Write {
    agent: usize,
    took: Duration,
    error: Option<String>,
}

/// Creates one key after the other, and locks each with a session of its own. A write that is done
/// twice fails.
fn write_keys(agent: usize, address: SocketAddr, stop: &AtomicBool, done: &Sender<Write>) {
    let mut connection = Connection::open(address).expect("a connection");
    let mut write = |path: &str, body: &str| {
        let began = Instant::now();
        let answer = connection
            .send("PUT", path, body.as_bytes())
            .expect("an answer of the agent");
        let text = answer.text().trim().to_owned();
        let is_done = answer.status == 200 && text != "false";
        let error = (!is_done).then(|| format!("{path}: {} {text}", answer.status));
        // At the end of the test, nobody counts the writes.
        let _ = done.send(Write {
            agent,
            took: began.elapsed(),
            error,
        });
        text
    };
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("/v1/kv/{agent}/{number}");
        write(&format!("{key}?cas=0"), "1");
        let session = write("/v1/session/create", r#"{"NodeChecks": []}"#);
        let id = session.split('"').nth(3).unwrap_or_default();
        write(&format!("{key}?acquire={id}"), "2");
        write(&format!("/v1/session/destroy/{id}"), "");
    }
}

/// Waits until each client has carried out its writes, and prints the figures.
fn watch(what: &str, done: &Receiver<Write>) {
    while done.try_recv().is_ok() {}
    let began = Instant::now();
    let mut counts = BTreeMap::<usize, usize>::new();
    let mut slowest = Duration::ZERO;
    let mut errors = Vec::new();
    while counts.len() < AGENTS || counts.values().any(|count| *count < WRITES) {
        assert!(
            began.elapsed() < WAIT_MAX,
            "{what}: only these agents work: {counts:?}"
        );
        let Ok(write) = done.recv_timeout(WAIT_MAX) else {
            continue;
        };
        *counts.entry(write.agent).or_default() += 1;
        slowest = slowest.max(write.took);
        errors.extend(write.error);
    }
    let writes: usize = counts.values().sum();
    println!(
        "{what}: {writes} writes, {} failed, the slowest took {slowest:?}",
        errors.len()
    );
    assert!(errors.is_empty(), "{what}: {errors:?}");
    assert!(slowest < SLOWEST, "{what}: {slowest:?}");
}

#[test]
#[ignore = "it measures times: docs/benchmarks.md has its command"]
fn measure_writes_through_client_agents_while_one_server_is_in_trouble() {
    let mut hosts = Hosts::start("");
    let data = temp_dir();
    let here = hosts.network.address(3);
    let client = |number: usize| {
        let name = format!("client{number}");
        let servers = &hosts.cluster.commands;
        let command =
            AgentCommand::client(program_path(), &name, &data.path().join(&name), servers);
        command
            .arg(format!("-bind={here}"))
            .spawn()
            .expect("it starts")
    };
    let agents: Vec<Agent> = (0..AGENTS).map(client).collect();
    for agent in &agents {
        let written = wait_until("a write", || agent.put("/v1/kv/first", "1").map(drop));
        written.expect("in time");
    }
    let stop = AtomicBool::new(false);
    let (done, writes) = channel();
    std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        for (number, agent) in agents.iter().enumerate() {
            let address = agent.http;
            let stop = &stop;
            let done = done.clone();
            scope.spawn(move || write_keys(number, address, stop, &done));
        }
        let mut last = None;
        for trouble in TROUBLES {
            for leads in [true, false] {
                let leader = hosts.cluster.leader(&[0, 1, 2]);
                // The client agents have left the server that was in trouble last.
                let mut followers =
                    (0..3).filter(|server| *server != leader && Some(*server) != last);
                let victim = if leads {
                    leader
                } else {
                    followers.next().expect("a follower")
                };
                last = Some(victim);
                let role = if leads { "leader" } else { "follower" };
                hosts.suffer(trouble, victim, |hosts| {
                    if matches!(trouble, Fault::FullDisk) {
                        fill(hosts, victim);
                    }
                    watch(&format!("{trouble:?} of the {role}"), &writes);
                });
                watch(&format!("after {trouble:?} of the {role}"), &writes);
            }
        }
        drop(writes);
        drop(stopper);
    });
}
