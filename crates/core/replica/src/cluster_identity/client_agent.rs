//! Decides which cluster a client agent belongs to, and which servers it uses.
//!
//! One gossip pool may contain several clusters, so each agent announces its cluster in a tag.
//! `OwnCluster` chooses a cluster from those tags and keeps it, even across restarts. `Replacement`
//! moves the agent to another cluster only if that one has taken the place of its own.
//!
//! Clusters are compared by UUID to decide which one the agent belongs to. To decide which servers
//! it uses, the whole `ClusterId` must match, which excludes servers that missed a recovery.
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
use crate::consul_members::{ConsulQuorum, Program};
use crate::disk_health::DiskHealth;
use crate::leader::node_reconciliation::PoolStatus;

/// How long a client agent waits before it switches clusters, once its own servers are gone and
/// `retry_join` has reached the servers of a different cluster. The delay is needed because its own
/// servers may all be down for only a moment.
const REPLACED_AFTER: Duration = Duration::from_secs(10);

/// How many names of agents a client agent remembers from its `retry_join` attempts. If all its
/// servers are gone, it switches to another cluster only if one of these names is a server of that
/// cluster.
const JOINED_NAMES_MAX: usize = 64;

/// The cluster of a client agent, and the servers that it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnCluster {
    /// The cluster that this client agent belongs to. A new agent has `None` here until it has
    /// learned a cluster id from the gossip tags of other agents.
    id: Option<ClusterId>,
    /// The cluster that the agent belonged to before it switched to a replacement. If a server of
    /// this cluster comes back, the cluster was only down, and the agent returns to it.
    earlier: Option<ClusterId>,
    /// The remembered number of servers in the agent's cluster, including failed ones but not those
    /// that have left gracefully. The agent switches to a replacement cluster only if that cluster
    /// has enough live servers, normally at least this many. The number is stored because, after
    /// the agent restarts, gossip does not tell it about servers that are down.
    ///
    /// The number is capped at three, because three servers are unlikely to start a cluster by
    /// accident.
    pub size: usize,
    /// The addresses of the servers that the agent uses.
    pub servers: BTreeSet<SocketAddr>,
    /// The servers of other clusters, by their names.
    pub foreign: SortedMap<String, ClusterId>,
    /// The addresses of other clusters' servers in the gossip pool. The agent must avoid these
    /// servers, and close any connection to them. If a server of the agent's own cluster has reused
    /// one of the addresses, that address is not listed.
    pub foreign_addresses: BTreeSet<SocketAddr>,
    /// True until the agent knows the whole pool. Until then it chooses no cluster, because the
    /// first server that it sees may belong to the wrong one.
    pub is_joining: bool,
    /// Whether the live Consul servers in the pool could elect a leader.
    pub consul_quorum: ConsulQuorum,
}

impl OwnCluster {
    /// Restores what the agent has saved on disk. `id` is the cluster that it belongs to. If it has
    /// switched clusters, `earlier` is the one that it belonged to before.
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

    /// If all servers of its cluster are gone, a client agent may switch to another cluster that it
    /// has found through `retry_join`. This returns the cluster that it belonged to before that
    /// switch. The agent returns to that cluster if its servers come back.
    pub fn earlier(&self) -> Option<ClusterId> {
        self.earlier
    }

    /// Returns the cluster tag that this agent announces in the gossip pool.
    pub fn tag(&self) -> ClusterTag {
        self.id.map_or(ClusterTag::Unknown, ClusterTag::Of)
    }

    /// True if the agent may use a server whose data belongs to `cluster`. A server without data
    /// has the nil id, so an agent that belongs to a cluster on disk does not use it.
    pub fn may_use(&self, cluster: Uuid) -> bool {
        // Servers in dev mode (`is_temporary`) store nothing on disk, so they get a new cluster id
        // each time they restart. An agent of such a cluster must therefore accept any id.
        self.id
            .is_none_or(|own_id| own_id.is_temporary || own_id.id == cluster)
    }

    /// If the agent has no server because all servers in the pool belong to other clusters, returns
    /// a message that explains this and tells the operator what to do.
    pub fn why_no_server(&self) -> Option<String> {
        let own_id = self.id?;
        if !self.servers.is_empty() || self.foreign.is_empty() {
            return None;
        }
        let foreign: Vec<&str> = self.foreign.keys().map(String::as_str).collect();
        Some(format!(
            "this agent belongs to the cluster {own_id}, and the servers in its pool ({}) to \
             another: start the servers of its cluster. If the cluster was replaced on purpose, \
             delete the file cluster-id in the data directory of this agent, and start it again",
            foreign.join(", ")
        ))
    }

