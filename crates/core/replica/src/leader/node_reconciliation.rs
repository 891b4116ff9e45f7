//! Keeps the nodes of the catalog in step with the gossip pool. The leader registers the agents in
//! the pool with a passing check `serfHealth`, makes that of failed ones critical, and deregisters
//! those that have left. This also ends their sessions.
//!
//! An agent writes the other fields of its node itself, and a server its service `consul`. Only the
//! leader knows all nodes, so it corrects them after the datacenter got another name. Agents of
//! other clusters do not count.
//! Invariants: otherwise a node without `serfHealth` that is not in the pool never changes. The
//! leader does not remove its own node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::catalog::{
    CatalogCommand, CheckStatus, Deregister, NodeRow, Register, SERF_HEALTH, serf_health,
};
use tribune_state::system::ServerRow;
use tribune_state::{Command, Event, NodeName, View};

use crate::clusters::ClusterTag;
use crate::consul_members::{Program, Rivals};
use crate::disk_health::DiskHealth;

/// The agents in the gossip pool, also those that failed or left a short time ago, by the names of
/// their nodes in lower case.
pub type PoolMembers = BTreeMap<NodeName, PoolMember>;

/// An agent in the gossip pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolMember {
    /// The name of its node, as the agent spells it.
    pub name: NodeName,
    /// The id of its node; empty if the agent does not say it.
    pub node_id: String,
    /// The address of its node.
    pub address: std::net::IpAddr,
    /// Whether it is in the pool.
    pub status: PoolStatus,
    /// True if it is a server.
    pub is_server: bool,
    /// What it says of its cluster.
    pub cluster: ClusterTag,
    /// What it says of its disk.
    pub disk: DiskHealth,
    /// The day on which one of its certificates expires, if that is soon.
    pub certificate_end: Option<String>,
    pub program: Program,
    /// True if it has the tag [`crate::agents::MET_SERVERS`].
    pub has_met_servers: bool,
    /// True if it has the tag [`crate::agents::ASKS_FOR_STANDBY`].
    pub asks_for_standby: bool,
}

/// Whether an agent is in the gossip pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolStatus {
    /// It answers.
    Alive,
    /// It does not answer.
    Failed,
    /// It has left.
    Left,
}

impl PoolMember {
    fn knows_other_servers(&self) -> bool {
        self.has_met_servers || self.program.is_consul_server()
    }

    /// False if it says that it belongs to a cluster other than this one.
    pub(crate) fn may_be_of(&self, cluster: uuid::Uuid) -> bool {
        cluster.is_nil()
            || self
                .cluster
                .cluster()
                .is_none_or(|known| known.id == cluster)
    }
}

/// An agent of this cluster, whether it runs or not.
#[derive(Debug)]
pub(crate) struct KnownAgent {
    pub name: NodeName,
    pub has_left: bool,
}

/// The nodes that differ from the pool, or may do so.
#[derive(Debug, Default)]
pub(crate) struct PoolNodes {
    /// Consul's servers, and Tribune's servers whose tags ask for standby. There are few of them,
    /// so the leader can look at them for each write.
    standby_causes: Vec<PoolMember>,
    members: PoolMembers,
    /// True once these are all members.
    pub is_complete: bool,
    /// The nodes to compare with the catalog, in lower case.
    queue: BTreeSet<NodeName>,
    /// When all nodes are next put in the queue.
    compare_at: Duration,
    /// True from a start after a long downtime until this server first leads. The catalog may then
    /// be as old as that downtime.
    pub doubts_catalog: bool,
    /// When the nodes of a doubted catalog are first compared, before `compare_at`.
    early_compare_at: Option<Duration>,
    /// The catalog is compared once the entry at this index is applied.
    written_through: u64,
    /// Nodes that were registered after their agents had left, or with another id than that of
    /// their server, and when they are compared. The agent may be back, or may have been replaced,
    /// and the pool learns it a moment later.
    returning: SortedMap<NodeName, Option<Duration>>,
    /// False while nodes may name an earlier datacenter.
    has_datacenter: bool,
}

/// How often all nodes are compared: clients may have changed them, and agents may have left while
/// no server was there.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

/// The time in which the pool learns that an agent is back.
const RETURN_TIME: Duration = Duration::from_secs(5);

