//! The cluster of a client agent, and the servers that it uses.
//!
//! The agent keeps its cluster, also over restarts. It follows another one only if that has taken
//! the place of its own.
//! Invariant: an agent uses no server that is known to belong to another cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tribune_gossip::{Member, Members};
use tribune_ordering::CollectOrdered;
use tribune_sorted::{SortedMap, SortedSet};
use uuid::Uuid;

use super::{ClusterId, ClusterTag, SERVERS_USUAL, choose};
use crate::agents::{PORT_VERSION, is_of, server_address, status};
use crate::consul_members::{Program, Rivals};
use crate::disk_health::DiskHealth;
use crate::leader::node_reconciliation::PoolStatus;

/// The cluster of a client agent, and the servers that it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnCluster {
    id: Option<ClusterId>,
    /// The one whose place the cluster has taken. The agent returns to it when it can.
    earlier: Option<ClusterId>,
    /// The number of its servers, up to three. An agent that has just started
    /// does not learn of failed ones from the pool.
    pub size: usize,
    /// The servers that it uses.
    pub servers: BTreeSet<SocketAddr>,
    /// The servers of other clusters, by their names.
    pub foreign: SortedMap<String, ClusterId>,
    /// Where only servers of other clusters are: the agent must have no connection to them.
    pub foreign_addresses: BTreeSet<SocketAddr>,
    /// True until the agent knows the whole pool. Before, it chooses no cluster: the first server
    /// that it sees may be a foreign one.
    pub is_joining: bool,
    /// What Consul's living servers in the pool can do.
    pub rivals: Rivals,
}

impl OwnCluster {
    /// The cluster that the agent has remembered, if any, and the one whose place it has taken.
    pub fn new(id: Option<ClusterId>, earlier: Option<ClusterId>) -> OwnCluster {
        OwnCluster {
            id,
            earlier,
            ..OwnCluster::default()
        }
    }

    /// The cluster of this agent.
    pub fn id(&self) -> Option<ClusterId> {
        self.id
    }

    /// The cluster to which this agent returns when it can.
    pub fn earlier(&self) -> Option<ClusterId> {
        self.earlier
    }

    /// What this agent says of its cluster.
    pub fn tag(&self) -> ClusterTag {
        self.id.map_or(ClusterTag::Unknown, ClusterTag::Of)
    }

    /// True if the agent may use a server whose data is of this cluster. A nil id is that of a
    /// server without data.
    pub fn may_use(&self, cluster: Uuid) -> bool {
        // One that had everything in memory has another cluster after a restart.
        self.id
            .is_none_or(|own_id| own_id.is_temporary || own_id.id == cluster)
    }

    /// Why this agent uses no server although there are some, and how it goes on.
    pub fn why_no_server(&self) -> Option<String> {
        let own_id = self
            .id
            .filter(|_| self.servers.is_empty() && !self.foreign.is_empty())?;
        let foreign: Vec<&str> = self.foreign.keys().map(String::as_str).collect();
        Some(format!(
            "this agent belongs to the cluster {own_id}, and the servers in its pool ({}) to \
             another: start the servers of its cluster. If the cluster was replaced on purpose, \
             delete the file cluster-id in the data directory of this agent, and start it again",
            foreign.join(", ")
        ))
    }

    /// The cluster that may have taken the place of this agent's: the only one whose servers
    /// answer, and not fewer than this agent's had. A server that lost its data may begin a cluster
    /// before the others are back.
    fn successor(&self, members: &Members, datacenter: &str) -> Option<ClusterId> {
        let own_id = self.id?;
        let servers = servers(members, datacenter);
        let answering = || {
            servers
                .iter()
                .filter(|server| server.status == PoolStatus::Alive)
        };
        let clusters: SortedSet<Option<ClusterId>> =
            answering().map(|server| server.tag.cluster()).collect();
        let only = clusters
            .first()
            .copied()
            .flatten()
            .filter(|_| clusters.len() == 1)?;
        let may_return = |server: &&PoolServer| {
            let may_be_own = server.tag == ClusterTag::Unknown || server.is_of(own_id);
            may_be_own && server.status != PoolStatus::Left
        };
        let size = servers
            .iter()
            .filter(may_return)
            .count()
            .max(if has_shrunk(&servers, own_id) {
                0
            } else {
                self.size
            });
        let is_as_large = answering().count() >= size;
        (only.id != own_id.id && is_as_large).then_some(only)
    }

