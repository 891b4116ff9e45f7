//! A cluster has its level before its first request, and never one that a server does not support.

use std::time::Duration;

use tribune_replica::blocking_reads::{ClusterError, Write, WriteNote};
use tribune_replica::{Input, Proposal, Signal, SignalOutcome};
use tribune_state::acl::{AclCommand, AclSettings};
use tribune_state::history::KeyOrPrefix;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::level::{
    LEVEL_FIRST, LEVEL_HISTORY, LEVEL_LOCKS, LEVEL_MAX, LEVEL_RELAY, Level,
};
use tribune_state::mesh_traffic::PairSelection;
use tribune_state::{Command, Index, Outcome, Permissions, Refusal, View, query};

use super::autopilot::{add_server, members, pause};
use super::cluster::{Answer, Cluster};
use super::operator::{ask, signal};
use super::server::SYNC_MS;

const TOKEN: &str = "root";

/// Servers with access control that support these levels. They have just started without data.
fn new_cluster(seed: u64, levels: &[Level]) -> Cluster {
    let mut cluster = Cluster::new(seed, 0, true);
    cluster.is_writing = false;
    for (id, level) in (1..).zip(levels) {
        start(&mut cluster, id, *level);
    }
    cluster
}

fn start(cluster: &mut Cluster, id: u64, level: Level) {
    add_server(cluster, id);
    let now = cluster.now;
    let seed = cluster.below(u64::MAX);
    let server = cluster.server(id);
    server.level = level;
    server.acl = AclSettings {
        is_enabled: true,
        initial_management: TOKEN.into(),
        ..AclSettings::default()
    };
    server.start(now, 0, true, seed);
}

/// A real connection begins with an introduction. This network sends them at random times.
fn introduce(cluster: &mut Cluster, from: u64, to: u64) {
    cluster.run(Duration::from_millis(10));
    let hello = cluster
        .server(from)
        .introduction
        .clone()
        .expect("introduced");
    cluster.server(to).inputs.push(Input::Message(hello));
}

fn view(cluster: &mut Cluster) -> View {
    let leader = cluster.leader();
    cluster
        .server(leader)
        .replica
        .as_ref()
        .expect("runs")
        .view()
        .clone()
}

/// Sends a command with a token and a reason.
fn command(cluster: &mut Cluster, server: u64, command: Command) -> Outcome {
    let note = Some(Box::new(WriteNote {
        address: None,
        reason: "why".to_owned(),
    }));
    let write = Write {
        caller: TOKEN.into(),
        note,
        ..Write::default()
    };
    let propose = |request| {
        Input::Propose(Proposal {
            request,
            command,
            write,
            origin: None,
        })
    };
    match ask(cluster, server, propose) {
        Answer::Write(Ok(outcome)) => outcome,
        answer => panic!("{answer:?}"),
    }
}

fn write(cluster: &mut Cluster, server: u64) {
    let set = KvSet {
        key: "key".into(),
        value: b"v".to_vec().into(),
        flags: 0,
    };
    assert_eq!(
        command(cluster, server, Command::Kv(KvCommand::Set(set))),
        Outcome::Flag(true)
    );
}

#[track_caller]
fn assert_recorded(cluster: &mut Cluster) {
    let view = view(cluster);
    let versions = query::kv_versions(KeyOrPrefix::prefix("key"), Index(u64::MAX), 1, false);
    let answer = view.answer(&versions.query, &Permissions::All);
    let versions = (versions.rows)(&answer.body).expect("versions");
    let (_, by) = versions
        .first()
        .and_then(|version| version.made.clone())
        .expect("a change");
    let accessor = view.acl().token(&TOKEN.into()).expect("a token").id.clone();
    assert_eq!(
        (by.author.to_string(), by.reason.as_str()),
        (accessor, "why")
    );
}

#[test]
fn the_first_write_through_any_server_has_its_author_and_reason() {
    for (servers, through) in [(3, 1), (3, 2), (3, 3), (5, 1), (5, 5)] {
        let mut cluster = new_cluster(through, &vec![LEVEL_MAX; servers]);
        write(&mut cluster, through);
        assert_recorded(&mut cluster);
    }
}

