//! Three or five replicas, a network that loses, delays and repeats messages, slow disks, crashes.
//! Everything is drawn from a seed.

mod autopilot;
mod cluster;
mod disks;
mod level;
mod operator;
mod server;
mod snapshot;

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_replica::*;
use tribune_storage::{LogEntry, LogEvent};

use self::cluster::Cluster;
use self::server::Server;
use self::snapshot::Snapshot;

#[test]
fn three_servers_elect_a_leader_and_apply_the_same_writes() {
    let mut cluster = Cluster::new(1, 3, false);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leaders.len(), 1, "one election is enough");
    assert!(
        cluster.acknowledged.len() > 200,
        "{}",
        cluster.acknowledged.len()
    );
    cluster.heal_and_check();
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn no_acknowledged_write_is_lost_by_crashes_slow_disks_and_a_bad_network() {
    let mut fetched = 0;
    for seed in 0..30 {
        let result = std::panic::catch_unwind(|| {
            let mut cluster = Cluster::new(seed, 3 + seed % 2 * 2, false);
            cluster.lost = 200;
            cluster.crashes = seed % 4;
            cluster.server(1 + seed % 3).sync_ms = 50 << (seed % 8);
            cluster.run(Duration::from_secs(60));
            cluster.heal_and_check();
            assert!(
                cluster.acknowledged.len() > 100,
                "{}",
                cluster.acknowledged.len()
            );
            cluster.counts.fetched
        });
        assert!(result.is_ok(), "seed {seed}");
        fetched += result.unwrap_or_default();
    }
    assert!(fetched > 10, "{fetched} snapshots for followers");
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn servers_find_each_other_and_form_one_cluster() {
    for seed in 0..20 {
        let result = std::panic::catch_unwind(|| {
            let mut cluster = Cluster::new(seed, 3 + seed % 2 * 2, true);
            cluster.lost = seed % 3 * 100;
            cluster.crashes = seed % 4;
            cluster.run(Duration::from_secs(60));
            cluster.heal_and_check();
            assert!(
                cluster.acknowledged.len() > 100,
                "{}",
                cluster.acknowledged.len()
            );
            let voters = cluster.servers.iter().map(|server| {
                server
                    .replica
                    .as_ref()
                    .expect("runs")
                    .members()
                    .voters
                    .len()
            });
            let voters: Vec<usize> = voters.collect();
            assert!(
                voters.iter().all(|count| *count == voters.len()),
                "{voters:?}"
            );
        });
        assert!(result.is_ok(), "seed {seed}");
    }
}

#[test]
fn a_new_cluster_accepts_writes_within_two_seconds() {
    let mut cluster = Cluster::new(1, 3, true);
    cluster.run(Duration::from_secs(2));
    assert!(
        cluster.acknowledged.len() > 10,
        "{}",
        cluster.acknowledged.len()
    );
    let knows_leader = |server: &Server| server.role.leader != 0 && server.role.caught_up;
    assert!(cluster.servers.iter().all(knows_leader));
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_server_that_failed_while_it_began_a_cluster_joins_that_of_the_others() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new(1, 5, true);
        cluster.is_writing = false;
        let has_begun = |server: &&Server| {
            server
                .replica
                .as_ref()
                .is_some_and(|replica| !replica.members().learners.is_empty())
        };
        let first = loop {
            cluster.run(Duration::from_millis(10));
            if let Some(server) = cluster.servers.iter().find(has_begun) {
                break server.id;
            }
        };
        let back = cluster.now + Duration::from_secs(8);
        cluster.partition = Some((first, (1..=5).collect(), back));
        if restarts {
            let server = cluster.server(first);
            server.replica = None;
            server.writing = None;
            server.paused_until = back;
        }
        cluster.is_writing = true;
        cluster.run(Duration::from_secs(8));
        assert!(
            !cluster.acknowledged.is_empty(),
            "the others have formed a cluster"
        );

        cluster.heal_and_check();

        assert_eq!(cluster.counts.gave_way, [first]);
        assert_eq!(autopilot::members(&mut cluster).voters.len(), 5);
    }
}

