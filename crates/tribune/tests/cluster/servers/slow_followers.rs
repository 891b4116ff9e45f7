//! Followers that are slow or far behind: they catch up, and do not hinder the others.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use tribune_testkit::http::{Connection, request};
use tribune_testkit::{Agent, wait_until};

use super::hosts::{Fault, Hosts};
use crate::support::write_history::StopOnDrop;
use crate::{env_number, is_good};

/// The number of times that the leader changes; `TRIBUNE_LEADERS` overrides it.
const LEADERS: u64 = 4;

/// How long a sync of the slow disk takes.
const SYNC_TIME: Duration = Duration::from_secs(2);

/// How long the slow disk works between two syncs.
const WORK_TIME: Duration = Duration::from_millis(20);

/// The number of entries between two snapshots.
const SNAPSHOT_ENTRIES: u64 = 200;

/// The number of writers, their keys, and the size of their values.
const WRITERS: usize = 4;
const KEYS: usize = 20;
const VALUE_BYTES: usize = 64 << 10;

/// The leader's memory, without what clients write while the follower copies the snapshot: it keeps
/// that in memory for the follower, up to 256 MiB. The rest is the program and its state, 32 MiB of
/// the log for followers that are a little behind, and writes on their way to disks and followers.
const MEMORY_MIB_MAX: u64 = 128;

#[test]
#[ignore = "needs root, ip, nft, loop devices and mkfs.ext4"]
fn a_follower_with_a_slow_disk_ends_with_the_log_of_the_leader() {
    let mut hosts = Hosts::start("");
    let slow = (hosts.cluster.leader(&[0, 1, 2]) + 1) % 3;
    let disk = hosts.disks[slow].clone();
    let (stop, stopped) = channel::<()>();
    let slowness = std::thread::spawn(move || {
        while stopped.recv_timeout(WORK_TIME) == Err(RecvTimeoutError::Timeout) {
            disk.freeze();
            let _ = stopped.recv_timeout(SYNC_TIME);
            disk.thaw();
        }
    });
    for change in 0..env_number("TRIBUNE_LEADERS", LEADERS) {
        let leader = hosts.cluster.leader(&[0, 1, 2]);
        let fault = if change % 2 == 0 {
            Fault::Restart
        } else {
            Fault::Kill
        };
        let began = Instant::now();
        hosts.suffer(fault, leader, |hosts| {
            let other = (0..3)
                .find(|host| ![leader, slow].contains(host))
                .expect("another");
            write(
                hosts.cluster.commands[other].http(),
                "change",
                &change.to_string(),
            );
        });
        println!("{fault:?} of a leader: writes after {:?}", began.elapsed());
        hosts.cluster.wait_for_all();
    }
    drop(stop);
    slowness.join().expect("the disk works again");
    wait_until_same(&hosts);
}

#[test]
#[ignore = "needs root, ip, nft, loop devices and mkfs.ext4"]
fn a_follower_that_was_cut_off_past_two_snapshots_catches_up_under_load() {
    let config = format!("raft_snapshot_threshold = {SNAPSHOT_ENTRIES}");
    let mut hosts = Hosts::start(&config);
    let leader = hosts.cluster.leader(&[0, 1, 2]);
    let follower = (leader + 1) % 3;
    let server = hosts.cluster.commands[leader].http();
    let snapshots = |hosts: &Hosts| {
        hosts.cluster.agents[leader]
            .process
            .log()
            .matches("wrote a snapshot")
            .count()
    };
    let stop = AtomicBool::new(false);
    let times = Mutex::new(Vec::new());
    // The number of writes since the last call, and their p99.
    let writes = || {
        let mut times = std::mem::take(&mut *times.lock().expect("times"));
        times.sort();
        (
            times.len(),
            times
                .get(times.len() * 99 / 100)
                .copied()
                .unwrap_or_default(),
        )
    };
    let (before, (copying, during)) = std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        for writer in 0..WRITERS {
            let times = &times;
            let stop = &stop;
            scope.spawn(move || write_until(server, writer, times, stop));
        }
        wait_for_snapshots(&hosts, &snapshots, 2);
        let (_, before) = writes();
        hosts.suffer(Fault::CutOff, follower, |hosts| {
            // A leader that never released a write would now exceed its memory.
            for _ in 0..3 {
                wait_for_snapshots(hosts, &snapshots, 3);
            }
            writes();
        });
        let began = Instant::now();
        let fetched = hosts.cluster.agents[follower]
            .process
            .wait_for_log("copying the snapshot of the leader");
        fetched.expect("the follower is far behind");
        hosts.cluster.wait_for_all();
        println!("the follower had all entries after {:?}", began.elapsed());
        drop(stopper);
        (before, writes())
    });
    let memory_mib = hosts.cluster.agents[leader]
        .process
        .memory_kib("VmHWM")
        .expect("a figure")
        / 1024;
    let copying_mib = (copying * VALUE_BYTES) as u64 >> 20;
    println!("p99 of writes: {before:?}, {during:?} while it caught up");
    let needed = format!("the leader needed {memory_mib} MiB, {copying_mib} written meanwhile");
    println!("{needed}");
    assert!(memory_mib <= MEMORY_MIB_MAX + copying_mib, "{needed}");
    wait_until_same(&hosts);
}

fn wait_for_snapshots(hosts: &Hosts, snapshots: &dyn Fn(&Hosts) -> usize, count: usize) {
    let before = snapshots(hosts);
    let written = wait_until("snapshots", || {
        anyhow::ensure!(snapshots(hosts) >= before + count);
        Ok(())
    });
    written.expect("in time");
}

fn write(server: SocketAddr, key: &str, value: &str) {
    let written = wait_until("a write", || {
        let path = format!("/v1/kv/{key}");
        request(server, "PUT", &path, &[], Some(value))?
            .good()
            .map(drop)
    });
    written.expect("in time");
}

/// Writes large values, and records how long each write takes.
fn write_until(server: SocketAddr, writer: usize, times: &Mutex<Vec<Duration>>, stop: &AtomicBool) {
    let mut client = Connection::open(server).expect("a connection");
    let value = [b'v'; VALUE_BYTES];
    for count in 0_usize.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let began = Instant::now();
        let path = format!("/v1/kv/load/{writer}/{}", count % KEYS);
        let answer = client.send("PUT", &path, &value);
        assert!(is_good(&answer), "{answer:?}");
        times.lock().expect("times").push(began.elapsed());
    }
}

/// Waits until all servers have the same keys, with the same indexes.
fn wait_until_same(hosts: &Hosts) {
    let rows = |agent: &Agent| agent.get("/v1/kv/?recurse&stale");
    for agent in &hosts.cluster.agents[1..] {
        let same = wait_until("the same state", || {
            anyhow::ensure!(
                rows(agent)? == rows(&hosts.cluster.agents[0])?,
                "they differ"
            );
            Ok(())
        });
        same.expect("in time");
    }
}