#[test]
fn the_first_requests_that_need_a_level_wait_for_the_leader() {
    for through in 1..=3 {
        let mut cluster = new_cluster(through, &[LEVEL_MAX; 3]);
        let outcome = signal(&mut cluster, through, Signal::Traffic);
        assert_eq!(outcome, Ok(SignalOutcome::Traffic(Vec::new())));

        let mut cluster = new_cluster(through, &[LEVEL_MAX; 3]);
        let outcome = command(
            &mut cluster,
            through,
            Command::Acl(AclCommand::RemoveExpired),
        );
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

#[test]
fn a_write_through_a_server_that_has_no_data_yet_has_its_author_and_reason() {
    let mut cluster = new_cluster(1, &[LEVEL_MAX; 3]);
    cluster.run(Duration::from_secs(3));
    start(&mut cluster, 4, LEVEL_MAX);
    cluster.server(4).sync_ms = 20_000;
    let leader = cluster.leader();
    introduce(&mut cluster, leader, 4);
    write(&mut cluster, 4);
    assert_recorded(&mut cluster);
}

/// Server 1 was the last old one. It restarts upgraded, and server 2 restarts with this level.
fn after_last_upgrade(second_level: Level) -> Cluster {
    let mut cluster = new_cluster(1, &[LEVEL_RELAY, LEVEL_MAX, LEVEL_MAX]);
    cluster.run(Duration::from_secs(3));
    // Only the upgraded server has the newest entry, so the other one elects it.
    pause(&mut cluster, 3);
    cluster.server(2).sync_ms = 20_000;
    cluster.write(0);
    cluster.run(Duration::from_millis(50));
    for (server, level) in cluster.servers.iter_mut().zip([LEVEL_MAX, second_level]) {
        server.writing = None;
        server.sync_ms = SYNC_MS;
        server.level = level;
        server.start(cluster.now, 0, true, server.id);
    }
    cluster
}

#[test]
fn the_first_write_of_an_upgraded_leader_has_its_author_and_reason() {
    let mut cluster = after_last_upgrade(LEVEL_MAX);
    write(&mut cluster, 1);
    assert_eq!(cluster.leader(), 1);
    assert_recorded(&mut cluster);
}

#[test]
fn an_upgraded_leader_stays_at_the_level_of_a_server_that_was_rolled_back() {
    let mut cluster = after_last_upgrade(LEVEL_RELAY);
    introduce(&mut cluster, 2, 1);
    write(&mut cluster, 1);
    cluster.run(Duration::from_secs(1));
    assert_eq!(
        (cluster.leader(), view(&mut cluster).system().level),
        (1, LEVEL_RELAY)
    );
}

#[test]
fn a_new_cluster_stays_at_the_level_of_its_oldest_server() {
    for old in 0..3 {
        for level in [LEVEL_FIRST, LEVEL_HISTORY] {
            let mut levels = [LEVEL_MAX; 3];
            levels[old] = level;
            let mut cluster = new_cluster(1, &levels);
            write(&mut cluster, 2);
            cluster.run(Duration::from_secs(1));
            assert_eq!(view(&mut cluster).system().level, level);
            assert_eq!(members(&mut cluster).voters.len(), 3);
            for through in 1..=3 {
                let outcome = signal(&mut cluster, through, Signal::Traffic);
                assert_eq!(outcome, Err(ClusterError::UnknownRequest));
            }
        }
    }
}

#[test]
fn latencies_wait_for_the_last_upgrade_and_counts_do_not() {
    let mut cluster = new_cluster(1, &[LEVEL_MAX, LEVEL_MAX, LEVEL_LOCKS]);
    cluster.run(Duration::from_secs(3));
    for through in 1..=2 {
        for new in [
            Signal::ReportCalls(Box::default()),
            Signal::Calls(PairSelection::Failing),
        ] {
            assert_eq!(
                signal(&mut cluster, through, new),
                Err(ClusterError::UnknownRequest)
            );
        }
        let outcome = signal(&mut cluster, through, Signal::Traffic);
        assert_eq!(outcome, Ok(SignalOutcome::Traffic(Vec::new())));
    }
}

#[test]
fn an_old_server_that_is_down_delays_no_answer() {
    let mut cluster = new_cluster(1, &[LEVEL_MAX, LEVEL_MAX, LEVEL_FIRST]);
    cluster.run(Duration::from_secs(3));
    pause(&mut cluster, 3);
    let began = cluster.now;
    for through in [1, 2] {
        write(&mut cluster, through);
        let outcome = command(
            &mut cluster,
            through,
            Command::Acl(AclCommand::RemoveExpired),
        );
        assert!(
            matches!(outcome, Outcome::Refused(Refusal::Level { .. })),
            "{outcome:?}"
        );
    }
    assert!(cluster.now < began + Duration::from_secs(1));
}