/// The maximum number of nodes that one tick compares and one entry changes.
const NODES_PER_TICK_MAX: usize = 256;

impl PoolNodes {
    /// Replaces the members of the pool.
    pub fn set_members(&mut self, members: PoolMembers, is_leader: bool) {
        let causes_standby =
            |member: &&PoolMember| member.knows_other_servers() || member.asks_for_standby;
        self.standby_causes = members.values().filter(causes_standby).cloned().collect();
        let earlier = std::mem::replace(&mut self.members, members);
        if is_leader {
            let is_new = |(name, member): &(_, _)| earlier.get(*name) != Some(*member);
            self.queue.extend(
                self.members
                    .iter()
                    .filter(is_new)
                    .map(|(name, _)| name.clone()),
            );
            let is_gone = |name: &NodeName| !self.members.contains_key(name);
            self.queue.extend(earlier.into_keys().filter(is_gone));
        }
    }

    /// This server leads from now on, or a backup has replaced the catalog.
    pub fn begin(&mut self, now: Duration) {
        self.queue = self.members.keys().cloned().collect_set();
        // Other agents may still have to find this server. After a long downtime they get only a
        // moment, because their machines may have lost power too.
        self.early_compare_at = self.doubts_catalog.then_some(now + RETURN_TIME);
        self.doubts_catalog = false;
        self.compare_at = now + COMPARE_INTERVAL;
        // The log may have lost what this server wrote as an earlier leader.
        self.written_through = 0;
        self.has_datacenter = false;
    }

    /// The disk of a server, as it says in its tags.
    pub fn disk(&self, server: &ServerRow) -> DiskHealth {
        let Some(member) = self.members.get(&server.name.folded()) else {
            return DiskHealth::Good;
        };
        // Formatting the id allocates, so the ids are compared only if the result depends on it.
        if member.disk != DiskHealth::Good && member.node_id == server.node_id.to_string() {
            return member.disk;
        }
        DiskHealth::Good
    }

    /// True if a server answers gossip, and does not say that it has no data.
    pub fn is_alive_with_data(&self, view: &View, server: &ServerRow) -> bool {
        self.member(view, &server.name.folded())
            .is_some_and(|member| {
                member.node_id == server.node_id.to_string()
                    && member.status == PoolStatus::Alive
                    && member.cluster != ClusterTag::Empty
            })
    }

    /// All agents in the pool, including other clusters' agents.
    pub fn members(&self) -> &PoolMembers {
        &self.members
    }

    /// True if the pool lists one of Consul's servers, or a server of this cluster has met others.
    pub fn has_met_servers(&self, cluster: uuid::Uuid) -> bool {
        self.standby_causes
            .iter()
            .any(|member| member.knows_other_servers() && member.may_be_of(cluster))
    }

    /// True if a server of this cluster has just started with `start_in_standby`.
    pub fn asks_for_standby(&self, cluster: uuid::Uuid) -> bool {
        self.standby_causes
            .iter()
            .any(|member| member.asks_for_standby && member.may_be_of(cluster))
    }

    /// What Consul's living servers in the pool can do.
    pub fn rivals(&self) -> Rivals {
        let living = self
            .standby_causes
            .iter()
            .filter(|member| member.status == PoolStatus::Alive);
        Rivals::among(living.map(|member| member.program))
    }

    /// Tribune's agents in the pool, plus any that are only in the catalog: a server that has just
    /// started does not know the whole pool.
    pub fn agents(&self, view: &View) -> Vec<KnownAgent> {
        let in_pool = self
            .members
            .keys()
            .filter_map(|name| self.member(view, name));
        let in_pool = in_pool.filter(|member| member.program == Program::Tribune);
        let in_pool = in_pool.map(|member| KnownAgent {
            name: member.name.clone(),
            has_left: member.status == PoolStatus::Left,
        });
        let is_other = |name: &&NodeName| {
            self.member(view, &name.folded()).is_none() && health(view, name).is_some()
        };
        let others = view
            .catalog()
            .all_nodes()
            .map(|node| &node.node)
            .filter(is_other);
        in_pool
            .chain(others.map(|name| KnownAgent {
                name: name.clone(),
                has_left: false,
            }))
            .collect()
    }

