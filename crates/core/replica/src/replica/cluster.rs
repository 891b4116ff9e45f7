//! Decides which cluster this server announces, and whether it starts, joins or leaves a cluster.
//! The `bootstrap` module has the rules; this module finds the facts for them.
//!
//! A server that starts without data can create a new cluster next to an *established* one (tagged
//! `ClusterTag::Of`), which holds the real data. There are two remedies:
//!
//! - Standby, in which the new cluster refuses ordinary writes (`stand_by_if_new`). This can be
//!   undone, so it may be enough that the cluster `is_young`, or that it `is_unused`.
//! - The server "gives way": it stops, drops its data and joins the established cluster. `give_way`
//!   needs the stricter `is_disposable`, and `give_up_forming` a cluster that never formed.

use tribune_state::catalog::{SERF_HEALTH, SERVER_SERVICE};
use tribune_state::cluster_settings::{GateSource, Mode, SystemCommand};
use tribune_state::level::LEVEL_STANDBY;
use tribune_state::prepared_query::PreparedRead;
use tribune_state::{Body, Command, NodeName, Permissions, Query, View};

use super::autopilot;
use super::state::ReplicaState;
use crate::bootstrap;
use crate::bootstrap::{ClusterDiscovery, NewCluster, Obstacle, WantedCluster};
use crate::cluster_identity::{ClusterId, ClusterTag};
use crate::consensus::NO_LEADER;
use crate::consensus::members::Members;
use crate::fatal::Fatal;
use crate::foreign_servers::Refusal;
use crate::leader::node_reconciliation::PoolStatus;

/// True if this server knows neither the Raft members of a cluster nor a leader.
fn has_no_cluster(replica: &ReplicaState, members: &Members) -> bool {
    members.is_empty() && replica.log.consensus.leader() == NO_LEADER
}

/// Collects what a server without a cluster needs to know to decide whether to join or start one.
/// Returns `None` if this server already knows the Raft members or a leader.
fn cluster_discovery<'a>(
    replica: &'a ReplicaState,
    members: &Members,
) -> Option<ClusterDiscovery<'a>> {
    if !has_no_cluster(replica, members) {
        return None;
    }
    Some(ClusterDiscovery {
        own: &replica.membership.hello()?.server.name,
        pool: replica.leadership.tasks.pool.members(),
        // A server with addresses to join waits for the gossip pool's member list for a while
        // before it starts a new cluster, because the pool may already contain one.
        joins: replica.config.joins && !replica.leadership.tasks.pool.is_complete,
        remembered: replica.config.remembered_cluster,
        now: replica.clock.now(),
    })
}

/// Returns the cluster that this server wants to belong to. For a new server that is still copying
/// a leader's data, this is that leader's cluster.
///
/// The server announces the result in its `Hello` messages. A gossip pool can contain several
/// clusters, and the announcement keeps the leaders of the others from adding this server as a
/// member.
pub(super) fn wanted(replica: &ReplicaState, members: &Members) -> WantedCluster {
    if let Some(discovery) = cluster_discovery(replica, members) {
        return discovery.wanted_cluster();
    }
    let stored_id = replica.log.view().system().cluster_id;
    let id = if stored_id.is_nil() {
        // This server has begun to join or form a cluster, but the cluster's id has not reached its
        // state through Raft yet. Use the id that the leader or the voters announce, so that this
        // server can already tell others which cluster it belongs to.
        let leader = replica.log.consensus.leader();
        let now = replica.clock.now();
        replica.membership.cluster_to_name(leader, members, now)
    } else {
        Some(stored_id)
    };
    // `is_joining` is false, because this server has finished searching the gossip pool for a
    // cluster. During that search, the flag keeps a server from sending `Hello` messages, so that
    // the wrong cluster cannot add it as a member.
    WantedCluster {
        id,
        is_joining: false,
    }
}

/// Returns the reason, if any, why a server without data must not start a cluster now.
pub(super) fn obstacle(replica: &ReplicaState, members: &Members) -> Option<Obstacle> {
    let membership = &replica.membership;
    cluster_discovery(replica, members)?
        .obstacle(membership.introduced(), |name| membership.met.has_met(name))
}

