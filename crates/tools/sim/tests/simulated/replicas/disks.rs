//! A server with a full or stalled disk blocks neither its own clients nor other servers' clients.

use std::time::Duration;

use tribune_replica::disk_health::DiskHealth;
use tribune_replica::{HandOver, Input};
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::{Command, Outcome};
use tribune_storage::LogEvent;

use super::cluster::{Cluster, key};
use super::operator::command;

/// A disk that finishes nothing during a test.
const STALLED_MS: u64 = 10_000_000;

/// A write at any server, also one with a bad disk, has its answer in this time.
const ANSWERED_AFTER: Duration = Duration::from_secs(3);

fn put(cluster: &mut Cluster) -> Command {
    cluster.next += 1;
    let set = KvSet { key: key(cluster.next), value: b"1".to_vec().into(), flags: 0 };
    Command::Kv(KvCommand::Cas(set, tribune_state::Index(0)))
}

/// Writes at a server, and returns the time until the answer.
fn write(cluster: &mut Cluster, server: u64) -> Duration {
    let (began, put) = (cluster.now, put(cluster));
    assert_eq!(command(cluster, server, put), Ok(Outcome::Flag(true)));
    cluster.now - began
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn writes_at_a_server_with_a_bad_disk_are_answered_with_the_outcome_of_the_leader() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed, 3, false);
        cluster.run(Duration::from_secs(5));
        let bad = 1 + cluster.leader() % 3;
        cluster.server(bad).sync_ms = STALLED_MS;
        for _ in 0..10 {
            let time = write(&mut cluster, bad);
            assert!(time < ANSWERED_AFTER, "seed {seed}: {time:?}");
        }
        cluster.run(Duration::from_secs(3));
        let role = cluster.server(bad).role;
        assert!(role.is_stuck() && role.disk == DiskHealth::Stalled, "{role:?}");
        let time = write(&mut cluster, bad);
        assert!(time < Duration::from_millis(600), "seed {seed}: {time:?}");
        // The disk has finished the batch.
        let now = cluster.now;
        cluster.server(bad).writing.as_mut().expect("a batch").0 = now;
        cluster.heal_and_check();
    }
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn writes_wait_while_another_server_takes_over_from_one_with_a_full_disk() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, 3, false);
        cluster.run(Duration::from_secs(15));
        cluster.is_writing = false;
        cluster.run(Duration::from_secs(1));
        let leader = cluster.leader();
        let full = Input::Log(LogEvent::Space { is_low: true });
        cluster.server(leader).inputs.push(full);
        for server in [leader, 1 + leader % 3, leader] {
            let time = write(&mut cluster, server);
            assert!(time < ANSWERED_AFTER, "seed {seed}: {time:?}");
        }
        assert_ne!(cluster.leader(), leader);
        assert_eq!(cluster.counts.hand_overs, [HandOver::FullDisk]);
        cluster.heal_and_check();
    }
}
