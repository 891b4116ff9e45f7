//! Why the cluster has no leader, as far as this server knows. The cause decides what an
//! operator must do: wait, start a server, correct a setting, or recover.

use tribune_ordering::Order;
use tribune_sorted::SortedSet;
use tribune_state::system::ServerRow;

use super::autopilot;
use super::state::ReplicaState;
use crate::bootstrap::Obstacle;
use crate::clusters::ClusterTag;
use crate::consensus::members::Members;
use crate::disk_health::DiskHealth;
use crate::effect::{Effect, Notice};
use crate::no_leader::{MissingVoters, NoLeaderCause};

/// Publishes the cluster of this server, and why it has no leader, if that has changed.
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
    let cause = (replica.log.consensus.leader() == 0).then(|| cause(replica, members, obstacle));
    let (is_changed, is_due) = replica
        .membership
        .published
        .changed_no_leader(replica.clock.now(), &cause);
    if is_due {
        effects.extend(
            cause
                .clone()
                .map(|cause| Effect::Notice(Notice::NoLeader(cause))),
        );
    }
    if is_changed {
        effects.push(Effect::NoLeader(cause));
    }
}

fn cause(replica: &ReplicaState, members: &Members, obstacle: Option<Obstacle>) -> NoLeaderCause {
    // An earlier refusal does not matter to a member, unless it was removed.
    let is_refused = members.is_empty() || replica.membership.is_removed;
    if let Some(why) = replica
        .membership
        .refused_by
        .as_ref()
        .filter(|_| is_refused)
    {
        return NoLeaderCause::Refused(why.clone());
    }
    if !members.is_empty() {
        return missing(replica, members).map_or(NoLeaderCause::Electing, NoLeaderCause::Missing);
    }
    if let Some(obstacle) = obstacle {
        return NoLeaderCause::Obstacle(obstacle);
    }
    let Some(own_hello) = replica.membership.hello() else {
        return NoLeaderCause::Electing;
    };
    let expected = own_hello.bootstrap_expect;
    let others = replica
        .membership
        .introduced()
        .filter(|other| !other.is_member);
    if expected == 0 && others.clone().all(|other| other.bootstrap_expect == 0) {
        return NoLeaderCause::NoExpectation;
    }
    let different = others
        .clone()
        .filter(|other| other.bootstrap_expect != expected);
    let different = different.map(|other| (other.server.name.clone(), other.bootstrap_expect));
    let different: Vec<_> = different.collect();
    if !different.is_empty() {
        return NoLeaderCause::Expectations {
            own: expected,
            others: different,
        };
    }
    let found = others.map(|other| &other.server).chain([&own_hello.server]);
    let mut found: Vec<String> = found.map(|server| server.name.to_string()).collect();
    found.order();
    if found.len() >= usize::try_from(expected).unwrap_or(usize::MAX) {
        return NoLeaderCause::Electing;
    }
    NoLeaderCause::TooFew { expected, found }
}

/// Names the voters that do not answer, if the others are not a majority. While the voters change,
/// the earlier ones are needed too.
fn missing(replica: &ReplicaState, members: &Members) -> Option<MissingVoters> {
    let view = replica.log.view();
    let now = replica.clock.now();
    let is_unwritable = |id: u64| match view.server(id) {
        _ if id == replica.config.id => replica.log.disk.health() == DiskHealth::Unwritable,
        row => {
            row.is_some_and(|row| replica.leadership.tasks.pool.disk(row) == DiskHealth::Unwritable)
        }
    };
    let is_missing = |id: &&u64| !autopilot::runs(replica, **id, now) || is_unwritable(**id);
    let has_majority =
        |ids: &[u64]| ids.is_empty() || ids.iter().filter(is_missing).count() * 2 < ids.len();
    if has_majority(&members.voters) && has_majority(&members.old_voters) {
        return None;
    }
    let voters: SortedSet<&u64> = members.voters.iter().chain(&members.old_voters).collect();
    let is_empty = |row: &ServerRow| {
        replica
            .membership
            .newcomers(members)
            .any(|hello| row.conflicts(&hello.server))
    };
    let mut silent = Vec::new();
    let mut unwritable = Vec::new();
    let mut empty = Vec::new();
    let mut gossiping = Vec::new();
    for id in voters.iter().copied().filter(is_missing) {
        match view.server(*id) {
            Some(row) if is_empty(row) => empty.push(row.name.to_string()),
            Some(row) if autopilot::runs(replica, *id, now) => {
                unwritable.push(row.name.to_string());
            }
            Some(row) => {
                silent.push((row.name.to_string(), row.address.clone()));
                if replica.leadership.tasks.pool.is_alive_with_data(view, row) {
                    gossiping.push(row.name.to_string());
                }
            }
            // The state does not have every member at first.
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