/// Returns the value of the gossip tag `cluster`, which tells other agents which cluster this
/// server belongs to.
pub(super) fn tag(replica: &ReplicaState, members: &Members) -> ClusterTag {
    let view = replica.log.view();
    let system = view.system();
    if !system.cluster_id.is_nil() {
        let recoveries = u32::try_from(system.recoveries.len()).unwrap_or(u32::MAX);
        let cluster = ClusterId {
            id: system.cluster_id,
            recoveries,
            is_temporary: replica.config.is_temporary,
        };
        // The gossip tag `New` tells other agents that this cluster may still discard its data and
        // join another one. Do not use it for a cluster that an operator has rebuilt after an
        // outage.
        let was_recovered = recoveries > 0;
        return if !was_recovered && is_disposable(replica) {
            ClusterTag::New(cluster)
        } else {
            ClusterTag::Of(cluster)
        };
    }
    // This server's state has no cluster id. The server may still belong to a cluster: the id is
    // also missing while a cluster forms, and while a new member waits for the leader's snapshot.
    // In those cases, return `Unknown`, because `Empty` would tell other agents that this server
    // has no cluster.
    if has_no_cluster(replica, members) {
        ClusterTag::Empty
    } else {
        ClusterTag::Unknown
    }
}

/// True if this cluster has only just started, and contains nothing that a user has stored. If the
/// server of such a cluster finds an existing cluster, it may delete its own state and join that
/// one.
///
/// Deleting data cannot be undone, so unlike `is_unused`, this checks each configuration entry: it
/// counts as stored by a user, unless the cluster created it automatically.
fn is_disposable(replica: &ReplicaState) -> bool {
    if !is_young(replica) {
        return false;
    }
    // Services in the catalog normally count as user data, which forbids discarding this cluster.
    // But if this server is alone and has found a larger cluster to join, its agent will register
    // the same services there. So ignore the services on its own node.
    let moving_server = knows_larger_cluster(replica).then_some(replica.config.id);
    let view = replica.log.view();
    if has_user_data(view, moving_server) {
        return false;
    }
    let any_kind = "";
    let entries = view.entries().list(any_kind);
    let automatic_entries = &replica.config.automatic_entries;
    entries
        .into_iter()
        .all(|row| automatic_entries.contains(row))
}

/// True if the cluster was created only recently, judged by the age of its first CA root.
fn is_young(replica: &ReplicaState) -> bool {
    let roots = replica.log.view().connect().roots();
    let clock = &replica.clock;
    roots
        .first()
        .is_some_and(|root| bootstrap::is_young(root.not_before_s, clock.wall_ms, clock.now()))
}

/// Puts a new cluster in standby (`Mode::Withdrawn`) if it should not be used yet. In standby, the
/// cluster refuses ordinary writes and hides from Consul's agents, but a backup can be restored.
pub(super) fn stand_by_if_new(replica: &mut ReplicaState) {
    let tasks = &replica.leadership.tasks;
    let view = replica.log.view();
    // Do not override a mode, such as serving or standby, that the cluster has been given before.
    let has_mode = tasks.state.mode.is_some();
    if !replica.leads() || has_mode {
        return;
    }
    let cluster = view.system().cluster_id;
    let has_met_other_cluster = tasks.pool.has_met_servers(cluster);
    let needs_standby = if has_met_other_cluster {
        // The gossip pool has had servers of another cluster. Even if they are down, they may hold
        // the datacenter's real data, and this cluster may have formed by accident. So refuse
        // writes if this cluster is new or has no user data, or the data would be split between two
        // clusters.
        is_young(replica) || is_unused(replica)
    } else {
        // With the setting `start_in_standby`, an unused cluster refuses ordinary writes, so that
        // it stays empty until Consul's data is migrated into it.
        tasks.pool.asks_for_standby(cluster) && is_unused(replica)
    };
    if needs_standby && autopilot::level(replica) >= LEVEL_STANDBY {
        let (leader, context) = replica.leader_context();
        leader.propose_own(
            context,
            vec![Command::System(SystemCommand::Mode(Mode::Withdrawn))],
        );
    }
}

/// True if no user seems to have stored anything in this cluster. An empty cluster may have formed
/// by accident in addition to the real one, or may be waiting for data from Consul. The caller then
/// makes it refuse writes.
fn is_unused(replica: &ReplicaState) -> bool {
    let view = replica.log.view();
    let moving_server = None;
    if has_user_data(view, moving_server) {
        return false;
    }
    // A configuration entry normally counts as data that a user has stored. But the setting
    // `config_entries.bootstrap` creates entries when a cluster starts, so ignore all entries while
    // the cluster is only a few minutes old.
    is_young(replica) || view.entries().count() == 0
}

