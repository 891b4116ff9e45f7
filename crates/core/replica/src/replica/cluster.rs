//! The cluster of this server: what it says of it, and whether it starts, joins or leaves one.
//! `formation` has the rules; this module finds the facts for them in the state and the pool.

use tribune_state::catalog::{SERF_HEALTH, SERVER_SERVICE};
use tribune_state::level::LEVEL_STANDBY;
use tribune_state::prepared_query::PreparedRead;
use tribune_state::system::{GateSource, Mode, SystemCommand};
use tribune_state::{Body, Command, NodeName, Query, Rights, View};

use super::autopilot;
use super::state::ReplicaState;
use crate::bootstrap;
use crate::bootstrap::{Formation, NewCluster, Obstacle, WantedCluster};
use crate::clusters::{ClusterId, ClusterTag};
use crate::consensus::members::Members;
use crate::fatal::Fatal;
use crate::foreign_servers::Refusal;
use crate::leader::node_reconciliation::PoolStatus;

/// A server that looks for its cluster; none if it has one, or fixed members.
fn formation<'a>(replica: &'a ReplicaState, members: &Members) -> Option<Formation<'a>> {
    if !members.is_empty() || replica.log.consensus.leader() != 0 {
        return None;
    }
    Some(Formation {
        own: &replica.membership.hello()?.server.name,
        pool: replica.leadership.tasks.pool.members(),
        joins: replica.config.joins && !replica.leadership.tasks.pool.is_complete,
        remembered: replica.config.remembered_cluster,
        now: replica.clock.now(),
    })
}

/// The cluster that a server without data wants to join. It keeps to that of its leader while it
/// copies the data, so that no other cluster accepts it.
pub(super) fn wanted(replica: &ReplicaState, members: &Members) -> WantedCluster {
    if let Some(forming) = formation(replica, members) {
        return forming.wanted_cluster();
    }
    let own_cluster = replica.log.view().system().cluster_id;
    // A server with data stays in the cluster that its state names.
    if !own_cluster.is_nil() {
        return WantedCluster {
            id: Some(own_cluster),
            is_joining: false,
        };
    }
    let leader = replica.log.consensus.leader();
    let now = replica.clock.now();
    let id = replica.membership.cluster_to_name(leader, members, now);
    WantedCluster {
        id,
        is_joining: false,
    }
}

/// Why a server without data does not start a cluster now.
pub(super) fn obstacle(replica: &ReplicaState, members: &Members) -> Option<Obstacle> {
    let membership = &replica.membership;
    formation(replica, members)?
        .obstacle(membership.introduced(), |name| membership.met.has_met(name))
}

/// What this server says of its cluster.
pub(super) fn tag(replica: &ReplicaState, members: &Members) -> ClusterTag {
    let view = replica.log.view();
    let system = view.system();
    if !system.cluster_id.is_nil() {
        let recoveries = u32::try_from(system.recoveries.len()).unwrap_or(u32::MAX);
        let id = system.cluster_id;
        let is_temporary = replica.config.is_temporary;
        let cluster = ClusterId {
            id,
            recoveries,
            is_temporary,
        };
        return if recoveries == 0 && may_end(replica) {
            ClusterTag::New(cluster)
        } else {
            ClusterTag::Of(cluster)
        };
    }
    // A new cluster has no id at first, nor has a member that copies its data.
    let is_empty = members.is_empty() && replica.log.consensus.leader() == 0;
    if is_empty {
        ClusterTag::Empty
    } else {
        ClusterTag::Unknown
    }
}

/// True if nobody can miss the cluster: it has just begun, and has no data of users.
fn may_end(replica: &ReplicaState) -> bool {
    let moving = || knows_larger_cluster(replica).then_some(replica.config.id);
    let view = replica.log.view();
    let automatic = &replica.config.automatic_entries;
    is_young(replica)
        && !has_user_data(view, moving())
        && view
            .entries()
            .list("")
            .into_iter()
            .all(|row| automatic.contains(row))
}