    /// Uses another cluster from now on.
    fn replace(&mut self, successor: ClusterId, members: &Members, datacenter: &str) {
        let may_return = |cluster| {
            servers(members, datacenter)
                .iter()
                .any(|server| server.is_of(cluster))
        };
        if self.earlier.is_none() || self.id.is_some_and(may_return) {
            self.earlier = self.id;
        }
        self.id = Some(successor);
        self.size = 0;
        self.update(members, datacenter);
    }

    /// Processes a change of the pool.
    pub fn update(&mut self, members: &Members, datacenter: &str) {
        let living = members
            .values()
            .filter(|member| status(member) == PoolStatus::Alive);
        self.rivals = Rivals::among(living.map(Program::of));
        let servers = servers(members, datacenter);
        self.id = self
            .earlier
            .take_if(|earlier| is_answering(&servers, *earlier))
            .or(self.id);
        let clusters = || servers.iter().filter_map(|server| server.tag.cluster());
        self.id = match self.id {
            // Its servers had everything in memory.
            Some(own_id)
                if own_id.is_temporary && !clusters().any(|known| known.id == own_id.id) =>
            {
                None
            }
            // The servers with older data are not used any more.
            Some(own_id) => clusters()
                .filter(|known| known.id == own_id.id)
                .max()
                .max(self.id),
            None => None,
        };
        // Servers of earlier versions do not say to which cluster they belong, so the agent does
        // not choose yet.
        let has_old = servers
            .iter()
            .any(|server| server.is_old && server.status == PoolStatus::Alive);
        self.id = self.id.or_else(|| {
            if has_old || self.is_joining {
                return None;
            }
            let agents = members.values().filter(|member| is_of(member, datacenter));
            let agents = agents.filter(|member| status(member) != PoolStatus::Left);
            choose(agents.map(|member| {
                (
                    ClusterTag::of(member),
                    server_address(member).map(|_| status(member)),
                )
            }))
        });
        if let Some(id) = self
            .id
            .filter(|id| !self.is_joining && is_answering(&servers, *id))
        {
            let members = servers
                .iter()
                .filter(|server| server.status != PoolStatus::Left);
            let size = members
                .filter(|server| server.is_of(id))
                .count()
                .min(SERVERS_USUAL);
            self.size = if has_shrunk(&servers, id) {
                size
            } else {
                size.max(self.size)
            };
        }
        let is_own = |server: &&PoolServer| match (self.id, server.tag) {
            (_, ClusterTag::Unknown) => true,
            (None, tag) => !has_old && (!self.is_joining || tag == ClusterTag::Empty),
            (Some(own_id), tag) => tag.cluster() == Some(own_id),
        };
        self.servers = best(servers.iter().filter(is_own));
        let foreign = || servers.iter().filter(|server| !is_own(server));
        self.foreign = foreign()
            .filter(|server| server.status != PoolStatus::Left)
            .filter_map(|server| Some((server.name.clone(), server.tag.cluster()?)))
            .collect();
        let with_cluster = foreign().filter(|server| server.tag.cluster().is_some());
        self.foreign_addresses = with_cluster.map(|server| server.address).collect_set();
        // A new server may have the address of one that has failed.
        for server in servers.iter().filter(is_own) {
            self.foreign_addresses.remove(&server.address);
        }
    }
}

/// The servers of a cluster may all be down for a moment. If `retry_join` leads to servers of
/// another cluster all this time, that one has taken its place.
const REPLACED_AFTER: Duration = Duration::from_secs(10);

/// Decides when another cluster has taken the place of a client agent's.
#[derive(Debug, Default)]
pub struct Replacement {
    /// The agents that `retry_join` has led to since the last server of the cluster answered.
    found: BTreeSet<String>,
    /// When the agent uses the other cluster.
    due_at: Option<Duration>,
}

