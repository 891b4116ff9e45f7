//! The rules of a pool.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Key;
use uuid::Uuid;

use crate::pool::process;
use crate::pool::setup::Part;
use crate::pool::world::World;
use crate::violation::{RuleResult, hold};

/// What the rules know.
#[derive(Debug, Default)]
pub struct Rules {
    /// The id of the cluster.
    cluster: Option<Uuid>,
    /// The acknowledged writes, and when each one was.
    pub acknowledged: SortedMap<u64, Duration>,
    /// When a server last lost its data.
    pub lost_at: Option<Duration>,
    /// The only server that still has data.
    pub survivor: Option<usize>,
}

/// A server that has run for this time must have a leader.
const WORKS_AFTER: Duration = Duration::from_secs(30);

/// A follower has applied a write this long after the leader has.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(1);

/// Apart from the foreign servers' clusters there is one cluster, and it has no foreign members.
///
/// # Errors
/// If that is not so.
pub fn check(world: &mut World, machine: usize) -> RuleResult {
    let host = &world.machines[machine];
    // One that is lost finds the others soon.
    let is_own = host.is_own_server() && !host.is_lost;
    let Some(server) = process::server(world, machine) else {
        return Ok(());
    };
    let view = server.replica.view();
    let cluster = view.system().cluster_id;
    let members = server.replica.members().clone();
    if !is_own || cluster.is_nil() {
        return Ok(());
    }
    let known = *world.rules.cluster.get_or_insert(cluster);
    hold("there is one cluster", known == cluster, || {
        format!("server {machine} belongs to {cluster}, and the others to {known}")
    })?;
    let mut foreign = world
        .machines
        .iter()
        .filter(|host| host.part == Part::Foreign);
    hold(
        "no member is of another cluster",
        !foreign.any(|host| members.contains(host.raft_id)),
        || format!("server {machine} counts on one: {members:?}"),
    )
}

/// A client agent uses no server of another cluster.
///
/// # Errors
/// If it does.
pub fn uses_own_servers(world: &World, agent: usize) -> RuleResult {
    let own_cluster = &world.machines[agent].own_cluster;
    let servers = world
        .machines
        .iter()
        .filter(|other| other.part == Part::Foreign);
    let is_used = |address: String| {
        own_cluster
            .servers
            .iter()
            .any(|used| used.to_string() == address)
    };
    let mut used = servers.filter(|other| is_used(other.rpc_address()));
    // Without any other cluster in its pool, it takes this one.
    let knows_cluster = world.rules.cluster.is_some();
    hold(
        "an agent uses its own cluster",
        !knows_cluster || used.next().is_none(),
        || format!("agent {agent} uses a server of another one: {own_cluster:?}"),
    )
}

/// All servers have a leader, and the state has every acknowledged write.
///
/// # Errors
/// If that is not so.
pub fn works(world: &mut World) -> RuleResult {
    for machine in 0..world.machines.len() {
        let host = &world.machines[machine];
        let now = world.queue.now();
        let runs = host
            .process
            .as_ref()
            .is_some_and(|process| now >= process.started + WORKS_AFTER);
        if !host.is_own_server() || !runs {
            continue;
        }
        let works = process::has_leader(world, machine);
        let Some(server) = process::server(world, machine) else {
            continue;
        };
        let role = server.role;
        let why = server.no_leader.clone();
        hold("every server has a leader", works, || {
            format!("server {machine}: {role:?}: {why}")
        })?;
        let view = server.replica.view().clone();
        let has = |number: &u64| {
            view.kv()
                .get(&Key::from(number.to_string().as_str()))
                .is_some()
        };
        let is_due = |at: &Duration| role.is_leader || now >= *at + FOLLOWS_WITHIN;
        let lost = world
            .rules
            .acknowledged
            .iter()
            .find(|(number, at)| is_due(at) && !has(number));
        hold(
            "acknowledged writes are in the cluster",
            lost.is_none(),
            || format!("server {machine} lacks {lost:?}"),
        )?;
    }
    Ok(())
}

/// After most data was lost, no server works, and each one says how to go on.
///
/// # Errors
/// If that is not so.
pub fn waits(world: &mut World) -> RuleResult {
    for machine in 0..world.machines.len() {
        if !world.machines[machine].is_own_server() || world.rules.survivor.is_none() {
            continue;
        }
        let Some(server) = process::server(world, machine) else {
            continue;
        };
        let leader = server.role.leader;
        let why = server.no_leader.clone();
        hold("servers wait for the operator", leader == 0, || {
            format!("server {machine} follows {leader}")
        })?;
        hold(
            "a server names the way out",
            why.contains("`tribune recover`"),
            || format!("server {machine} says {why:?}"),
        )?;
    }
    Ok(())
}