fn is_young(replica: &ReplicaState) -> bool {
    let roots = replica.log.view().connect().roots();
    let clock = &replica.clock;
    let is_young = |began_s| bootstrap::is_young(began_s, clock.wall_ms, clock.now());
    roots
        .first()
        .is_some_and(|root| is_young(root.not_before_s))
}

/// Puts a new cluster in standby if any of its servers has met another cluster's servers in the
/// pool, or asks for standby. It does not matter whether the other servers still run: they have the
/// data, and may come back.
pub(super) fn stand_by_if_new(replica: &mut ReplicaState) {
    let tasks = &replica.leadership.tasks;
    let view = replica.log.view();
    if !replica.leads() || tasks.state.mode.is_some() {
        return;
    }
    let cluster = view.system().cluster_id;
    // In a young cluster, the entries may come from `config_entries.bootstrap`.
    let is_unused =
        || !has_user_data(view, None) && (is_young(replica) || view.entries().count() == 0);
    let is_due = if tasks.pool.has_met_servers(cluster) {
        is_young(replica) || is_unused()
    } else {
        tasks.pool.asks_for_standby(cluster) && is_unused()
    };
    if is_due && autopilot::level(replica) >= LEVEL_STANDBY {
        let (leader, context) = replica.leader_context();
        leader.propose_own(
            context,
            vec![Command::System(SystemCommand::Mode(Mode::Withdrawn))],
        );
    }
}

/// True if this server is alone in its cluster, and the pool has a lasting one of several servers.
fn knows_larger_cluster(replica: &ReplicaState) -> bool {
    let pool = replica.leadership.tasks.pool.members();
    let id = replica.log.view().system().cluster_id;
    let hello = replica
        .membership
        .hello()
        .filter(|_| own_servers(replica) == 1);
    let successor = hello.and_then(|hello| {
        NewCluster {
            own: &hello.server.name,
            id,
            pool,
        }
        .successor()
    });
    successor.is_some_and(|(_, cluster)| servers_of(replica, cluster.id) > 1)
}

/// True if the state has more than what Tribune writes by itself: the nodes of agents with one
/// check, the service of each server, and the first settings. The services and checks of the
/// `moving` server do not count: its agent keeps them, and registers them in the other cluster.
/// Configuration entries are left to the caller.
fn has_user_data(view: &View, moving: Option<u64>) -> bool {
    let catalog = view.catalog();
    let is_own = |node: &NodeName| {
        let is_server = view.servers().any(|row| row.name == *node);
        let mut services = catalog.services_on(node);
        let mut checks = catalog
            .checks_on(node)
            .map(|check| check.id.as_str() == SERF_HEALTH);
        (is_server || checks.next() == Some(true))
            && checks.all(|is_own| is_own)
            && services.all(|service| is_server && service.id.as_str() == SERVER_SERVICE)
    };
    let moving = moving.and_then(|id| view.server(id)).map(|row| &row.name);
    let settings = view.answer(&Query::Autopilot, &Rights::All).body;
    let queries = || view.body(&Query::Prepared(PreparedRead::List), &Rights::All);
    let mut gates = view
        .feature_gates()
        .into_iter()
        .flat_map(|policy| policy.gates.values());
    !view.kv().is_empty()
        || view.kv().oldest_tombstone().is_some()
        || view.acl().all().any(|row| !view.acl().is_built_in(row))
        || view.sessions().iter().next().is_some()
        || matches!(settings, Body::Autopilot(Some(row)) if row.modify_index > row.create_index)
        || gates.any(|gate| gate.source == GateSource::Operator)
        || catalog
            .all_nodes()
            .any(|row| Some(&row.node) != moving && !is_own(&row.node))
        || matches!(queries(), Body::Prepared(Ok(rows)) if !rows.is_empty())
}

