//! The settings of autopilot act, and the level follows the oldest server.

use std::time::Duration;

use tribune_replica::{MemberStatus, Members, Signal, SignalOutcome};
use tribune_state::cluster_settings::{AutopilotSet, AutopilotSettings, SystemCommand};
use tribune_state::level::{LEVEL_FIRST, LEVEL_MAX, LEVEL_OPERATOR};
use tribune_state::{Command, Index, Outcome, Refusal};

use super::cluster::Cluster;
use super::operator::{command, signal};
use super::server::Server;

/// A cluster of servers that have found each other, without writes of clients.
pub(super) fn cluster(servers: u64) -> Cluster {
    let mut cluster = Cluster::new(5, servers, true);
    cluster.is_writing = false;
    cluster.run(Duration::from_secs(20));
    // Real clusters have an id. Without one, a new leader of two servers waits for a third.
    let id = SystemCommand::ClusterId(uuid::Uuid::from_u128(1));
    command(&mut cluster, 1, Command::System(id)).expect("a leader");
    cluster
}

fn set(settings: AutopilotSettings, cas: Option<Index>) -> Command {
    Command::System(SystemCommand::Autopilot(
        AutopilotSet { settings, cas }.into(),
    ))
}

/// Changes the settings through a follower.
fn configure(cluster: &mut Cluster, change: impl FnOnce(&mut AutopilotSettings)) {
    let mut settings = AutopilotSettings::default();
    change(&mut settings);
    let follower = 1 + cluster.leader() % 3;
    assert_eq!(
        command(cluster, follower, set(settings, None)),
        Ok(Outcome::Flag(true))
    );
}

pub(super) fn members(cluster: &mut Cluster) -> Members {
    let leader = cluster.leader();
    cluster
        .server(leader)
        .replica
        .as_ref()
        .expect("runs")
        .members()
        .clone()
}

pub(super) fn add_server(cluster: &mut Cluster, id: u64) {
    cluster.servers.push(Server::new(id, id));
}

/// Stops a server for the rest of the test.
pub(super) fn pause(cluster: &mut Cluster, id: u64) {
    cluster.server(id).paused_until = cluster.now + Duration::from_secs(10_000);
}

fn health(cluster: &mut Cluster, id: u64) -> MemberStatus {
    let leader = cluster.leader();
    let outcome = signal(cluster, leader, Signal::Members { is_stale: false });
    let Ok(SignalOutcome::Members(members)) = outcome else {
        panic!("{outcome:?}")
    };
    members
        .into_iter()
        .find(|member| member.server.raft_id == id)
        .expect("a member")
}

#[test]
fn a_new_server_votes_after_the_stabilization_time() {
    for seconds in [5, 60] {
        let mut cluster = cluster(3);
        configure(&mut cluster, |settings| {
            settings.server_stabilization_time = Duration::from_secs(seconds);
        });
        add_server(&mut cluster, 4);
        cluster.run(Duration::from_secs(30));
        assert_eq!(
            members(&mut cluster).voters.contains(&4),
            seconds < 30,
            "{seconds}"
        );
        cluster.run(Duration::from_secs(40));
        assert!(members(&mut cluster).voters.contains(&4), "{seconds}");
    }
}

#[test]
fn a_server_that_is_gone_is_removed_as_the_settings_say() {
    for (cleanup_dead_servers, min_quorum, voters) in
        [(true, 0, 3), (true, 2, 2), (true, 3, 3), (false, 2, 3)]
    {
        let mut cluster = cluster(3);
        configure(&mut cluster, |settings| {
            settings.cleanup_dead_servers = cleanup_dead_servers;
            settings.min_quorum = min_quorum;
        });
        let gone = 1 + cluster.leader() % 3;
        pause(&mut cluster, gone);
        cluster.run(Duration::from_secs(90));
        let members = members(&mut cluster);
        assert_eq!(
            members.voters.len(),
            voters,
            "{cleanup_dead_servers} {min_quorum}"
        );
    }
}

#[test]
fn a_silent_server_is_unhealthy_after_the_threshold() {
    for threshold in [1, 30] {
        let mut cluster = cluster(3);
        configure(&mut cluster, |settings| {
            settings.last_contact_threshold = Duration::from_secs(threshold);
        });
        let silent = 1 + cluster.leader() % 3;
        assert!(health(&mut cluster, silent).stable_ms.is_some());
        pause(&mut cluster, silent);
        // It still counts as alive.
        cluster.run(Duration::from_millis(2_500));
        assert_eq!(
            health(&mut cluster, silent).stable_ms.is_some(),
            threshold > 1
        );
    }
}