/// True if this server is alone in its cluster, and the gossip pool contains an established
/// cluster of several servers.
fn knows_larger_cluster(replica: &ReplicaState) -> bool {
    let Some(hello) = replica.membership.hello() else {
        return false;
    };
    if own_servers(replica) != 1 {
        return false;
    }
    let own_cluster = NewCluster {
        own: &hello.server.name,
        id: replica.log.view().system().cluster_id,
        pool: replica.leadership.tasks.pool.members(),
    };
    let successor = own_cluster.successor();
    successor.is_some_and(|(_, cluster)| servers_of(replica, cluster.id) > 1)
}

/// True if a user has stored anything in the cluster. Data that Tribune writes by itself does not
/// count: the agents' nodes and `serfHealth` checks, the service of each server, and the initial
/// settings.
///
/// The caller must check configuration entries separately, because the state alone does not show
/// whether a user or the server's configuration created them.
///
/// `moving_server` is the Raft id of a server that is about to move to another cluster. Its
/// services and checks do not count, because its agent will register them there.
fn has_user_data(view: &View, moving_server: Option<u64>) -> bool {
    !view.kv().is_empty()
        || view.kv().oldest_tombstone().is_some()
        || view.acl().all().any(|row| !view.acl().is_built_in(row))
        || view.sessions().iter().next().is_some()
        || has_changed_autopilot_settings(view)
        || has_operator_feature_gate(view)
        || has_user_registration(view, moving_server)
        || has_prepared_queries(view)
}

fn has_changed_autopilot_settings(view: &View) -> bool {
    let settings = view.answer(&Query::Autopilot, &Permissions::All).body;
    matches!(settings, Body::Autopilot(Some(row)) if row.modify_index > row.create_index)
}

fn has_operator_feature_gate(view: &View) -> bool {
    let mut gates = view
        .feature_gates()
        .into_iter()
        .flat_map(|policy| policy.gates.values());
    gates.any(|gate| gate.source == GateSource::Operator)
}

/// True if a user has registered a node, service or check in the catalog.
///
/// `moving_server` is the Raft id of a server that is about to move to another cluster. Its node is
/// skipped, because its agent will register the same services and checks there.
fn has_user_registration(view: &View, moving_server: Option<u64>) -> bool {
    let catalog = view.catalog();
    let moving_node = moving_server
        .and_then(|id| view.server(id))
        .map(|row| &row.name);
    let mut nodes = catalog.all_nodes();
    nodes.any(|row| Some(&row.node) != moving_node && !is_automatic_node(view, &row.node))
}

/// True if this node and all of its services and checks were registered by Tribune, not by a user.
fn is_automatic_node(view: &View, node: &NodeName) -> bool {
    let catalog = view.catalog();
    let is_server = view.servers().any(|row| row.name == *node);
    let mut checks = catalog.checks_on(node).peekable();
    // When Tribune registers a client agent's node, it always adds a `serfHealth` check. So a node
    // that has no checks and is not a server was not registered automatically, but by a user.
    if !is_server && checks.peek().is_none() {
        return false;
    }
    checks.all(|check| check.id.as_str() == SERF_HEALTH)
        && catalog
            .services_on(node)
            .all(|service| is_server && service.id.as_str() == SERVER_SERVICE)
}

fn has_prepared_queries(view: &View) -> bool {
    let queries = view.body(&Query::Prepared(PreparedRead::List), &Permissions::All);
    matches!(queries, Body::Prepared(Ok(rows)) if !rows.is_empty())
}

/// Stops this server if its own cluster is new and holds no user data, while the gossip pool
/// contains an established cluster.
///
/// This can happen if this server is configured to bootstrap a cluster, and has lost its disk.
/// After the restart it knows no other servers, so it may start a second, empty cluster while the
/// one that it belonged to still exists. A temporary cluster, which keeps everything in memory, is
/// left alone.
///
/// # Errors
/// Returns `Fatal::GivesWay` if this server must stop, drop its data and join the other cluster.
pub(super) fn give_way(
    replica: &ReplicaState,
    members: &Members,
    tag: ClusterTag,
) -> Result<(), Fatal> {
    // This function decides whether this server deletes its data in order to join an established
    // cluster. That is safe only if its own cluster has just started and holds no user data, which
    // is what the gossip tag `ClusterTag::New` means.
    let (ClusterTag::New(cluster), Some(hello)) = (tag, replica.membership.hello()) else {
        return Ok(());
    };
    // Do not drop this server's data to join another cluster while the log has unapplied entries,
    // because they may contain user data that is not visible yet.
    let has_unapplied_entries = replica.log.consensus.last_index() > replica.log.apply.at();
    // Decide whether to abandon this cluster for an established one only once the whole gossip pool
    // is known. The pool may contain several established clusters, and this server must join the
    // one with the most agents.
    let decides = may_discard_log(replica, members) && replica.leadership.tasks.pool.is_complete;
    if !decides || cluster.is_temporary || has_unapplied_entries {
        return Ok(());
    }
    let own_cluster = NewCluster {
        own: &hello.server.name,
        id: cluster.id,
        pool: replica.leadership.tasks.pool.members(),
    };
    match own_cluster.successor() {
        Some((name, established)) => Err(Fatal::GivesWay {
            name,
            cluster: established,
        }),
        None => Ok(()),
    }
}

