//! Clients increment counters while servers are killed: each acknowledged increment counts once,
//! and no refused one does.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};

use anyhow::Result;
use tribune_testkit::http::Connection;
use tribune_testkit::{WAIT_MAX, wait_until};

use super::Cluster;
use crate::client_agents::Clients;
use crate::env_number;
use crate::support::write_history::StopOnDrop;

/// The number of times that a server is killed, by turns the leader and another one;
/// `TRIBUNE_KILLS` overrides it.
const KILLS: u64 = 5;
/// The number of acknowledged increments before each kill, and after the last one;
/// `TRIBUNE_INCREMENTS` overrides it.
const INCREMENTS: u64 = 200;
const COUNTERS: usize = 3;
/// The number of writers of each counter. They begin at different servers.
const WRITERS: usize = 2;

/// The values that one writer gave its counter.
#[derive(Default)]
struct Increments {
    acknowledged: BTreeSet<u64>,
    /// Those without a clear answer.
    unclear: BTreeSet<u64>,
}

impl Increments {
    /// Increments the counter of a writer until `stop`. Goes on with the next agent when a
    /// connection breaks.
    fn make(writer: usize, agents: &[SocketAddr], done: &Sender<()>, stop: &AtomicBool) -> Self {
        let mut increments = Increments::default();
        for agent in agents.iter().cycle().skip(writer) {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let Ok(mut client) = Connection::open(*agent) else {
                continue;
            };
            while !stop.load(Ordering::Relaxed)
                && increments.one(writer / WRITERS, &mut client, done).is_ok()
            {}
        }
        increments
    }

    /// Tries one increment.
    ///
    /// # Errors The connection broke.
    fn one(&mut self, counter: usize, client: &mut Connection, done: &Sender<()>) -> Result<()> {
        let path = format!("/v1/kv/counter/{counter}");
        let before = client.send("GET", &format!("{path}?raw"), b"")?;
        // A server without a leader answers with an error.
        let Ok(value) = before.text().parse::<u64>() else {
            return Ok(());
        };
        let path = format!("{path}?cas={}", before.index());
        let value = value + 1;
        let answer = client.send("PUT", &path, value.to_string().as_bytes());
        match answer.as_ref().map(|answer| (answer.status, answer.text())) {
            Ok((200, text)) if text == "false" => {}
            Ok((200, _)) => {
                assert!(
                    self.acknowledged.insert(value),
                    "{value} was acknowledged twice"
                );
                done.send(())?;
            }
            _ => drop(self.unclear.insert(value)),
        }
        answer.map(drop)
    }
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn increments_count_once_while_servers_are_killed() {
    let mut cluster = Cluster::start("");
    let servers: Vec<SocketAddr> = cluster.agents.iter().map(|agent| agent.http).collect();
    count_during_kills(&mut cluster, &servers);
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn increments_through_client_agents_count_once_too() {
    let mut clients = Clients::start(2);
    let agents: Vec<SocketAddr> = clients.agents.iter().map(|agent| agent.http).collect();
    count_during_kills(&mut clients.cluster, &agents);
}

/// Increments counters through these agents while servers of the cluster are killed.
fn count_during_kills(cluster: &mut Cluster, agents: &[SocketAddr]) {
    for counter in 0..COUNTERS {
        cluster.agents[0]
            .put(&format!("/v1/kv/counter/{counter}"), "0")
            .expect("written");
    }
    let (done, acknowledgements) = channel();
    let stop = AtomicBool::new(false);
    let increments: Vec<Increments> = std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        let write = |writer| {
            let done = done.clone();
            let stop = &stop;
            scope.spawn(move || Increments::make(writer, agents, &done, stop))
        };
        let writers: Vec<_> = (0..COUNTERS * WRITERS).map(write).collect();
        let kills = env_number("TRIBUNE_KILLS", KILLS);
        for kill in 0..=kills {
            for _ in 0..env_number("TRIBUNE_INCREMENTS", INCREMENTS) {
                acknowledgements
                    .recv_timeout(WAIT_MAX)
                    .expect("the writers go on");
            }
            if kill < kills {
                let leader = cluster.leader(&[0, 1, 2]);
                cluster.restart(if kill % 2 == 0 {
                    leader
                } else {
                    (leader + 1) % 3
                });
                while acknowledgements.try_recv().is_ok() {}
            }
        }
        drop(stopper);
        writers
            .into_iter()
            .map(|writer| writer.join().expect("a writer"))
            .collect()
    });
    for (counter, of_counter) in increments.chunks(WRITERS).enumerate() {
        let mut value = None;
        let read = wait_until("the counter", || {
            value = Some(cluster.agents[0].get(&format!("/v1/kv/counter/{counter}?raw"))?);
            Ok(())
        });
        read.expect("in time");
        let counted = value.expect("read").parse().expect("a number");
        check_counter(counted, of_counter);
        println!("counter {counter}: {counted}, each acknowledged increment counted once");
    }
}

/// Every acknowledged increment has counted once, and every refused one has not.
fn check_counter(counted: u64, increments: &[Increments]) {
    let mut acknowledged = BTreeSet::new();
    for value in increments.iter().flat_map(|writer| &writer.acknowledged) {
        assert!(
            acknowledged.insert(*value),
            "{value} was acknowledged twice"
        );
    }
    assert!(
        acknowledged.last() <= Some(&counted),
        "an acknowledged increment was lost"
    );
    for value in 1..=counted {
        let is_unclear = increments
            .iter()
            .any(|writer| writer.unclear.contains(&value));
        let is_known = acknowledged.contains(&value) || is_unclear;
        assert!(
            is_known,
            "the increment to {value} counted, but was refused"
        );
    }
}