    /// The agent with this name, if it belongs to this cluster. A server without data belongs to it
    /// once it is a member.
    fn member(&self, view: &View, name: &NodeName) -> Option<&PoolMember> {
        let is_waiting = |member: &PoolMember| {
            let is_empty = member.is_server && member.cluster == ClusterTag::Empty;
            is_empty && !view.servers().any(|row| row.name.folded() == *name)
        };
        let member = self.members.get(name).filter(|member| !is_waiting(member));
        member.filter(|member| member.may_be_of(view.system().cluster_id))
    }

    /// An agent that is about to stop may register its node again after it has left.
    pub fn apply_events(&mut self, view: &View, events: &[Event]) {
        for event in events {
            let Event::Node {
                node,
                removed: false,
            } = event
            else {
                continue;
            };
            let name = node.folded();
            let member = self.member(view, &name);
            let Some(member) = member.filter(|member| !update(view, member, "").is_empty()) else {
                continue;
            };
            let has_other_id = view
                .catalog()
                .node(&member.name)
                .is_some_and(|node| !may_be_node_of(node, member));
            if member.status == PoolStatus::Left || (member.is_server && has_other_id) {
                self.returning.entry(name).or_default();
            } else {
                self.queue.insert(name);
            }
        }
    }

    /// The command that is due now; none if the catalog agrees with the pool, or an earlier command
    /// is not applied yet. `own_node` is the node of this server.
    pub fn tick(&mut self, now: Duration, view: &View, own_node: &NodeRow) -> Option<Command> {
        if view.at().0 < self.written_through {
            return None;
        }
        if self.early_compare_at.take_if(|at| *at <= now).is_some() {
            self.queue.extend(nodes_to_fail_early(view));
            // A node that fails now has a whole interval to return before it is removed.
            self.compare_at = now + COMPARE_INTERVAL;
        }
        if now >= self.compare_at {
            self.compare_at = now + COMPARE_INTERVAL;
            self.queue
                .extend(view.catalog().all_nodes().map(|node| node.node.folded()));
            self.queue.extend(self.members.keys().cloned());
        }
        for at in self.returning.values_mut() {
            at.get_or_insert(now + RETURN_TIME);
        }
        let due = self
            .returning
            .remove_if(|_, at| at.is_some_and(|at| at <= now));
        self.queue.extend(due.map(|(name, _)| name));
        let mut commands = Vec::new();
        if !self.has_datacenter {
            commands = rename(view, &own_node.datacenter);
            self.has_datacenter = commands.is_empty();
        }
        for _ in commands.len()..NODES_PER_TICK_MAX {
            let Some(name) = self.queue.pop_first() else {
                break;
            };
            match self.member(view, &name) {
                // It leaves the pool before it stops.
                Some(member)
                    if member.status == PoolStatus::Left && name == own_node.node.folded() => {}
                Some(member) => commands.extend(update(view, member, &own_node.datacenter)),
                None => commands.extend(remove(view, &name)),
            }
        }
        (!commands.is_empty()).then_some(Command::Catalog(CatalogCommand::Batch(commands)))
    }

    /// The leader has proposed commands of its own. The last one is at this index or before.
    pub fn written(&mut self, index: u64) {
        self.written_through = index;
    }
}

/// The nodes that lose nothing by a comparison which comes too early, in lower case. A failure ends
/// the sessions of a node, and a node that has failed already would be removed.
fn nodes_to_fail_early(view: &View) -> Vec<NodeName> {
    let with_sessions = view
        .sessions()
        .iter()
        .map(|session| session.node.folded())
        .collect_set();
    let names = view.catalog().all_nodes().map(|node| &node.node);
    let alive = names.filter(|name| health(view, name) == Some(&CheckStatus::Passing));
    alive
        .map(NodeName::folded)
        .filter(|name| !with_sessions.contains(name))
        .collect()
}

/// The commands for nodes that name another datacenter than that of the leader. The name of a
/// datacenter is part of names in DNS.
fn rename(view: &View, datacenter: &str) -> Vec<CatalogCommand> {
    let is_other = |node: &&Arc<NodeRow>| {
        !node.datacenter.is_empty() && !datacenter.is_empty() && node.datacenter != datacenter
    };
    let renamed = view
        .catalog()
        .all_nodes()
        .filter(is_other)
        .take(NODES_PER_TICK_MAX);
    let renamed = renamed.map(|node| {
        let node = NodeRow {
            datacenter: datacenter.to_owned(),
            ..NodeRow::clone(node)
        };
        let service = None;
        let checks = Vec::new();
        let register = Register {
            node,
            skip_node_update: false,
            service,
            checks,
        };
        CatalogCommand::Register(Box::new(register))
    });
    renamed.collect()
}

