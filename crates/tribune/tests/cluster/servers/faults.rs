//! Faults of processes, networks and disks: clients on all servers see one history, and no
//! acknowledged write is lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use tribune_testkit::{WAIT_MAX, wait_until};

use super::hosts::{Fault, Hosts};
use super::linearizability::{self, Operation, REGISTERS, RegisterClient};
use crate::env_number;
use crate::support::write_history::StopOnDrop;

/// The number of times that each fault happens to a leader and to a follower; `TRIBUNE_FAULTS`
/// overrides it.
const ROUNDS: u64 = 1;

/// The number of operations that each of the other servers carries out during a fault.
const OPERATIONS: usize = 100;

/// The size and the number of the values that fill a disk: more than two files of the log.
const LARGE_BYTES: usize = 500_000;
const LARGE_VALUES: usize = 50;

const FAULTS: [Fault; 8] = [
    Fault::Restart,
    Fault::Kill,
    Fault::Pause,
    Fault::CutOff,
    Fault::Mute,
    Fault::FrozenDisk,
    Fault::FullDisk,
    Fault::PowerCut,
];

#[test]
#[ignore = "needs root, ip, nft, loop devices and mkfs.ext4"]
fn clients_see_one_history_through_all_faults() {
    let mut hosts = Hosts::start("");
    let rounds = env_number("TRIBUNE_FAULTS", ROUNDS);
    let servers: Vec<SocketAddr> = hosts
        .cluster
        .agents
        .iter()
        .map(|agent| agent.http)
        .collect();
    for register in 0..REGISTERS {
        let path = format!("/v1/kv/register/{register}");
        hosts.cluster.agents[0].put(&path, "0").expect("written");
    }
    let start = Instant::now();
    let stop = AtomicBool::new(false);
    let (done, progress) = channel();
    let histories: Vec<[Vec<Operation>; REGISTERS]> = std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        let clients: Vec<_> = servers.iter().chain(&servers).zip(1..).collect();
        let run = |(server, number): (&SocketAddr, u64)| {
            let server = *server;
            let stop = &stop;
            let done = done.clone();
            let client = RegisterClient {
                server,
                number,
                start,
                stop,
                done,
            };
            scope.spawn(|| client.run())
        };
        let clients: Vec<_> = clients.into_iter().map(run).collect();
        for _ in 0..rounds {
            for fault in FAULTS {
                strike(&mut hosts, fault, true, &servers, &progress);
                strike(&mut hosts, fault, false, &servers, &progress);
            }
        }
        drop(stopper);
        clients
            .into_iter()
            .map(|client| client.join().expect("a client"))
            .collect()
    });
    for register in 0..REGISTERS {
        let first = Operation {
            value: 0,
            is_write: true,
            began: Duration::ZERO,
            ended: Duration::ZERO,
        };
        let operations = histories
            .iter()
            .flat_map(|history| &history[register])
            .cloned();
        let history: Vec<_> = std::iter::once(first).chain(operations).collect();
        println!("register {register}: {} operations", history.len());
        linearizability::check(&history).expect("a linearizable history");
    }
}

/// Causes a fault at the leader or at a follower while clients use the servers.
fn strike(
    hosts: &mut Hosts,
    fault: Fault,
    leads: bool,
    servers: &[SocketAddr],
    progress: &Receiver<SocketAddr>,
) {
    let leader = hosts.cluster.leader(&[0, 1, 2]);
    let victim = if leads { leader } else { (leader + 1) % 3 };
    let others: Vec<_> = servers
        .iter()
        .filter(|server| **server != servers[victim])
        .copied()
        .collect();
    let began = Instant::now();
    hosts.suffer(fault, victim, |hosts| {
        if matches!(fault, Fault::FullDisk) {
            fill(hosts, victim);
        }
        wait_for_operations(&others, progress);
    });
    let during = began.elapsed();
    wait_for_operations(servers, progress);
    let after = began.elapsed() - during;
    let role = if leads { "leader" } else { "follower" };
    println!("{fault:?} of the {role}: {during:?}, and {after:?} until all servers answered");
}

/// Waits until each of these servers has carried out a number of operations.
fn wait_for_operations(servers: &[SocketAddr], progress: &Receiver<SocketAddr>) {
    while progress.try_recv().is_ok() {}
    let began = Instant::now();
    let mut done = BTreeMap::<_, usize>::new();
    while servers
        .iter()
        .any(|server| done.get(server) < Some(&OPERATIONS))
    {
        assert!(
            began.elapsed() < WAIT_MAX,
            "only these servers answer: {done:?}"
        );
        if let Ok(server) = progress.recv_timeout(WAIT_MAX) {
            *done.entry(server).or_default() += 1;
        }
    }
}

/// Writes more than a full disk takes, through another server.
pub fn fill(hosts: &Hosts, victim: usize) {
    let value = "v".repeat(LARGE_BYTES);
    for _ in 0..LARGE_VALUES {
        let written = wait_until("a large value", || {
            hosts.cluster.agents[(victim + 1) % 3]
                .put("/v1/kv/large", &value)
                .map(drop)
        });
        written.expect("in time");
    }
    let log = hosts.cluster.agents[victim].process.log();
    println!(
        "the server reported {} times that it had no space",
        log.matches("space").count()
    );
}