/// True if no other server counts on this server's Raft log for a majority. This server must be
/// either the only voter, or a learner (a member without a vote).
fn may_discard_log(replica: &ReplicaState, members: &Members) -> bool {
    let own_id = replica.config.id;
    let is_sole_voter =
        members.voters == [own_id] && !members.is_changing() && replica.log.consensus.is_elected();
    is_sole_voter || members.learners.contains(&own_id)
}

/// Stops this server if it is still waiting for `bootstrap_expect` servers to form a cluster with
/// it, while other servers have formed a cluster without it. That can happen if more new servers
/// were started than `bootstrap_expect` requires. The servers that this one waits for then belong
/// to the other cluster, and will never come.
///
/// # Errors
/// Returns `Fatal::GivesWay` if this server must stop, drop its data and join the other cluster.
pub(super) fn give_up_forming(replica: &ReplicaState, members: &Members) -> Result<(), Fatal> {
    if !replica.log.view().system().cluster_id.is_nil() || replica.role.is_leader {
        return Ok(());
    }
    // To join a cluster that other servers have formed, this server would delete its Raft log. Do
    // that only if the log is known to be useless, because this server might already be a member of
    // that cluster, and merely lag behind.
    let is_log_useless = is_forming_alone(replica, members) || is_refused_as_unformed(replica);
    if !is_log_useless {
        return Ok(());
    }
    let Some(other) = replica.membership.formed_elsewhere() else {
        return Ok(());
    };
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

/// True if this server is the only voter, and is still waiting for `bootstrap_expect` voters. It
/// has then accepted no writes, and no other server relies on its log.
fn is_forming_alone(replica: &ReplicaState, members: &Members) -> bool {
    let log = &replica.log;
    // A cluster is formed once it has `bootstrap_expect` voters, even before it has got its id.
    let is_formed = replica.membership.is_formed(log.view(), members);
    // The list of voters is certain only on a leader that has applied an entry of its own term.
    // Otherwise the log might hold an unapplied entry that adds another voter.
    let are_voters_certain = || log.consensus.is_elected() && log.applied_own_term();
    !is_formed
        && members.voters == [replica.config.id]
        && are_voters_certain()
        && !has_learner_with_entries(replica, members)
}

/// True if the leader of a formed cluster has refused this server because its log is left over from
/// a failed attempt to form one. That refusal is ignored while this server follows a live leader.
fn is_refused_as_unformed(replica: &ReplicaState) -> bool {
    let log = &replica.log;
    let membership = &replica.membership;
    let has_live_leader =
        || log.follows() && membership.is_alive(log.consensus.leader(), replica.clock.now());
    membership.refused_by == Some(Refusal::Unformed) && !has_live_leader()
}

/// True if a learner (a member without a vote) has received any part of the log.
fn has_learner_with_entries(replica: &ReplicaState, members: &Members) -> bool {
    // `has_entries` checks that a member's log is not empty, and lacks at most `missing_max` of the
    // committed entries. Only the first condition matters here, so allow any number to be missing.
    let missing_max = u64::MAX;
    members
        .learners
        .iter()
        .any(|id| replica.log.consensus.has_entries(*id, missing_max))
}

/// Returns the number of servers in this server's cluster, which is at least 1 for this server
/// itself. A learner is not counted if its gossip tag names a different cluster. That can happen if
/// this cluster added an empty server, which then joined the other cluster instead.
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
    let staying_learners = members.learners.iter().filter(stays).count();
    (members.voters.len() + staying_learners).max(1)
}

/// The number of servers that the gossip pool lists for a cluster, including those that failed. It
/// is at least 1, because a server's `Hello` message may arrive before gossip lists the server.
pub(super) fn servers_of(replica: &ReplicaState, cluster: uuid::Uuid) -> usize {
    let servers = replica
        .leadership
        .tasks
        .pool
        .members()
        .values()
        .filter(|member| member.is_server);
    servers
        .filter(|server| server.status != PoolStatus::Left)
        .filter(|server| {
            server
                .cluster
                .cluster()
                .is_some_and(|announced| announced.id == cluster)
        })
        .count()
        .max(1)
}
