//! Works out why the cluster has no leader, as far as this server knows. The cause decides what an
//! operator must do: wait, start a server, correct a setting, or recover.

use tribune_ordering::Order;
use tribune_sorted::SortedSet;
use tribune_state::cluster_settings::ServerRow;

use super::autopilot;
use super::state::ReplicaState;
use crate::bootstrap::Obstacle;
use crate::cluster_identity::ClusterTag;
use crate::consensus::NO_LEADER;
use crate::consensus::members::Members;
use crate::disk_health::DiskHealth;
use crate::effect::{Effect, Notice};
use crate::no_leader::{MissingVoters, NoLeaderCause};

/// The value of `bootstrap_expect` on a server that does not set it.
const NO_EXPECTATION: u32 = 0;

/// Tells the code that runs this replica about two kinds of change, by adding to `effects`. One is
/// a new value for the gossip tag that names this server's cluster. The other is a new explanation,
/// for clients, of why the cluster has no leader.
pub(super) fn publish(
    replica: &mut ReplicaState,
    members: &Members,
    tag: ClusterTag,
    obstacle: Option<Obstacle>,
    effects: &mut Vec<Effect>,
) {
    if let Some(tag) = replica.membership.published.changed_cluster(tag) {
        effects.push(Effect::Cluster(tag));
    }
    let cause = if replica.log.consensus.leader() == NO_LEADER {
        Some(find_cause(replica, members, obstacle))
    } else {
        None
    };
    // Record `cause`, the reason why the cluster has no leader. Whenever it changes (`is_changed`),
    // pass it on at once, so that clients can learn of it. Notify the operator only after the same
    // cause has lasted for a while (`is_notice_due`).
    let (is_changed, is_notice_due) = replica
        .membership
        .published
        .changed_no_leader(replica.clock.now(), &cause);
    if is_notice_due && let Some(cause) = &cause {
        effects.push(Effect::Notice(Notice::NoLeader(cause.clone())));
    }
    if is_changed {
        effects.push(Effect::NoLeader(cause));
    }
}

/// Works out why the cluster has no leader. `obstacle` is what keeps this server from forming a new
/// cluster, if anything.
fn find_cause(
    replica: &ReplicaState,
    members: &Members,
    obstacle: Option<Obstacle>,
) -> NoLeaderCause {
    // The cluster may once have refused to let this server join. That explains why the server has
    // no leader only if it has still not joined, or has been removed.
    let refusal_matters = members.is_empty() || replica.membership.is_removed;
    if refusal_matters && let Some(refusal) = &replica.membership.refused_by {
        return NoLeaderCause::Refused(refusal.clone());
    }
    if !members.is_empty() {
        return match missing_voters(replica, members) {
            Some(missing) => NoLeaderCause::Missing(missing),
            None => NoLeaderCause::Electing,
        };
    }
    if let Some(obstacle) = obstacle {
        return NoLeaderCause::Obstacle(obstacle);
    }
    bootstrap_cause(replica)
}

/// Finds out why no cluster has formed yet, by comparing `bootstrap_expect` with the servers that
/// have introduced themselves. A server does that with a message called a hello.
fn bootstrap_cause(replica: &ReplicaState) -> NoLeaderCause {
    let Some(own_hello) = replica.membership.hello() else {
        return NoLeaderCause::Electing;
    };
    let expected = own_hello.bootstrap_expect;
    let others = replica
        .membership
        .introduced()
        .filter(|other| !other.is_member);
    if expected == NO_EXPECTATION
        && others
            .clone()
            .all(|other| other.bootstrap_expect == NO_EXPECTATION)
    {
        return NoLeaderCause::NoExpectation;
    }
    let disagreeing: Vec<_> = others
        .clone()
        .filter(|other| other.bootstrap_expect != expected)
        .map(|other| (other.server.name.clone(), other.bootstrap_expect))
        .collect();
    if !disagreeing.is_empty() {
        return NoLeaderCause::Expectations {
            own: expected,
            others: disagreeing,
        };
    }
    let servers = others.map(|other| &other.server).chain([&own_hello.server]);
    let mut found: Vec<String> = servers.map(|server| server.name.to_string()).collect();
    found.order();
    if found.len() >= usize::try_from(expected).unwrap_or(usize::MAX) {
        return NoLeaderCause::Electing;
    }
    NoLeaderCause::TooFew { expected, found }
}

/// True if a server's disk cannot be written, so that the server cannot record a vote.
fn is_unwritable(replica: &ReplicaState, id: u64) -> bool {
    if id == replica.config.id {
        return replica.log.disk.health() == DiskHealth::Unwritable;
    }
    let row = replica.log.view().server(id);
    row.is_some_and(|row| replica.leadership.tasks.pool.disk(row) == DiskHealth::Unwritable)
}

/// True if a new server without data has appeared with the name, address or id of this member.
fn has_returned_empty(replica: &ReplicaState, members: &Members, row: &ServerRow) -> bool {
    replica
        .membership
        .newcomers(members)
        .any(|hello| row.conflicts(&hello.server))
}

/// Lists the voters that cannot take part in an election, if the remaining ones are not a majority.
/// While the voters change, a majority of the old voters is needed too.
fn missing_voters(replica: &ReplicaState, members: &Members) -> Option<MissingVoters> {
    let view = replica.log.view();
    let now = replica.clock.now();
    let is_missing =
        |id: &&u64| !autopilot::is_running(replica, **id, now) || is_unwritable(replica, **id);
    let has_majority =
        |ids: &[u64]| ids.is_empty() || ids.iter().filter(is_missing).count() * 2 < ids.len();
    if has_majority(&members.voters) && has_majority(&members.old_voters) {
        return None;
    }

    let voters: SortedSet<&u64> = members.voters.iter().chain(&members.old_voters).collect();
    let mut silent = Vec::new();
    let mut unwritable = Vec::new();
    let mut empty = Vec::new();
    let mut gossiping = Vec::new();
    for id in voters.iter().copied().filter(is_missing) {
        match view.server(*id) {
            Some(row) if has_returned_empty(replica, members, row) => {
                empty.push(row.name.to_string())
            }
            // This loop covers the voters that cannot take part in an election. This voter is
            // running, so the only possible reason is that it cannot write to its disk.
            Some(row) if autopilot::is_running(replica, *id, now) => {
                unwritable.push(row.name.to_string());
            }
            Some(row) => {
                silent.push((row.name.to_string(), row.address.clone()));
                // The server still answers gossip, so it is up, but its Raft messages do not
                // arrive.
                if replica.leadership.tasks.pool.is_alive_with_data(view, row) {
                    gossiping.push(row.name.to_string());
                }
            }
            // A new member's row may not be in the state yet, so only its Raft id is known.
            None => silent.push((format!("server {id:x}"), "address unknown".to_owned())),
        }
    }
    let own_name = replica
        .membership
        .hello()
        .map(|hello| hello.server.name.to_string());
    let own_name = own_name.unwrap_or_else(|| "this server".to_owned());
    Some(MissingVoters {
        own: own_name,
        silent,
        gossiping,
        unwritable,
        empty,
        voters: voters.len(),
    })
}