    /// Returns another cluster that seems to have taken the place of this agent's cluster. All live
    /// servers in the pool must belong to the other cluster.
    ///
    /// The other cluster must also have at least as many servers as the agent's cluster had.
    /// Otherwise, one server that lost its data and started a new cluster could attract the agent
    /// while the remaining servers are briefly down.
    fn successor(&self, members: &Members, datacenter: &str) -> Option<ClusterId> {
        let own_id = self.id?;
        let servers = pool_servers(members, datacenter);
        let live_servers = servers
            .iter()
            .filter(|server| server.status == PoolStatus::Alive);
        let live_clusters: SortedSet<Option<ClusterId>> = live_servers
            .clone()
            .map(|server| server.tag.cluster())
            .collect();
        if live_clusters.len() != 1 {
            return None;
        }
        let candidate = live_clusters.first().copied().flatten()?;
        if candidate.id == own_id.id {
            return None;
        }

        let is_as_large = live_servers.count() >= self.size_to_match(&servers, own_id);
        is_as_large.then_some(candidate)
    }

    /// Returns how many live servers another cluster needs in order to replace the agent's cluster,
    /// `own_id`.
    ///
    /// That is the number of servers that gossip lists for the agent's cluster, including those
    /// that announce no cluster id. After the agent restarts, gossip omits servers that are down,
    /// so the result is at least `self.size`, a count that the agent saved earlier. The saved count
    /// is ignored if a server has left gracefully, because it is then out of date.
    fn size_to_match(&self, servers: &[PoolServer], own_id: ClusterId) -> usize {
        let size_in_pool = servers
            .iter()
            .filter(|server| server.tag == ClusterTag::Unknown || server.has_uuid_of(own_id))
            .filter(|server| server.status != PoolStatus::Left)
            .count();
        if has_shrunk(servers, own_id) {
            size_in_pool
        } else {
            size_in_pool.max(self.size)
        }
    }

    /// Switches the agent to the cluster `successor`, which has replaced its own, and to that
    /// cluster's servers.
    fn replace(&mut self, successor: ClusterId, members: &Members, datacenter: &str) {
        let is_still_in_pool = |cluster| {
            pool_servers(members, datacenter)
                .iter()
                .any(|server| server.has_uuid_of(cluster))
        };
        // Only one cluster can be remembered for a later return. The cluster that the agent is
        // leaving displaces an older one only if gossip still lists one of its servers, because it
        // is then more likely to come back.
        let is_first_switch = self.earlier.is_none();
        if is_first_switch || self.id.is_some_and(is_still_in_pool) {
            self.earlier = self.id;
        }
        self.id = Some(successor);
        // `size` is the highest number of servers seen in the cluster that the agent is leaving.
        // Reset it, or `update` would keep that number even if the new cluster has fewer servers.
        self.size = 0;
        self.update(members, datacenter);
    }

    /// Updates the agent's cluster and its servers after a change in the gossip pool.
    pub fn update(&mut self, members: &Members, datacenter: &str) {
        let live_members = members
            .values()
            .filter(|member| status(member) == PoolStatus::Alive);
        self.consul_quorum = ConsulQuorum::among(live_members.map(Program::of));
        let servers = pool_servers(members, datacenter);

        let has_live_old_server = servers
            .iter()
            .any(|server| server.predates_cluster_tag && server.status == PoolStatus::Alive);

        self.return_to_earlier_cluster(&servers);
        if let Some(own_id) = self.id {
            self.id = latest_cluster_id(&servers, own_id);
        }
        // An agent without a cluster id adopts one from the gossip tags in the pool. Older versions
        // of Tribune do not announce their cluster id, so wait while such a server is alive: the
        // agent might adopt the wrong cluster.
        if self.id.is_none() && !has_live_old_server && !self.is_joining {
            self.id = choose_cluster(members, datacenter);
        }

        self.update_size(&servers);
        self.update_servers(&servers, has_live_old_server);
    }

    /// Undoes the agent's switch to another cluster if its earlier cluster has a live server again.
    fn return_to_earlier_cluster(&mut self, servers: &[PoolServer]) {
        if let Some(earlier) = self.earlier
            && has_live_server(servers, earlier)
        {
            self.id = Some(earlier);
            self.earlier = None;
        }
    }

    /// Updates `size`, the remembered number of servers in the agent's cluster. While none of those
    /// servers is alive, the old value is kept, because gossip may then list only some of them.
    fn update_size(&mut self, servers: &[PoolServer]) {
        let Some(id) = self.id else {
            return;
        };
        if self.is_joining || !has_live_server(servers, id) {
            return;
        }
        let capped_size_in_pool = servers
            .iter()
            .filter(|server| server.status != PoolStatus::Left && server.has_uuid_of(id))
            .count()
            .min(SERVERS_USUAL);
        self.size = if has_shrunk(servers, id) {
            capped_size_in_pool
        } else {
            capped_size_in_pool.max(self.size)
        };
    }