impl Replacement {
    /// `retry_join` has led to the agent with this name.
    pub fn joined(&mut self, name: &str) {
        if self.found.len() < FOUND_MAX {
            self.found.insert(name.to_owned());
        }
    }

    /// The time of the next call of [`Replacement::update`], unless the pool changes before.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.due_at
    }

    /// Processes a change of the pool, or the time. True if the agent now uses another cluster
    /// because that one has taken the place of its own.
    pub fn update(
        &mut self,
        now: Duration,
        own_cluster: &mut OwnCluster,
        members: &Members,
        datacenter: &str,
    ) -> bool {
        own_cluster.update(members, datacenter);
        let servers = servers(members, datacenter);
        // An answer from before does not count: `retry_join` led to the cluster itself. A new
        // server may answer before it has a cluster.
        if own_cluster.id.is_some_and(|id| is_answering(&servers, id)) {
            self.found.clear();
        }
        let is_found = |successor: &ClusterId| {
            servers
                .iter()
                .any(|server| server.is_of(*successor) && self.found.contains(&server.name))
        };
        let successor = own_cluster.successor(members, datacenter).filter(is_found);
        let Some(successor) = successor else {
            self.due_at = None;
            return false;
        };
        let is_due = now >= *self.due_at.get_or_insert(now + REPLACED_AFTER);
        if is_due {
            *self = Replacement::default();
            own_cluster.replace(successor, members, datacenter);
        }
        is_due
    }
}

/// The most agents to remember that `retry_join` has led to.
const FOUND_MAX: usize = 64;

/// A server in the pool.
struct PoolServer {
    name: String,
    address: SocketAddr,
    status: PoolStatus,
    tag: ClusterTag,
    disk: DiskHealth,
    /// True if its version does not say to which cluster it belongs.
    is_old: bool,
}

impl PoolServer {
    fn of(member: &Member, datacenter: &str) -> Option<PoolServer> {
        let address = server_address(member).filter(|_| is_of(member, datacenter))?;
        let name = member.name.to_string();
        let tag = ClusterTag::of(member);
        let status = status(member);
        let disk = DiskHealth::of(member);
        let is_old = tag == ClusterTag::Unknown && member.tags.get(PORT_VERSION).is_none();
        Some(PoolServer {
            name,
            address,
            status,
            tag,
            disk,
            is_old,
        })
    }

    /// True if it belongs to this cluster, also with data from before a recovery.
    fn is_of(&self, cluster: ClusterId) -> bool {
        self.tag
            .cluster()
            .is_some_and(|tagged| tagged.id == cluster.id)
    }
}

fn servers(members: &Members, datacenter: &str) -> Vec<PoolServer> {
    members
        .values()
        .filter_map(|member| PoolServer::of(member, datacenter))
        .collect()
}

/// True if a server has left this cluster. Then only the pool knows how many there are.
fn has_shrunk(servers: &[PoolServer], cluster: ClusterId) -> bool {
    servers
        .iter()
        .any(|server| server.status == PoolStatus::Left && server.is_of(cluster))
}

/// True if a server of this cluster answers.
fn is_answering(servers: &[PoolServer], cluster: ClusterId) -> bool {
    servers
        .iter()
        .any(|server| server.status == PoolStatus::Alive && server.is_of(cluster))
}