#[test]
fn a_server_that_sends_but_receives_nothing_is_unhealthy() {
    let mut cluster = cluster(3);
    let deaf = 1 + cluster.leader() % 3;
    cluster.deaf = Some(deaf);
    cluster.run(Duration::from_secs(10));
    let status = health(&mut cluster, deaf);
    assert!(!status.is_alive && status.stable_ms.is_none(), "{status:?}");
    assert!(status.silence_ms > 9_000, "{status:?}");
    cluster.deaf = None;
    cluster.run(Duration::from_secs(2));
    assert!(health(&mut cluster, deaf).stable_ms.is_some());
}

#[test]
fn a_server_that_receives_nothing_loses_its_vote_until_it_answers() {
    let mut cluster = cluster(3);
    configure(&mut cluster, |settings| settings.min_quorum = 2);
    let deaf = 1 + cluster.leader() % 3;
    cluster.deaf = Some(deaf);
    cluster.run(Duration::from_secs(70));
    assert!(!members(&mut cluster).voters.contains(&deaf));
    cluster.deaf = None;
    cluster.run(Duration::from_secs(20));
    assert!(members(&mut cluster).voters.contains(&deaf));
}

#[test]
fn a_new_server_stays_in_contact_during_a_long_snapshot() {
    let mut cluster = cluster(3);
    cluster.has_endless_fetches = true;
    let fetched = cluster.counts.fetched;
    add_server(&mut cluster, 4);
    cluster.run(Duration::from_secs(70));
    assert_eq!(cluster.counts.fetched, fetched + 1);
    let status = health(&mut cluster, 4);
    assert!(status.is_alive && status.silence_ms < 1_000, "{status:?}");
}

#[test]
fn a_server_that_lacks_entries_is_unhealthy() {
    for max_trailing_logs in [20, 100_000] {
        let mut cluster = cluster(3);
        configure(&mut cluster, |settings| {
            settings.max_trailing_logs = max_trailing_logs
        });
        let slow = 1 + cluster.leader() % 3;
        cluster.server(slow).sync_ms = 20_000;
        cluster.is_writing = true;
        cluster.run(Duration::from_secs(5));
        let is_healthy = health(&mut cluster, slow).stable_ms.is_some();
        assert_eq!(is_healthy, max_trailing_logs > 20, "{max_trailing_logs}");
    }
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn the_level_rises_when_the_last_server_is_upgraded() {
    let mut cluster = Cluster::new(5, 3, true);
    let old = 2;
    cluster.server(old).level = LEVEL_FIRST;
    cluster.server(old).replica = None;
    cluster.run(Duration::from_secs(30));
    let level = |cluster: &mut Cluster| {
        let leader = cluster.leader();
        cluster
            .server(leader)
            .replica
            .as_ref()
            .expect("runs")
            .view()
            .system()
            .level
    };
    assert_eq!(level(&mut cluster), LEVEL_FIRST);
    let refused = command(&mut cluster, 1, set(AutopilotSettings::default(), None));
    let have = LEVEL_FIRST.0;
    let need = LEVEL_OPERATOR.0;
    assert_eq!(refused, Ok(Outcome::Refused(Refusal::Level { have, need })));

    cluster.server(old).level = LEVEL_MAX;
    cluster.server(old).replica = None;
    cluster.run(Duration::from_secs(10));
    assert_eq!(level(&mut cluster), LEVEL_MAX);
    let done = command(&mut cluster, 1, set(AutopilotSettings::default(), None));
    assert_eq!(done, Ok(Outcome::Flag(true)));

    // From now on, an older program could not read the log.
    add_server(&mut cluster, 4);
    cluster.server(4).level = LEVEL_FIRST;
    cluster.run(Duration::from_secs(5));
    assert!(!members(&mut cluster).contains(4));
    cluster.server(4).level = LEVEL_MAX;
    cluster.server(4).replica = None;
    cluster.run(Duration::from_secs(5));
    assert!(members(&mut cluster).contains(4));
    cluster.heal_and_check();
}