/// The commands for the node of an agent that is or was in the pool.
fn update(view: &View, member: &PoolMember, datacenter: &str) -> Vec<CatalogCommand> {
    let node = view.catalog().node(&member.name);
    let is_same = |node: &NodeRow| may_be_node_of(node, member);
    // A restored catalog has Consul's servers, with the service by which clients find servers.
    let status = if member.program.is_consul_server() {
        PoolStatus::Left
    } else {
        member.status
    };
    match (status, node) {
        (PoolStatus::Alive, Some(node)) if is_same(node) => {
            set_health(view, node, true, member.certificate_end.as_deref())
        }
        (PoolStatus::Alive, earlier) => {
            // Another agent had this name. It is gone, because names in the pool are unique.
            let mut commands: Vec<_> = earlier.iter().map(|node| deregister(&node.node)).collect();
            let node = NodeRow {
                id: member.node_id.clone(),
                node: member.name.clone(),
                address: member.address.to_string(),
                datacenter: datacenter.to_owned(),
                // Without metadata it would pass for a new name, which a shared token may claim.
                meta: earlier.map(|_| Default::default()),
                ..NodeRow::default()
            };
            commands.push(register(node, true, member.certificate_end.as_deref()));
            commands
        }
        (PoolStatus::Failed, Some(node)) if is_same(node) => set_health(view, node, false, None),
        // A node without both was registered by hand.
        (PoolStatus::Left, Some(node))
            if node.id.is_empty() && health(view, &node.node).is_none() =>
        {
            Vec::new()
        }
        (PoolStatus::Left, Some(node)) if is_same(node) => vec![deregister(&node.node)],
        _ => Vec::new(),
    }
}

/// False if the node and the member both have an id, and these differ.
fn may_be_node_of(node: &NodeRow, member: &PoolMember) -> bool {
    node.id.is_empty() || member.node_id.is_empty() || node.id.eq_ignore_ascii_case(&member.node_id)
}

/// The commands for a node that is not in the pool. Its agent may come back when the servers were
/// away, so a node that was alive only fails at first. A server that does not find the others by
/// gossip is still a member of the cluster.
fn remove(view: &View, name: &NodeName) -> Vec<CatalogCommand> {
    let is_server = view.servers().any(|row| row.name.folded() == *name);
    let Some(node) = view.catalog().node(name).filter(|_| !is_server) else {
        return Vec::new();
    };
    match health(view, name) {
        None => Vec::new(),
        Some(CheckStatus::Critical) => vec![deregister(name)],
        Some(_) => set_health(view, node, false, None),
    }
}

fn health<'a>(view: &'a View, node: &NodeName) -> Option<&'a CheckStatus> {
    view.catalog()
        .check(node, &SERF_HEALTH.into())
        .map(|check| &check.status)
}

fn set_health(
    view: &View,
    node: &NodeRow,
    is_alive: bool,
    certificate_end: Option<&str>,
) -> Vec<CatalogCommand> {
    let wanted = if is_alive {
        CheckStatus::Passing
    } else {
        CheckStatus::Critical
    };
    let is_current = view
        .catalog()
        .check(&node.node, &SERF_HEALTH.into())
        .is_some_and(|check| {
            let noted = check
                .output
                .split_once(CERTIFICATE_NOTE)
                .map(|(_, day)| day);
            check.status == wanted && noted == certificate_end
        });
    if is_current {
        Vec::new()
    } else {
        vec![register(node.clone(), is_alive, certificate_end)]
    }
}

/// Only the output says it: a warning would take all services of the node out of use.
const CERTIFICATE_NOTE: &str = "; a certificate expires on ";

/// Registers a new node, or only the check of an existing one.
fn register(node: NodeRow, is_alive: bool, certificate_end: Option<&str>) -> CatalogCommand {
    let mut check = serf_health(node.node.clone(), is_alive);
    check.output.extend(
        certificate_end
            .into_iter()
            .flat_map(|day| [CERTIFICATE_NOTE, day]),
    );
    let checks = vec![check];
    let register = Register {
        node,
        skip_node_update: true,
        service: None,
        checks,
    };
    CatalogCommand::Register(Box::new(register))
}