#[test]
fn a_server_that_failed_while_the_cluster_formed_rejoins_after_its_removal() {
    let mut cluster = Cluster::new(1, 4, true);
    cluster.is_writing = false;
    let learns = |server: &&Server| {
        server.replica.as_ref().is_some_and(|replica| {
            replica.members().learners.contains(&server.id)
                && replica.view().system().cluster_id.is_nil()
        })
    };
    let failed = loop {
        cluster.run(Duration::from_millis(10));
        if let Some(server) = cluster.servers.iter().find(learns) {
            break server.id;
        }
    };
    let back = cluster.now + Duration::from_secs(70);
    let server = cluster.server(failed);
    server.replica = None;
    server.writing = None;
    server.paused_until = back;
    cluster.run(Duration::from_secs(69));
    assert!(!autopilot::members(&mut cluster).contains(failed));

    cluster.heal_and_check();

    assert_eq!(cluster.counts.gave_way, [failed]);
    assert_eq!(autopilot::members(&mut cluster).voters.len(), 4);
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_server_that_lost_its_data_is_replaced() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(seed, 3, true);
        cluster.run(Duration::from_secs(5));
        let lost = cluster.any_server();
        let id = 9;
        *cluster.server(lost) = Server::new(id, lost);
        cluster.run(Duration::from_secs(30));
        cluster.heal_and_check();
        for server in &cluster.servers {
            let replica = server.replica.as_ref().expect("runs");
            let voters: BTreeSet<u64> = replica.members().voters.iter().copied().collect();
            let expected: BTreeSet<u64> = cluster.servers.iter().map(|server| server.id).collect();
            assert_eq!(voters, expected, "seed {seed}");
            assert!(
                replica.view().servers().map(|row| row.raft_id).eq(expected),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn new_voters_need_no_earlier_one_after_a_restart() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, 3, true);
        cluster.is_writing = false;
        let is_voter = |server: &Server| {
            let members = server.replica.as_ref().expect("runs").members();
            members.voters.len() == 3 && !members.is_changing()
        };
        while !cluster.servers.iter().all(is_voter) {
            cluster.run(Duration::from_millis(10));
        }
        // The disks need less, and no entry follows.
        cluster.run(Duration::from_millis(10));
        for server in &mut cluster.servers {
            server.replica = None;
            server.writing = None;
            server.inputs.clear();
        }
        // It has begun the cluster alone.
        cluster.server(1).paused_until = cluster.now + Duration::from_secs(1_000);
        cluster.run(Duration::from_secs(10));
        assert!(
            cluster.servers[1..]
                .iter()
                .any(|server| server.role.is_leader),
            "seed {seed}"
        );
    }
}

#[test]
fn a_server_that_is_gone_is_removed_only_if_it_has_a_replacement() {
    for (servers, voters) in [(3, 3), (4, 3)] {
        let mut cluster = Cluster::new(5, servers, true);
        cluster.is_writing = false;
        cluster.run(Duration::from_secs(20));
        cluster.server(servers).paused_until = cluster.now + Duration::from_secs(1_000);
        cluster.run(Duration::from_secs(90));
        let members = cluster
            .server(1)
            .replica
            .as_ref()
            .expect("runs")
            .members()
            .clone();
        assert_eq!(members.voters.len(), voters, "{members:?}");
    }
}

#[test]
fn a_leader_without_disk_space_lets_another_server_lead() {
    let mut cluster = Cluster::new(1, 3, false);
    cluster.run(Duration::from_secs(15));
    // An append would report space again.
    cluster.is_writing = false;
    cluster.run(Duration::from_secs(1));
    let leader = cluster
        .servers
        .iter()
        .position(|server| server.role.is_leader)
        .expect("leads");
    cluster.servers[leader]
        .inputs
        .push(Input::Log(LogEvent::Space { is_low: true }));
    cluster.run(Duration::from_secs(1));
    let leaders: Vec<bool> = cluster
        .servers
        .iter()
        .map(|server| server.role.is_leader)
        .collect();
    assert!(
        !leaders[leader] && leaders.contains(&true),
        "{leader}: {leaders:?}"
    );
    assert_eq!(cluster.counts.hand_overs, [HandOver::FullDisk]);
}