    /// Records which servers this agent may use, and which it must avoid because they belong to a
    /// different cluster.
    fn update_servers(&mut self, servers: &[PoolServer], has_live_old_server: bool) {
        let own_id = self.id;
        let is_joining = self.is_joining;
        let is_own = |server: &&PoolServer| {
            // Nothing shows that a server without a cluster tag belongs to a different cluster.
            if server.tag == ClusterTag::Unknown {
                return true;
            }
            match own_id {
                Some(own_id) => server.tag.cluster() == Some(own_id),
                None => may_use_before_choosing(server.tag, has_live_old_server, is_joining),
            }
        };
        self.servers = best(servers.iter().filter(is_own));

        let foreign_servers = || servers.iter().filter(|server| !is_own(server));
        self.foreign = foreign_servers()
            .filter(|server| server.status != PoolStatus::Left)
            .filter_map(|server| Some((server.name.clone(), server.tag.cluster()?)))
            .collect();
        let with_cluster = foreign_servers().filter(|server| server.tag.cluster().is_some());
        self.foreign_addresses = with_cluster.map(|server| server.address).collect_set();
        // One of the agent's own servers may have reused the address of another cluster's failed
        // server. The agent must still be able to connect to that address.
        for server in servers.iter().filter(is_own) {
            self.foreign_addresses.remove(&server.address);
        }
    }
}

/// True if an agent that has not chosen a cluster yet may use a server that announces `tag`.
fn may_use_before_choosing(tag: ClusterTag, has_live_old_server: bool, is_joining: bool) -> bool {
    // The agent uses a live server that is too old to announce its cluster. A server that does
    // announce one might belong to another cluster, so using it too could split the agent's
    // requests between two clusters.
    if has_live_old_server {
        return false;
    }
    // A server without data belongs to no cluster yet, so it cannot be in the wrong one. Other
    // servers are avoided while the agent is joining the pool, because it may have seen only
    // servers of a cluster that it will not choose.
    tag == ClusterTag::Empty || !is_joining
}

/// Updates the agent's cluster id, `own_id`, from the gossip tags of that cluster's servers.
///
/// A `ClusterId` includes a counter, `recoveries`, which goes up whenever an operator rebuilds the
/// cluster from one server's data. This returns the id with the highest counter, so that the agent
/// avoids servers that missed a rebuild and have outdated data.
///
/// Returns `None` if the cluster is gone for good, because it stored nothing on disk and none of
/// its servers is left.
fn latest_cluster_id(servers: &[PoolServer], own_id: ClusterId) -> Option<ClusterId> {
    let latest_announced = servers
        .iter()
        .filter_map(|server| server.tag.cluster())
        .filter(|announced| announced.id == own_id.id)
        .max();
    match latest_announced {
        Some(announced) => Some(announced.max(own_id)),
        None if own_id.is_temporary => None,
        None => Some(own_id),
    }
}

/// Chooses a cluster for an agent that has none yet, from the gossip tags of the datacenter's
/// agents.
fn choose_cluster(members: &Members, datacenter: &str) -> Option<ClusterId> {
    let agents = members
        .values()
        .filter(|member| is_of(member, datacenter) && status(member) != PoolStatus::Left)
        .map(|member| {
            let server_status = server_address(member).map(|_| status(member));
            (ClusterTag::of(member), server_status)
        });
    choose(agents)
}

/// Decides when a client agent switches to a different cluster. That happens if all servers of its
/// own cluster are gone and `retry_join` reaches the servers of another one, for example after an
/// operator has rebuilt the cluster from scratch.
#[derive(Debug, Default)]
pub struct Replacement {
    /// The names of the agents that `retry_join` has reached since this agent last saw a live
    /// server of its own cluster. A replacement cluster must have a server in this set. The
    /// operator has configured those addresses, so a server found there is probably the intended
    /// replacement.
    joined_names: BTreeSet<String>,
    /// The time at which the agent will switch to another cluster, because all servers of its
    /// current cluster are gone. The switch is cancelled if one of them comes back first.
    due_at: Option<Duration>,
}

impl Replacement {
    /// Records that this agent has reached the agent `name` at one of its `retry_join` addresses.
    pub fn joined(&mut self, name: &str) {
        if self.joined_names.len() < JOINED_NAMES_MAX {
            self.joined_names.insert(name.to_owned());
        }
    }

