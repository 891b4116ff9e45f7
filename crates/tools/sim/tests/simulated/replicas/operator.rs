//! Operators move leadership and remove servers, and servers leave.

use std::time::Duration;

use tribune_replica::blocking_reads::ClusterError;
use tribune_replica::{HandOver, Input, Proposal, RequestId, Signal, SignalOutcome};
use tribune_state::cluster_settings::{LeaveReason, SystemCommand};
use tribune_state::{Command, Outcome, Refusal, Source};

use super::autopilot::{add_server, cluster, members, pause};
use super::cluster::{Answer, Cluster, OPERATOR};
use super::server::{SYNC_MS, Server};

/// Sends a command of an operator to a server, and waits for the outcome.
pub fn command(
    cluster: &mut Cluster,
    server: u64,
    command: Command,
) -> Result<Outcome, ClusterError> {
    let propose = |request| {
        Input::Propose(Proposal {
            request,
            command,
            write: Source::Http.into(),
            origin: None,
        })
    };
    let Answer::Write(result) = ask(cluster, server, propose) else {
        panic!("not a write")
    };
    result
}

/// The same with a signal.
pub fn signal(
    cluster: &mut Cluster,
    server: u64,
    signal: Signal,
) -> Result<SignalOutcome, ClusterError> {
    let send = |request| Input::Signal { request, signal };
    let Answer::Signal(result) = ask(cluster, server, send) else {
        panic!("not a signal")
    };
    result
}

pub fn ask(cluster: &mut Cluster, server: u64, input: impl FnOnce(RequestId) -> Input) -> Answer {
    let request = RequestId(OPERATOR.0 + cluster.counts.answers.len() as u64);
    cluster.server(server).inputs.push(input(request));
    let end = cluster.now + Duration::from_secs(30);
    while !cluster.counts.answers.contains_key(&request) {
        assert!(cluster.now < end, "no answer");
        cluster.run(Duration::from_millis(10));
    }
    cluster.counts.answers[&request].clone()
}

fn leave(
    cluster: &mut Cluster,
    server: u64,
    raft_id: u64,
    reason: LeaveReason,
) -> Result<Outcome, ClusterError> {
    command(
        cluster,
        server,
        Command::System(SystemCommand::Leave { raft_id, reason }),
    )
}

/// The servers that the leader lists, and those that have left.
fn listed(cluster: &mut Cluster) -> (Vec<u64>, Vec<u64>) {
    let leader = cluster.leader();
    let view = cluster
        .server(leader)
        .replica
        .as_ref()
        .expect("runs")
        .view()
        .clone();
    let left = view.left_servers().map(|left| left.server.raft_id);
    (
        view.servers().map(|row| row.raft_id).collect(),
        left.collect(),
    )
}

fn transfer(cluster: &mut Cluster, server: u64, to: Option<u64>) -> SignalOutcome {
    let leader = cluster.leader();
    let term = cluster.server(leader).role.term;
    let outcome = signal(cluster, server, Signal::TransferLeadership { term, to });
    outcome.expect("an outcome")
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn leadership_moves_when_any_server_is_asked() {
    for servers in [3, 5] {
        let mut cluster = cluster(servers);
        cluster.is_writing = true;
        for asked in 1..=servers {
            let before = cluster.leader();
            let to = (asked % 2 == 0).then_some(1 + before % servers);
            assert_eq!(transfer(&mut cluster, asked, to), SignalOutcome::Done);
            cluster.run(Duration::from_secs(1));
            let after = cluster.leader();
            assert!(
                before != after && to.is_none_or(|to| to == after),
                "{before} {after}"
            );
        }
        assert_eq!(
            cluster.leaders.len() as u64,
            servers + 1,
            "one election for each transfer"
        );
        cluster.heal_and_check();
    }
}

/// The others commit the first entry of the new leader before its own disk has it.
#[test]
fn a_new_leader_with_a_slower_disk_answers_the_requests_that_came_early() {
    let mut cluster = cluster(3);
    for _ in 0..20 {
        let before = cluster.leader();
        let to = 1 + before % 3;
        cluster.server(to).sync_ms = 100;
        let began = cluster.now;
        assert_eq!(
            transfer(&mut cluster, before, Some(to)),
            SignalOutcome::Done
        );
        assert!(
            cluster.now - began < Duration::from_secs(1),
            "{:?}",
            cluster.now - began
        );
        cluster.server(to).sync_ms = SYNC_MS;
        cluster.run(Duration::from_secs(1));
    }
}

#[test]
fn leadership_does_not_move_to_a_server_that_is_gone() {
    let mut cluster = cluster(3);
    let before = cluster.leader();
    let gone = 1 + before % 3;
    pause(&mut cluster, gone);
    cluster.run(Duration::from_secs(5));
    assert_eq!(
        transfer(&mut cluster, before, Some(gone)),
        SignalOutcome::NotFound
    );
    assert_eq!(cluster.leader(), before);
}

/// The server that was asked may take over at any later time, so the term has no lease any more.
#[test]
fn after_a_transfer_that_failed_a_server_leads_with_a_lease() {
    let mut cluster = cluster(3);
    let gone = 1 + cluster.leader() % 3;
    let leader = cluster.leader();
    let to = Some(gone);
    let term = cluster.server(leader).role.term;
    pause(&mut cluster, gone);
    let outcome = signal(
        &mut cluster,
        leader,
        Signal::TransferLeadership { term, to },
    );
    assert_ne!(outcome, Ok(SignalOutcome::Done));
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.counts.hand_overs, [HandOver::Requested]);
    let leader = cluster.leader();
    let now = cluster.now;
    let leader = cluster.server(leader);
    assert!(
        leader.role.lease_until > now - leader.started,
        "{:?}",
        leader.role
    );
}