#[test]
#[should_panic(expected = "differs from that of the other servers")]
fn a_follower_with_a_damaged_state_stops() {
    let mut cluster = Cluster::new(1, 3, false);
    cluster.run(Duration::from_secs(5));
    cluster.is_writing = false;
    cluster.run(Duration::from_secs(1));
    let leader = cluster
        .servers
        .iter()
        .position(|server| server.role.is_leader)
        .expect("leads");
    let damaged = (leader + 1) % 3;
    let now = cluster.now;
    let next = cluster.next + 1;
    // Reads of the test look for the newest one.
    let earlier = *cluster.acknowledged.iter().nth_back(1).expect("a write");
    assert_eq!(next.to_string().len(), earlier.to_string().len());
    let server = &mut cluster.servers[damaged];
    let mut snapshot = Snapshot::of(&server.replica.take().expect("runs"), server.role.term);
    // The row of one key becomes that of the key that the cluster creates next.
    let from = earlier.to_string().into_bytes();
    let to = next.to_string().into_bytes();
    let at = snapshot
        .records
        .windows(from.len())
        .position(|part| part == from)
        .expect("a row");
    snapshot.records[at..at + from.len()].copy_from_slice(&to);
    server.snapshot = Some(snapshot);
    server.writing = None;
    server.start(now, 3, false, 1);
    cluster.run(Duration::from_secs(1));
    assert!(
        cluster.has(damaged, next) && !cluster.has(damaged, earlier),
        "it is damaged"
    );
    cluster.next = next - 1;
    cluster.write(leader);
    // The states are compared every ten seconds.
    cluster.run(Duration::from_secs(11));
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_server_that_has_just_started_does_not_break_a_lease_by_its_vote() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3, false);
        cluster.run(Duration::from_secs(4));
        let leads = |server: &Server| server.role.is_leader;
        let leader = cluster
            .servers
            .iter()
            .find(|server| leads(server))
            .expect("a leader")
            .id;
        let one = 1 + leader % 3;
        let other = 1 + (leader + 1) % 3;
        // Without writes, the leader learns late of another one.
        cluster.is_writing = false;
        // One follower hears nothing of the leader, and the other forgets it again and again.
        cluster.partition = Some((leader, vec![one], cluster.now + Duration::from_secs(60)));
        for _ in 0..20 {
            cluster.server(other).replica = None;
            cluster.server(other).writing = None;
            let now = cluster.now;
            let seed = cluster.below(u64::MAX);
            cluster.server(other).start(now, 3, false, seed);
            let time = Duration::from_millis(cluster.below(900));
            cluster.run(time);
        }
    }
}

#[test]
fn followers_with_slow_disks_answer_heartbeats_and_keep_their_leader() {
    let mut cluster = Cluster::new(3, 3, false);
    cluster.run(Duration::from_secs(5));
    for server in cluster
        .servers
        .iter_mut()
        .filter(|server| !server.role.is_leader)
    {
        server.sync_ms = 8_000;
    }
    cluster.run(Duration::from_secs(30));
    let is_led = cluster.servers.iter().any(|server| server.role.is_leader);
    assert!(
        is_led && cluster.leaders.len() == 1,
        "an election because of a slow disk"
    );
    cluster.heal_and_check();
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_leader_is_elected_although_a_needed_voter_has_a_slow_disk() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3, false);
        cluster.run(Duration::from_secs(5));
        let leader = cluster
            .servers
            .iter()
            .find(|server| server.role.is_leader)
            .expect("a leader")
            .id;
        cluster.server(1 + leader % 3).sync_ms = 2_000;
        cluster.server(leader).paused_until = cluster.now + Duration::from_secs(1_000);
        let before = cluster.next;
        cluster.run(Duration::from_secs(15));
        assert!(
            cluster.acknowledged.last() > Some(&before),
            "seed {seed}: no leader"
        );
    }
}