fn deregister(node: &NodeName) -> CatalogCommand {
    CatalogCommand::Deregister(Deregister {
        node: node.clone(),
        ..Deregister::default()
    })
}

#[cfg(test)]
mod tests {
    use tribune_state::session::{SessionCommand, SessionCreate};
    use tribune_state::system::SystemCommand;
    use tribune_state::{Entry, LogIndex, Stamp, Store};

    use super::*;
    use crate::clusters::ClusterId;

    /// A leader that writes to a state without a log.
    #[derive(Default)]
    struct Leader {
        store: Store,
        nodes: PoolNodes,
        members: PoolMembers,
        now: Duration,
    }

    impl Leader {
        fn apply(&mut self, command: Command) {
            let at = LogIndex(self.store.at().0 + 1);
            let events = self
                .store
                .apply(&Entry {
                    at,
                    stamp: Stamp::default(),
                    command,
                })
                .events;
            self.nodes.apply_events(&self.store.view(), &events);
        }

        /// Registers a node without an agent, or with one that is alive.
        fn register(&mut self, name: &str, has_agent: bool) {
            let node = NodeRow {
                node: name.into(),
                address: "1.1.1.1".into(),
                ..NodeRow::default()
            };
            let CatalogCommand::Register(mut register) = register(node, true, None) else {
                return;
            };
            register.checks.retain(|_| has_agent);
            self.apply(Command::Catalog(CatalogCommand::Register(register)));
        }

        fn set(&mut self, name: &str, id: &str, status: PoolStatus) {
            self.insert_member(name, id, status);
            self.nodes.set_members(self.members.clone(), true);
        }

        /// Changes the pool without telling the leader.
        fn insert_member(&mut self, name: &str, id: &str, status: PoolStatus) {
            let node_id = id.to_owned();
            let address = [10, 0, 0, 1].into();
            let name = NodeName::from(name);
            let is_server = false;
            let cluster = ClusterTag::Unknown;
            let disk = DiskHealth::Good;
            let member = PoolMember {
                certificate_end: None,
                program: Program::Tribune,
                has_met_servers: false,
                asks_for_standby: false,
                name: name.clone(),
                node_id,
                address,
                status,
                is_server,
                cluster,
                disk,
            };
            self.members.insert(name.folded(), member);
        }

        /// Runs ticks until nothing is due. Returns their number.
        fn run_until_idle(&mut self) -> usize {
            let mut ticks = 0;
            let own_node = NodeRow {
                node: "Leader".into(),
                ..NodeRow::default()
            };
            while let Some(command) = self.nodes.tick(self.now, &self.store.view(), &own_node) {
                ticks += 1;
                assert!(ticks < 100, "the leader writes forever");
                let index = self.store.at().0 + 1;
                self.nodes.written(index);
                assert_eq!(
                    self.nodes.tick(self.now, &self.store.view(), &own_node),
                    None
                );
                self.apply(command);
            }
            ticks
        }

        fn run_after(&mut self, time: Duration) {
            self.now += time;
            self.run_until_idle();
        }

        /// The id of a node, and whether it is alive.
        fn node(&self, name: &str) -> Option<(String, Option<bool>)> {
            let view = self.store.view();
            let name = name.into();
            let is_alive = health(&view, &name).map(|health| *health == CheckStatus::Passing);
            view.catalog()
                .node(&name)
                .map(|node| (node.id.clone(), is_alive))
        }
    }

    fn agent(id: &str, is_alive: bool) -> Option<(String, Option<bool>)> {
        Some((id.to_owned(), Some(is_alive)))
    }

