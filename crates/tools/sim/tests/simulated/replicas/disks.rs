//! A server with a full or stalled disk blocks neither its own clients nor other servers' clients.
//! If most disks are bad, the leader stays, and only writes wait.

use std::time::Duration;

use tribune_replica::disk_health::DiskHealth;
use tribune_replica::{HandOver, Input, Signal, SignalOutcome};
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::{Command, Outcome, SessionId};
use tribune_storage::{LogEvent, Obstacle};

use super::cluster::{Cluster, key};
use super::operator::{command, signal};

/// A disk that finishes nothing during a test.
const STALLED_MS: u64 = 10_000_000;

/// A write at any server, also one with a bad disk, has its answer in this time.
const ANSWERED_AFTER: Duration = Duration::from_secs(3);

fn put(cluster: &mut Cluster) -> Command {
    cluster.next += 1;
    let set = KvSet {
        key: key(cluster.next),
        value: b"1".to_vec().into(),
        flags: 0,
    };
    Command::Kv(KvCommand::Cas(set, tribune_state::Index(0)))
}

/// Writes at a server, and returns the time until the answer.
fn write(cluster: &mut Cluster, server: u64) -> Duration {
    let began = cluster.now;
    let put = put(cluster);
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
        assert!(
            role.is_stuck() && role.disk == DiskHealth::Stalled,
            "{role:?}"
        );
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

/// Three idle servers, whose leader has led long enough to hand over for its disk.
fn settled_cluster() -> Cluster {
    let mut cluster = Cluster::new(1, 3, false);
    cluster.is_writing = false;
    cluster.run(Duration::from_secs(12));
    cluster
}

/// Slows down the disks of this number of servers, the leader's first, and starts to write.
fn slow_down(cluster: &mut Cluster, servers: u64, sync_ms: u64) {
    let leader = cluster.leader();
    for next in 0..servers {
        cluster.server(1 + (leader - 1 + next) % 3).sync_ms = sync_ms;
    }
    cluster.is_writing = true;
}

/// Runs for a while. The leader must stay, and every server must answer reads and renewals.
fn assert_only_writes_wait(cluster: &mut Cluster) {
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.counts.hand_overs, []);
    assert_eq!(cluster.leaders.len(), 1);
    assert_eq!(cluster.counts.failed_reads, 0);
    assert!(
        cluster.reads.len() < 20,
        "{} reads wait",
        cluster.reads.len()
    );
    for server in 1..=3 {
        let renewal = Signal::SessionRenew(SessionId(uuid::Uuid::nil()));
        assert_eq!(
            signal(cluster, server, renewal),
            Ok(SignalOutcome::NotFound)
        );
    }
}

#[test]
fn a_leader_stays_while_most_disks_are_slow_or_stalled() {
    for (servers, sync_ms) in [(3, 5_000), (2, 5_000), (3, STALLED_MS), (2, STALLED_MS)] {
        let mut cluster = settled_cluster();
        slow_down(&mut cluster, servers, sync_ms);
        assert_only_writes_wait(&mut cluster);
    }
}

#[test]
fn a_leader_stays_while_all_disks_are_full() {
    let mut cluster = settled_cluster();
    slow_down(&mut cluster, 3, STALLED_MS);
    cluster.is_writing = false;
    for server in &mut cluster.servers {
        server
            .inputs
            .push(Input::Log(LogEvent::AppendWaits(Obstacle::Full)));
    }
    assert_only_writes_wait(&mut cluster);
}

#[test]
fn a_leader_whose_disk_alone_is_slow_hands_over_after_two_seconds() {
    for sync_ms in [5_000, STALLED_MS] {
        let mut cluster = settled_cluster();
        let slow = cluster.leader();
        slow_down(&mut cluster, 1, sync_ms);
        cluster.run(Duration::from_millis(2_500));
        assert_eq!(cluster.counts.hand_overs, [HandOver::StalledDisk]);
        assert_ne!(cluster.leader(), slow);
    }
}

#[test]
fn an_idle_leader_whose_disk_alone_is_blocked_hands_over_at_once() {
    let mut cluster = settled_cluster();
    let blocked = cluster.leader();
    cluster.server(blocked).sync_ms = STALLED_MS;
    cluster
        .server(blocked)
        .inputs
        .push(Input::Log(LogEvent::AppendWaits(Obstacle::Full)));
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.counts.hand_overs, [HandOver::FullDisk]);
    assert_ne!(cluster.leader(), blocked);
}

#[test]
fn a_stalled_leader_answers_reads_until_slow_followers_prove_to_be_better() {
    let mut cluster = settled_cluster();
    slow_down(&mut cluster, 3, 3_000);
    slow_down(&mut cluster, 1, STALLED_MS);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.counts.hand_overs, []);
    assert_eq!(cluster.counts.failed_reads, 0);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.counts.hand_overs, [HandOver::StalledDisk]);
}