    /// Returns the time at which a switch to another cluster is due, if one is pending. The caller
    /// must call [`Replacement::update`] at that time, as well as after each change in the gossip
    /// pool.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.due_at
    }

    /// Processes a change in the gossip pool, or the passing of time. Returns true if the agent has
    /// just switched clusters.
    pub fn update(
        &mut self,
        now: Duration,
        own_cluster: &mut OwnCluster,
        members: &Members,
        datacenter: &str,
    ) -> bool {
        own_cluster.update(members, datacenter);
        let servers = pool_servers(members, datacenter);
        // The agent switches to another cluster only if `retry_join` has reached one of that
        // cluster's servers (`joined_names`). Clear those names while its own cluster has a live
        // server. A server that was reached in that time is no sign that an operator has replaced
        // the cluster, and must not justify a switch later.
        if own_cluster
            .id
            .is_some_and(|id| has_live_server(&servers, id))
        {
            self.joined_names.clear();
        }
        let was_joined = |successor: &ClusterId| {
            servers.iter().any(|server| {
                server.has_uuid_of(*successor) && self.joined_names.contains(&server.name)
            })
        };
        let successor = own_cluster
            .successor(members, datacenter)
            .filter(was_joined);
        let Some(successor) = successor else {
            self.due_at = None;
            return false;
        };
        let due_at = *self.due_at.get_or_insert(now + REPLACED_AFTER);
        let is_due = now >= due_at;
        if is_due {
            *self = Replacement::default();
            own_cluster.replace(successor, members, datacenter);
        }
        is_due
    }
}

/// A server in the pool.
struct PoolServer {
    name: String,
    address: SocketAddr,
    status: PoolStatus,
    tag: ClusterTag,
    disk: DiskHealth,
    /// True if the server runs a version of Tribune that is too old to gossip its cluster id. The
    /// field `tag` is not enough to tell, because it is also `ClusterTag::Unknown` for a newer
    /// server whose cluster is still forming.
    predates_cluster_tag: bool,
}

impl PoolServer {
    fn of(member: &Member, datacenter: &str) -> Option<PoolServer> {
        let address = server_address(member)?;
        if !is_of(member, datacenter) {
            return None;
        }
        let name = member.name.to_string();
        let tag = ClusterTag::of(member);
        let status = status(member);
        let disk = DiskHealth::of(member);
        let predates_cluster_tag =
            tag == ClusterTag::Unknown && member.tags.get(PORT_VERSION).is_none();
        Some(PoolServer {
            name,
            address,
            status,
            tag,
            disk,
            predates_cluster_tag,
        })
    }

    /// True if the server belongs to `cluster`. Only the UUIDs are compared, so this also holds for
    /// a server that missed a disaster recovery of the cluster and has outdated data.
    fn has_uuid_of(&self, cluster: ClusterId) -> bool {
        self.tag
            .cluster()
            .is_some_and(|tagged| tagged.id == cluster.id)
    }
}

fn pool_servers(members: &Members, datacenter: &str) -> Vec<PoolServer> {
    members
        .values()
        .filter_map(|member| PoolServer::of(member, datacenter))
        .collect()
}

/// True if a server has left `cluster` gracefully. The server count stored in `OwnCluster::size` is
/// then out of date, so the servers must be counted in the gossip pool.
fn has_shrunk(servers: &[PoolServer], cluster: ClusterId) -> bool {
    servers
        .iter()
        .any(|server| server.status == PoolStatus::Left && server.has_uuid_of(cluster))
}

/// True if gossip reports a server of `cluster` as alive.
fn has_live_server(servers: &[PoolServer], cluster: ClusterId) -> bool {
    servers
        .iter()
        .any(|server| server.status == PoolStatus::Alive && server.has_uuid_of(cluster))
}

/// Returns the addresses of the best available servers: the live ones with a good disk, or else all
/// live ones, or else the failed ones.
fn best<'a>(servers: impl Iterator<Item = &'a PoolServer>) -> BTreeSet<SocketAddr> {
    let mut by_rank = SortedMap::<u8, BTreeSet<SocketAddr>>::new();
    for server in servers {
        let rank = match (server.status, server.disk) {
            (PoolStatus::Alive, DiskHealth::Good) => 0,
            (PoolStatus::Alive, _) => 1,
            (PoolStatus::Failed, _) => 2,
            (PoolStatus::Left, _) => continue,
        };
        by_rank.entry(rank).or_default().insert(server.address);
    }
    by_rank
        .pop_first()
        .map(|(_, addresses)| addresses)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tribune_gossip::{MemberStatus, NodeDescription, NodeName, Tags};

    use super::*;
    use crate::cluster_identity::CLUSTER;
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