    #[test]
    fn the_catalog_follows_an_agent_that_starts_fails_returns_and_leaves() {
        let mut leader = Leader::default();
        for (status, expected) in [
            (PoolStatus::Failed, None),
            (PoolStatus::Alive, agent("1", true)),
            (PoolStatus::Failed, agent("1", false)),
            (PoolStatus::Alive, agent("1", true)),
            (PoolStatus::Left, None),
        ] {
            leader.set("Web", "1", status);
            leader.run_until_idle();
            assert_eq!(leader.node("web"), expected, "{status:?}");
        }
        // Its anti-entropy was not over yet, or it is back, and the pool does not know it yet.
        leader.register("web", true);
        leader.run_until_idle();
        assert_eq!(leader.node("web"), agent("", true));
        leader.run_after(RETURN_TIME);
        assert_eq!(leader.node("web"), None);
        // Somebody else uses the name.
        leader.register("web", false);
        leader.run_after(RETURN_TIME);
        assert_eq!(leader.node("web"), Some((String::new(), None)));
    }

    #[test]
    fn agents_of_other_clusters_are_not_in_the_catalog() {
        let mut leader = Leader::default();
        let [own_cluster, other] = [1, 2].map(uuid::Uuid::from_u128);
        leader.apply(Command::System(SystemCommand::ClusterId(own_cluster)));
        for (id, expected) in [
            (other, None),
            (own_cluster, agent("1", true)),
            (other, None),
        ] {
            let cluster = ClusterId {
                id,
                recoveries: 0,
                is_temporary: false,
            };
            leader.set("web", "1", PoolStatus::Alive);
            let member = leader.members.get_mut(&NodeName::from("web")).unwrap();
            member.cluster = ClusterTag::Of(cluster);
            leader.nodes.set_members(leader.members.clone(), true);
            leader.run_until_idle();
            leader.run_after(COMPARE_INTERVAL);
            assert_eq!(leader.node("web"), expected);
        }
    }

    #[test]
    fn the_sessions_of_a_failed_agent_end() {
        let mut leader = Leader::default();
        leader.set("web", "1", PoolStatus::Alive);
        leader.run_until_idle();
        let create = SessionCreate {
            id: tribune_state::SessionId(uuid::Uuid::from_u128(1)),
            node: "web".into(),
            node_checks: Some(vec![SERF_HEALTH.into()]),
            ..SessionCreate::default()
        };
        leader.apply(Command::Session(SessionCommand::Create(create)));
        assert_eq!(leader.store.view().sessions().iter().count(), 1);
        leader.set("web", "1", PoolStatus::Failed);
        leader.run_until_idle();
        assert_eq!(leader.store.view().sessions().iter().count(), 0);
    }

    #[test]
    fn all_nodes_follow_the_new_name_of_the_datacenter() {
        let mut leader = Leader::default();
        for number in 0..NODES_PER_TICK_MAX + 10 {
            let name = format!("n{number}").as_str().into();
            let address = "1.1.1.1".to_owned();
            let datacenter = "dc1".to_owned();
            let node = NodeRow {
                node: name,
                address,
                datacenter,
                ..NodeRow::default()
            };
            let CatalogCommand::Register(mut register) = register(node, true, None) else {
                return;
            };
            register.checks.clear();
            leader.apply(Command::Catalog(CatalogCommand::Register(register)));
        }
        leader.nodes.begin(leader.now);
        let own_node = NodeRow {
            datacenter: "paris".to_owned(),
            ..NodeRow::default()
        };
        let mut ticks = 0;
        while let Some(command) = leader
            .nodes
            .tick(leader.now, &leader.store.view(), &own_node)
        {
            ticks += 1;
            leader.apply(command);
        }
        assert_eq!(ticks, 2);
        let view = leader.store.view();
        assert!(
            view.catalog()
                .all_nodes()
                .all(|node| node.datacenter == "paris")
        );
    }

    #[test]
    fn a_leader_that_leaves_does_not_remove_its_own_node() {
        let mut leader = Leader::default();
        for status in [PoolStatus::Alive, PoolStatus::Left] {
            leader.set("leader", "1", status);
            leader.run_until_idle();
            assert_eq!(leader.node("leader"), agent("1", true));
        }
    }

    #[test]
    fn the_node_of_a_server_keeps_another_id_until_the_pool_had_time_to_learn_it() {
        let mut leader = Leader::default();
        leader.set("web", "1", PoolStatus::Alive);
        leader
            .members
            .values_mut()
            .for_each(|member| member.is_server = true);
        leader.nodes.set_members(leader.members.clone(), true);
        leader.run_until_idle();
        let node = NodeRow {
            id: "2".into(),
            node: "web".into(),
            address: "1.1.1.1".into(),
            ..NodeRow::default()
        };
        leader.apply(Command::Catalog(deregister(&node.node)));
        leader.apply(Command::Catalog(register(node, true, None)));
        leader.run_until_idle();
        assert_eq!(leader.node("web"), agent("2", true));
        leader.run_after(RETURN_TIME);
        assert_eq!(leader.node("web"), agent("1", true));
    }