/// The reason of a server that leaves because it stops.
fn stopped(cluster: &mut Cluster, id: u64) -> LeaveReason {
    let hello = cluster.server(id).introduction.clone().expect("introduced");
    let tribune_replica::MessageBody::Hello(hello) = hello.body else {
        panic!("a Hello")
    };
    LeaveReason::Stopped {
        process: hello.process,
    }
}

#[test]
fn a_server_that_could_not_leave_before_its_next_start_stays() {
    let mut cluster = cluster(3);
    let leader = cluster.leader();
    let left = 1 + leader % 3;
    let reason = stopped(&mut cluster, left);
    assert_eq!(
        leave(&mut cluster, leader, left, reason),
        Ok(Outcome::Flag(true))
    );
    // The leader ends as soon as it has answered, before its next tick removes the server.
    cluster.server(left).replica = None;
    cluster.server(leader).replica = None;
    cluster.run(Duration::from_secs(3));
    for _ in 0..100 {
        cluster.run(Duration::from_millis(100));
        assert!(
            members(&mut cluster).voters.contains(&left),
            "it was removed"
        );
    }
    assert!(listed(&mut cluster).1.is_empty());
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_server_that_leaves_is_removed_and_returns_after_its_next_start() {
    for servers in [3, 5] {
        // A follower, and then the leader.
        let mut cluster = cluster(servers);
        for is_leader in [false, true] {
            let leader = cluster.leader();
            let left = if is_leader {
                leader
            } else {
                1 + leader % servers
            };
            let reason = stopped(&mut cluster, left);
            assert_eq!(
                leave(&mut cluster, left, left, reason),
                Ok(Outcome::Flag(true))
            );
            let end = cluster.now + Duration::from_secs(3);
            while cluster.server(left).role.is_member {
                assert!(cluster.now < end, "it is still a member");
                cluster.run(Duration::from_millis(100));
            }
            // It runs for a while, but stays out.
            cluster.run(Duration::from_secs(5));
            assert!(!members(&mut cluster).contains(left));
            assert_eq!(listed(&mut cluster).1, [left]);
            cluster.server(left).replica = None;
            cluster.run(Duration::from_secs(20));
            assert!(members(&mut cluster).voters.contains(&left));
            assert!(listed(&mut cluster).1.is_empty());
        }
        cluster.is_writing = true;
        cluster.heal_and_check();
    }
}

#[test]
fn only_a_server_that_is_gone_can_be_forced_to_leave() {
    for reason in [LeaveReason::Gone, LeaveReason::Pruned] {
        let mut cluster = cluster(3);
        let leader = cluster.leader();
        let gone = 1 + leader % 3;
        let other = 1 + (leader + 1) % 3;
        assert_eq!(
            leave(&mut cluster, other, gone, reason),
            Ok(Outcome::Flag(false))
        );
        pause(&mut cluster, gone);
        cluster.run(Duration::from_secs(5));
        assert_eq!(
            leave(&mut cluster, other, gone, reason),
            Ok(Outcome::Flag(true))
        );
        cluster.run(Duration::from_secs(1));
        assert_eq!(members(&mut cluster).voters.len(), 2);
        let (servers, left) = listed(&mut cluster);
        assert!(!servers.contains(&gone));
        assert_eq!(left.contains(&gone), reason == LeaveReason::Gone);
        // It comes back by itself.
        cluster.server(gone).paused_until = cluster.now;
        cluster.run(Duration::from_secs(20));
        assert!(members(&mut cluster).voters.contains(&gone));
        cluster.heal_and_check();
    }
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn a_server_that_an_operator_removed_disturbs_nobody_and_needs_new_data() {
    let mut cluster = cluster(3);
    cluster.is_writing = true;
    // The leader itself.
    let removed = cluster.leader();
    let asked = 1 + removed % 3;
    let answer = leave(&mut cluster, asked, removed, LeaveReason::Removed);
    assert_eq!(answer, Ok(Outcome::Flag(true)));
    cluster.run(Duration::from_secs(10));
    assert!(cluster.counts.removed.contains(&removed), "it knows that");
    assert!(!members(&mut cluster).contains(removed));
    let elections = cluster.leaders.len();
    for _ in 0..3 {
        cluster.server(removed).replica = None;
        cluster.counts.removed.clear();
        cluster.run(Duration::from_secs(10));
        assert!(
            cluster.counts.removed.contains(&removed),
            "it knows that again"
        );
    }
    assert_eq!(cluster.leaders.len(), elections, "it disturbs the others");
    // Now each of the others is needed.
    let answer = leave(&mut cluster, asked, asked, LeaveReason::Removed);
    assert_eq!(answer, Ok(Outcome::Flag(true)), "one of two may go");
    cluster.run(Duration::from_secs(5));
    let last = cluster.leader();
    let answer = leave(&mut cluster, last, last, LeaveReason::Removed);
    let refused = Refusal::TooFewServers {
        running: 0,
        voters: 0,
    };
    assert_eq!(answer, Ok(Outcome::Refused(refused)));
    // With an empty data directory, it gets another Raft id.
    *cluster.server(removed) = Server::new(9, removed);
    *cluster.server(asked) = Server::new(8, asked);
    add_server(&mut cluster, 7);
    cluster.run(Duration::from_secs(30));
    let mut voters = members(&mut cluster).voters;
    voters.sort_unstable();
    assert_eq!(voters, [last, 7, 8, 9]);
    cluster.heal_and_check();
}