/// Stops a server that has just begun a cluster without data of users, if another one in the pool
/// lasts. This happens after the first server lost its disk, and did not know the others when it
/// started.
///
/// # Errors
/// If it must stop. It then joins the other cluster without its data.
pub(super) fn give_way(
    replica: &ReplicaState,
    members: &Members,
    tag: ClusterTag,
) -> Result<(), Fatal> {
    let own_id = replica.config.id;
    let consensus = &replica.log.consensus;
    // Without another voter, nobody else counts on the entries of this server, or adds some.
    let is_alone = members.voters == [own_id] && !members.is_changing() && consensus.is_elected();
    let decides = is_alone || members.learners.contains(&own_id);
    // The first server that it hears of may be a foreign one.
    let decides = decides && replica.leadership.tasks.pool.is_complete;
    let (ClusterTag::New(cluster), Some(hello)) = (tag, replica.membership.hello()) else {
        return Ok(());
    };
    if !decides || cluster.is_temporary || consensus.last_index() > replica.log.apply.at() {
        return Ok(());
    }
    let pool = replica.leadership.tasks.pool.members();
    match (NewCluster {
        own: &hello.server.name,
        id: cluster.id,
        pool,
    })
    .successor()
    {
        Some((name, cluster)) => Err(Fatal::GivesWay { name, cluster }),
        None => Ok(()),
    }
}

/// Stops a server that failed while a cluster was forming, if the others have formed one without
/// it. That needs more empty servers than `bootstrap_expect`.
///
/// # Errors
/// If it must stop. It then joins the other cluster without its data.
pub(super) fn give_up_forming(replica: &ReplicaState, members: &Members) -> Result<(), Fatal> {
    let log = &replica.log;
    let membership = &replica.membership;
    if !log.view().system().cluster_id.is_nil() || replica.role.is_leader {
        return Ok(());
    }
    // Only a leader that has applied its own term knows that the log has no later members.
    let is_alone = !membership.is_formed(log.view(), members)
        && members.voters == [replica.config.id]
        && log.consensus.is_elected()
        && log.applied_own_term()
        && !members
            .learners
            .iter()
            .any(|id| log.consensus.has_entries(*id, u64::MAX));
    // Any other server may be a member that lags, until the leader of the others denies that.
    let is_refused = membership.refused_by == Some(Refusal::Unformed)
        && !(log.follows() && membership.is_alive(log.consensus.leader(), replica.clock.now()));
    let other = membership
        .formed_elsewhere()
        .filter(|_| is_alone || is_refused);
    let Some(other) = other else { return Ok(()) };
    let recoveries = u32::try_from(other.recoveries.len()).unwrap_or(u32::MAX);
    let cluster = ClusterId {
        id: other.cluster_id,
        recoveries,
        is_temporary: false,
    };
    Err(Fatal::GivesWay {
        name: other.server.name.clone(),
        cluster,
    })
}

/// The number of servers in the cluster of this one. A server that was accepted while it had no
/// data may have joined another cluster instead.
pub(super) fn own_servers(replica: &ReplicaState) -> usize {
    let members = replica.log.members();
    let view = replica.log.view();
    let pool = replica.leadership.tasks.pool.members();
    let stays = |id: &&u64| {
        let member = view
            .server(**id)
            .and_then(|row| pool.get(&row.name.folded()));
        member.is_none_or(|member| member.may_be_of(view.system().cluster_id))
    };
    (members.voters.len() + members.learners.iter().filter(stays).count()).max(1)
}

/// The number of servers of a cluster, as far as the pool knows them. Failed ones count too.
pub(super) fn servers_of(replica: &ReplicaState, cluster: uuid::Uuid) -> usize {
    let servers = replica
        .leadership
        .tasks
        .pool
        .members()
        .values()
        .filter(|member| member.is_server);
    let known = servers.filter(|server| server.status != PoolStatus::Left);
    let is_same = |tag: ClusterTag| tag.cluster().is_some_and(|known| known.id == cluster);
    known
        .filter(|server| is_same(server.cluster))
        .count()
        .max(1)
}