    #[test]
    fn an_agent_that_lost_its_data_takes_its_name_back() {
        let mut leader = Leader::default();
        for id in ["1", "2"] {
            leader.set("web", id, PoolStatus::Alive);
            leader.run_until_idle();
            assert_eq!(leader.node("web"), agent(id, true));
        }
    }

    #[test]
    fn nodes_whose_agents_are_gone_fail_and_are_removed_a_minute_later() {
        let mut leader = Leader::default();
        let server = ServerRow {
            name: "server".into(),
            ..ServerRow::default()
        };
        leader.apply(Command::System(SystemCommand::PutServer(Box::new(server))));
        leader.register("server", true);
        leader.register("gone", true);
        leader.register("external", false);
        leader.nodes.begin(leader.now);
        leader.run_until_idle();
        assert_eq!(
            leader.node("gone"),
            agent("", true),
            "it may still have to find this server"
        );
        leader.run_after(COMPARE_INTERVAL);
        assert_eq!(leader.node("gone"), agent("", false));
        leader.run_after(COMPARE_INTERVAL);
        assert_eq!(leader.node("gone"), None);
        assert_eq!(leader.node("server"), agent("", true));
        assert_eq!(leader.node("external"), Some((String::new(), None)));
        // A failed agent that the pool forgets.
        leader.set("web", "1", PoolStatus::Alive);
        leader.run_until_idle();
        leader.set("web", "1", PoolStatus::Failed);
        leader.run_until_idle();
        leader.nodes.set_members(PoolMembers::default(), true);
        leader.run_until_idle();
        assert_eq!(leader.node("web"), None);
    }

    #[test]
    fn after_a_long_downtime_nodes_that_are_not_in_the_pool_fail_within_seconds() {
        let mut leader = Leader::default();
        leader.register("gone", true);
        leader.register("back", true);
        leader.nodes.doubts_catalog = true;
        leader.nodes.begin(leader.now);
        leader.run_until_idle();
        leader.set("back", "", PoolStatus::Alive);
        leader.run_after(RETURN_TIME);
        assert_eq!(leader.node("gone"), agent("", false));
        assert_eq!(leader.node("back"), agent("", true));

        leader.register("restored", true);
        leader.nodes.begin(leader.now);
        leader.run_after(RETURN_TIME);
        assert_eq!(
            leader.node("restored"),
            agent("", true),
            "only the first term is in doubt"
        );
    }

    #[test]
    fn a_long_downtime_ends_no_session_and_removes_no_node_early() {
        let mut leader = Leader::default();
        leader.register("Holder", true);
        let create = SessionCreate {
            node: "Holder".into(),
            ..SessionCreate::default()
        };
        leader.apply(Command::Session(SessionCommand::Create(create)));
        let failed = NodeRow {
            node: "failed".into(),
            ..NodeRow::default()
        };
        leader.register("failed", true);
        leader.apply(Command::Catalog(register(failed, false, None)));
        leader.nodes.doubts_catalog = true;
        leader.nodes.begin(leader.now);
        leader.run_after(RETURN_TIME);
        assert_eq!(leader.node("Holder"), agent("", true));
        assert_eq!(leader.node("failed"), agent("", false));

        leader.run_after(COMPARE_INTERVAL);
        assert_eq!(leader.node("Holder"), agent("", false));
        assert_eq!(leader.node("failed"), None);
    }

    #[test]
    fn a_tick_changes_a_limited_number_of_nodes() {
        let mut leader = Leader::default();
        for number in 0..3 * NODES_PER_TICK_MAX {
            leader.insert_member(&number.to_string(), "", PoolStatus::Alive);
        }
        leader.nodes.set_members(leader.members.clone(), true);
        assert_eq!(leader.run_until_idle(), 3);
        assert_eq!(
            leader.store.view().catalog().all_nodes().count(),
            3 * NODES_PER_TICK_MAX
        );
    }
}