#[test]
fn the_writes_of_a_lost_leader_s_clients_go_on_soon() {
    let mut times = Vec::new();
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3, false);
        cluster.run(Duration::from_millis(3_000 + seed * 7));
        let leader = cluster
            .servers
            .iter()
            .find(|server| server.role.is_leader)
            .expect("a leader")
            .id;
        let lost = cluster.now;
        cluster.server(leader).paused_until = lost + Duration::from_secs(1_000);
        let before = cluster.next;
        while cluster
            .acknowledged
            .last()
            .is_none_or(|newest| *newest <= before)
        {
            cluster.run(Duration::from_millis(10));
        }
        times.push(cluster.now - lost);
    }
    // The network loses messages, and one of an election costs a tick or two.
    let longest = times.iter().max();
    assert!(longest < Some(&Duration::from_millis(900)), "{times:?}");
}

#[test]
fn a_leader_that_is_cut_off_reports_when_it_last_heard_a_majority() {
    let mut cluster = Cluster::new(1, 3, false);
    cluster.run(Duration::from_secs(20));
    let leader = cluster
        .servers
        .iter()
        .find(|server| server.role.is_leader)
        .expect("a leader")
        .id;
    let cut = cluster.now;
    let others = (1..=3).filter(|id| *id != leader).collect();
    cluster.partition = Some((leader, others, cut + Duration::from_secs(60)));
    cluster.run(Duration::from_secs(10));
    let role = cluster.server(leader).role;
    assert!(!role.is_leader && role.leader == 0, "{role:?}");
    let difference = role.heard_at.abs_diff(cut);
    assert!(difference < Duration::from_millis(300), "{difference:?}");
}

#[test]
fn a_follower_that_is_far_behind_gets_answers_from_the_leader() {
    let mut cluster = Cluster::new(3, 3, false);
    cluster.run(Duration::from_secs(5));
    assert_eq!(
        cluster.counts.answered, 0,
        "a follower that keeps up answers itself"
    );
    let slow = cluster
        .servers
        .iter()
        .position(|server| !server.role.is_leader)
        .expect("follows");
    cluster.servers[slow].sync_ms = 20_000;
    cluster.run(Duration::from_secs(10));
    let before = cluster.counts.answered;
    assert!(before > 40, "{before}");
    // Each read has its answer, except the newest ones.
    assert!(
        cluster.reads.len() < 20,
        "{} reads wait",
        cluster.reads.len()
    );
    cluster.heal_and_check();
}

#[test]
fn entries_that_a_new_leader_replaces_do_not_reach_the_disk() {
    let mut cluster = Cluster::new(1, 3, false);
    let mut follower = cluster.servers.remove(0).replica.expect("runs");
    let mut append = |term, first: u64, terms: &[u64]| {
        let entry = |(at, term): (u64, &u64)| LogEntry {
            index: first + at,
            term: *term,
            kind: 0,
            data: bytes::Bytes::new(),
        };
        let raft = RaftMessage {
            kind: MessageKind::Append,
            term,
            log_term: u64::from(first > 1) * 2,
            index: first - 1,
            entries: (0..).zip(terms).map(entry).collect(),
            ..RaftMessage::default()
        };
        let message = ServerMessage {
            from: term,
            process: 0,
            to: 1,
            body: MessageBody::Raft(raft),
        };
        batches(follower.step(Duration::ZERO, 1, [Input::Message(message)]))
    };
    assert_eq!(append(2, 1, &[2, 2]), [vec![(1, 2), (2, 2)]]);
    assert!(append(2, 3, &[2, 2, 2]).is_empty(), "the disk is busy");
    assert!(append(3, 4, &[3]).is_empty());
    let durable = Input::Log(LogEvent::Appended {
        is_space_low: false,
    });
    let next = batches(follower.step(Duration::ZERO, 1, [durable]));
    assert_eq!(next, [vec![(3, 2), (4, 3)]]);
}

/// The index and term of each entry for the disk.
fn batches(effects: Vec<Effect>) -> Vec<Vec<(u64, u64)>> {
    let batches = effects.into_iter().filter_map(|effect| match effect {
        Effect::Append(batch) => Some(batch.entries),
        _ => None,
    });
    batches
        .map(|entries| {
            entries
                .iter()
                .map(|entry| (entry.index, entry.term))
                .collect()
        })
        .collect()
}