/// The addresses of the best servers that there are: those that answer and have a good disk, or
/// those that answer, or all that have not left.
fn best<'a>(servers: impl Iterator<Item = &'a PoolServer>) -> BTreeSet<SocketAddr> {
    let rank = |server: &PoolServer| match (server.status, server.disk) {
        (PoolStatus::Alive, DiskHealth::Good) => 0,
        (PoolStatus::Alive, _) => 1,
        (PoolStatus::Failed, _) => 2,
        (PoolStatus::Left, _) => 3,
    };
    let mut ranked = SortedMap::<u8, BTreeSet<SocketAddr>>::new();
    for server in servers.filter(|server| server.status != PoolStatus::Left) {
        ranked
            .entry(rank(server))
            .or_default()
            .insert(server.address);
    }
    ranked.pop_first().map(|(_, best)| best).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tribune_gossip::{MemberStatus, NodeDescription, NodeName, Tags};

    use super::*;
    use crate::clusters::CLUSTER;
    use crate::disk_health::DISK;

    const A: &str = "00000000-0000-0000-0000-00000000000a";
    const B: &str = "00000000-0000-0000-0000-00000000000b";
    const C: &str = "00000000-0000-0000-0000-00000000000c";

    /// The members of a pool: a name, which begins with the role, and a tag. A name in upper case
    /// is that of a failed member.
    fn pool(agents: &[(&str, &str)]) -> Members {
        let member = |(number, (name, cluster)): (usize, &(&str, &str))| {
            let is_server = name.to_lowercase().starts_with('s');
            let role = if is_server { "consul" } else { "node" };
            let mut tags = BTreeMap::from([("role", role), ("dc", "dc1"), ("port", "8300")]);
            if let Some(disk) = cluster.strip_prefix("disk ") {
                tags.insert(DISK, disk);
            } else if *cluster == "begins" {
                tags.insert(PORT_VERSION, "2");
            } else if !cluster.is_empty() {
                tags.insert(CLUSTER, cluster);
            }
            let tags = tags
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            let tags = Tags::new(&tags.collect()).unwrap();
            let name = NodeName::from(*name);
            let address = ([10, 0, 0, u8::try_from(number).unwrap()], 8301).into();
            let has_failed = name.starts_with(char::is_uppercase);
            let status = if has_failed {
                MemberStatus::Failed
            } else {
                MemberStatus::Alive
            };
            let versions = [1, 5, 2, 2, 5, 4];
            let description = NodeDescription {
                name: name.clone(),
                address,
                tags,
                versions,
            };
            (
                name,
                Member {
                    description: description.into(),
                    status,
                },
            )
        };
        agents.iter().enumerate().map(member).collect()
    }

    /// The numbers of the servers that an agent uses.
    fn used(own_cluster: &mut OwnCluster, agents: &[(&str, &str)]) -> Vec<u8> {
        own_cluster.update(&pool(agents), "dc1");
        let last = |address: &SocketAddr| match address.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[3],
            std::net::IpAddr::V6(_) => 0,
        };
        own_cluster.servers.iter().map(last).collect()
    }

    #[test]
    fn a_new_agent_takes_the_cluster_of_most_agents_and_keeps_it() {
        let mut own_cluster = OwnCluster::default();
        assert_eq!(
            used(&mut own_cluster, &[("s0", "none"), ("s1", "begins")]),
            [0, 1]
        );
        assert_eq!(own_cluster.id(), None);
        let agents = [("s0", B), ("s1", A), ("c1", A), ("s2", "none")];
        assert_eq!(used(&mut own_cluster, &agents), [1]);
        assert_eq!(own_cluster.foreign.keys().collect::<Vec<_>>(), ["s0"]);
        let remembered = own_cluster.id().unwrap();
        assert_eq!(remembered.to_string(), A);
        let mut own_cluster = OwnCluster::new(Some(remembered), None);
        assert!(used(&mut own_cluster, &[("s0", B), ("s1", B), ("s2", "none")]).is_empty());
        assert_eq!(
            used(&mut own_cluster, &[("s0", B), ("S1", A)]),
            [1],
            "it may come back"
        );
        assert_eq!(
            used(&mut own_cluster, &[("s0", B), ("s1", "")]),
            [1],
            "an earlier version"
        );
    }

    #[test]
    fn a_new_agent_uses_no_cluster_before_it_knows_the_pool() {
        let mut own_cluster = OwnCluster {
            is_joining: true,
            ..OwnCluster::default()
        };
        assert!(used(&mut own_cluster, &[("s0", B)]).is_empty());
        assert_eq!(used(&mut own_cluster, &[("s0", B), ("s1", "none")]), [1]);
        own_cluster.is_joining = false;
        assert_eq!(
            used(&mut own_cluster, &[("s0", B), ("s1", A), ("c1", A)]),
            [1]
        );
        // One that remembers its cluster does not wait.
        let mut own_cluster = OwnCluster {
            is_joining: true,
            ..OwnCluster::new(own_cluster.id(), None)
        };
        assert_eq!(used(&mut own_cluster, &[("s0", B), ("s1", A)]), [1]);
    }

    #[test]
    fn another_cluster_takes_the_place_only_if_it_is_as_large_and_no_own_server_answers() {
        let own_cluster = OwnCluster::new(Some(A.parse().unwrap()), None);
        for (agents, expected) in [
            (&[("s0", B), ("S1", A)][..], Some(B)),
            (&[("s0", B), ("s1", A)], None),
            (&[("s0", B), ("s1", "")], None),
            (&[("s0", B), ("s1", "none")], None),
            (&[("S0", B), ("S1", A)], None),
            (&[("s0", B), ("S1", A), ("S2", A)], None),
            (&[("s0", B), ("S1", A), ("S2", "")], None),
            (&[("s0", B), ("s1", B), ("S2", A), ("S3", A)], Some(B)),
        ] {
            let successor = own_cluster
                .successor(&pool(agents), "dc1")
                .map(|found| found.to_string());
            assert_eq!(successor.as_deref(), expected, "{agents:?}");
        }
    }

    /// A client agent that follows the pool.
    #[derive(Default)]
    struct Agent {
        own: OwnCluster,
        replacement: Replacement,
    }

    impl Agent {
        fn new(own_cluster: OwnCluster) -> Agent {
            Agent {
                own: own_cluster,
                ..Agent::default()
            }
        }

        /// Its cluster after a change of the pool.
        fn cluster(&mut self, seconds: u64, agents: &[(&str, &str)]) -> String {
            let now = Duration::from_secs(seconds);
            let members = pool(agents);
            self.replacement.update(now, &mut self.own, &members, "dc1");
            self.own.id().map_or(String::new(), |id| id.to_string())
        }
    }

    #[test]
    fn an_agent_follows_new_servers_that_begin_their_cluster_after_the_join() {
        let mut agent = Agent::default();
        agent.replacement.joined("s0");
        assert_eq!(agent.cluster(0, &[("s0", A)]), A);
        let begins = [("S0", A), ("s1", "none")];
        let works = [("S0", A), ("s1", B)];
        for seconds in [1, 60] {
            agent.replacement.joined("c1");
            assert_eq!(
                agent.cluster(seconds, &works),
                A,
                "`retry_join` did not lead to it"
            );
        }
        agent.replacement.joined("s1");
        assert_eq!(agent.cluster(61, &begins), A);
        assert_eq!(agent.cluster(70, &works), A);
        assert_eq!(
            agent.replacement.next_deadline(),
            Some(Duration::from_secs(80))
        );
        assert_eq!(
            agent.cluster(79, &works),
            A,
            "the servers may be down for a moment"
        );
        assert_eq!(agent.cluster(80, &works), B);
        assert_eq!(agent.cluster(200, &works), B);
    }

    #[test]
    fn an_agent_returns_when_a_server_of_its_cluster_answers() {
        // After a restart of the agent, its pool has only the server that lost its data.
        let own_cluster = OwnCluster::new(Some(A.parse().unwrap()), None);
        let mut agent = Agent::new(own_cluster);
        for (seconds, cluster, expected) in [(0, B, A), (10, B, B), (20, C, B), (30, C, C)] {
            agent.replacement.joined("s0");
            assert_eq!(agent.cluster(seconds, &[("s0", cluster)]), expected);
        }
        // It has restarted meanwhile.
        agent = Agent::new(OwnCluster::new(agent.own.id(), agent.own.earlier()));
        assert_eq!(agent.cluster(31, &[("s0", C)]), C);
        assert_eq!(agent.cluster(31, &[("s0", C), ("s1", A)]), A);
        assert_eq!(
            agent.own.servers,
            BTreeSet::from([([10, 0, 0, 1], 8300).into()])
        );
        assert_eq!(agent.cluster(99, &[("s0", C), ("S1", A)]), A);
    }

    #[test]
    fn an_agent_does_not_choose_while_servers_of_an_earlier_version_run() {
        let mut own_cluster = OwnCluster::default();
        // The first one was started by mistake, and has a later version than the others.
        assert_eq!(
            used(&mut own_cluster, &[("s0", B), ("s1", ""), ("s2", "")]),
            [1, 2]
        );
        assert_eq!(own_cluster.id(), None);
        assert_eq!(
            used(&mut own_cluster, &[("s0", B), ("s1", A), ("s2", A)]),
            [1, 2]
        );
    }

    #[test]
    fn an_address_is_foreign_only_without_an_own_server() {
        let mut own_cluster = OwnCluster::new(Some(A.parse().unwrap()), None);
        let mut members = pool(&[("s0", B), ("S1", B), ("s2", "none"), ("s3", A)]);
        own_cluster.update(&members, "dc1");
        let foreign = |numbers: &[u8]| -> BTreeSet<SocketAddr> {
            numbers
                .iter()
                .map(|number| ([10, 0, 0, *number], 8300).into())
                .collect()
        };
        assert_eq!(own_cluster.foreign_addresses, foreign(&[0, 1]));
        // The new server of this address has a name other than the one that has failed.
        let successor = pool(&[("c0", A), ("s4", A)]).remove("s4").unwrap();
        members.insert("s4".into(), successor);
        own_cluster.update(&members, "dc1");
        assert_eq!(own_cluster.foreign_addresses, foreign(&[0]));
    }

    #[test]
    fn servers_with_a_bad_disk_are_used_only_without_others() {
        let mut own_cluster = OwnCluster::default();
        assert_eq!(
            used(
                &mut own_cluster,
                &[("s0", "disk full"), ("s1", ""), ("s2", "")]
            ),
            [1, 2]
        );
        assert_eq!(
            used(
                &mut own_cluster,
                &[("s0", "disk full"), ("s1", "disk stalled")]
            ),
            [0, 1]
        );
        assert_eq!(
            used(&mut own_cluster, &[("s0", "disk full"), ("S1", "")]),
            [0]
        );
    }

    #[test]
    fn servers_with_data_from_before_a_recovery_are_not_used() {
        let mut own_cluster = OwnCluster::default();
        let recovered = format!("{A} 1");
        assert_eq!(
            used(&mut own_cluster, &[("s0", A), ("s1", A), ("s2", A)]),
            [0, 1, 2]
        );
        assert_eq!(
            used(
                &mut own_cluster,
                &[("s0", &recovered), ("s1", A), ("s2", A)]
            ),
            [0]
        );
        assert!(
            used(&mut own_cluster, &[("s1", A), ("s2", A)]).is_empty(),
            "they have older data"
        );
    }

    #[test]
    fn a_cluster_in_memory_is_forgotten_with_its_servers() {
        let mut own_cluster = OwnCluster::default();
        let [first, second] = [A, B].map(|id| id.to_owned() + " dev");
        assert_eq!(used(&mut own_cluster, &[("s0", &first)]), [0]);
        assert_eq!(used(&mut own_cluster, &[("s0", &second)]), [0]);
        // Other agents never choose it.
        let mut own_cluster = OwnCluster::default();
        assert_eq!(
            used(
                &mut own_cluster,
                &[("s0", &second), ("c1", &second), ("s1", A)]
            ),
            [2]
        );
    }

    #[test]
    fn an_agent_that_restarts_before_its_servers_follows_no_smaller_cluster() {
        let mut own_cluster = OwnCluster::default();
        used(&mut own_cluster, &[("s0", A), ("s1", A), ("s2", A)]);
        used(&mut own_cluster, &[("s1", A)]);
        assert_eq!(own_cluster.successor(&pool(&[("s0", B)]), "dc1"), None);
        let as_many = pool(&[("s0", B), ("s1", B), ("s2", B)]);
        assert_eq!(own_cluster.successor(&as_many, "dc1"), B.parse().ok());
    }
}
