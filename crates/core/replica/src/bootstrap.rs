//! Decides when a server without data (a Raft log) starts a cluster, and when it abandons one. An
//! empty disk can mean a new datacenter or a replaced machine, so `ClusterDiscovery` starts a
//! cluster only if no server in the gossip pool has data, even one that is down. A server may still
//! start one before it learns of the others, which `NewCluster` undoes.
//!
//! Agents gossip a `ClusterTag`: `Unknown` (no tag), `Empty` (no data), `New` (in a cluster that
//! may be abandoned) or `Of` (in a *permanent* one). A *temporary* cluster lives only in memory.
//!
//! Invariants: a cluster that has user data, or is older than a few minutes, is never abandoned. A
//! new cluster is abandoned only in favour of a permanent one.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use uuid::Uuid;

use crate::cluster_identity;
use crate::cluster_identity::{ClusterId, ClusterTag};
use crate::leader::node_reconciliation::{PoolMember, PoolMembers, PoolStatus};
use crate::message::Hello;

/// How long a server without data waits for its gossip join to succeed, before it may start a new
/// cluster on its own.
const JOIN_TIME_MAX: Duration = Duration::from_secs(5);

/// How long after its start a server without data waits for the `Hello` message of a server whose
/// gossip tag already says that it has no data either.
const EMPTY_HELLO_TIME_MAX: Duration = JOIN_TIME_MAX;

/// A new cluster may be abandoned in favour of an existing one only in its first ten minutes. The
/// value is eleven, because its age is measured from the start date of its CA certificate, which is
/// set back by one minute.
const YOUNG_MAX: Duration = Duration::from_secs(11 * 60);

/// True for a cluster that was started only a few minutes ago. A cluster creates its first CA
/// certificate when it starts, so the certificate's `NotBefore` date shows the cluster's age.
/// `began_s` is that date, in seconds since 1970. The server's `uptime` must be short too, because
/// an old cluster can look young after the wall clock has jumped.
pub(crate) fn is_young(began_s: i64, wall_ms: u64, uptime: Duration) -> bool {
    let Ok(began_s) = u64::try_from(began_s) else {
        return false;
    };
    let age = Duration::from_millis(wall_ms).checked_sub(Duration::from_secs(began_s));
    uptime < YOUNG_MAX && age.is_some_and(|age| age < YOUNG_MAX)
}

/// Why a server without data does not start a cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This server is still trying to join the gossip pool, so it cannot tell yet whether a cluster
    /// exists.
    Joining,
    /// The named server is in the gossip pool, but has not yet sent the `Hello` message that says
    /// whether it has data and a leader.
    Unknown(NodeName),
    /// This server must not start a cluster, because one with a leader already exists. That leader
    /// will normally add this server as a member. The value is the name of a server in the existing
    /// cluster.
    HasLeader(NodeName),
    /// The named server has data, or had data when it was last seen in the gossip pool.
    HasData { name: NodeName, is_alive: bool },
}

impl Obstacle {
    /// Ranks the reasons not to start a new cluster, so that the most important one can be
    /// reported. Lower numbers are more important. `HasLeader` comes first, because it shows that a
    /// working cluster exists, whatever state the other servers are in.
    fn rank(&self) -> u8 {
        match self {
            Obstacle::HasLeader(_) => 0,
            Obstacle::HasData { is_alive: true, .. } => 1,
            Obstacle::Unknown(_) | Obstacle::Joining => 2,
            Obstacle::HasData {
                is_alive: false, ..
            } => 3,
        }
    }
}

/// The cluster that a server wants to join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WantedCluster {
    /// The id of the cluster to join, which this server announces so that no other cluster adds it.
    /// `None` if the server announces no preference.
    pub id: Option<Uuid>,
    /// True while this server is still trying to join the gossip pool, and so does not know which
    /// clusters exist. Until it knows, it does not introduce itself to other servers, because the
    /// leader of the wrong cluster might add it as a member.
    pub is_joining: bool,
}

/// What a server without data knows while it looks for its cluster.
#[derive(Debug)]
pub(crate) struct ClusterDiscovery<'a> {
    /// The name of this server.
    pub own: &'a NodeName,
    /// The agents in the pool.
    pub pool: &'a PoolMembers,
    /// True if this server has addresses to join, but no gossip join has succeeded yet. `pool` may
    /// already list some agents, because their gossip packets can arrive before a join completes.
    pub joins: bool,
    /// The cluster that this server belonged to before its log was lost.
    pub remembered: Option<Uuid>,
    /// The time since this server started.
    pub now: Duration,
}

impl ClusterDiscovery<'_> {
    fn others(&self) -> impl Iterator<Item = &PoolMember> {
        others(self.pool, self.own)
    }

    /// True while this server waits for its first gossip join, which is for `JOIN_TIME_MAX` at
    /// most.
    fn is_joining(&self) -> bool {
        self.joins && self.now < JOIN_TIME_MAX
    }

    /// Returns the most important reason why this server must not start a new cluster, if there is
    /// one.
    ///
    /// `recent_hellos` yields the `Hello` messages in which other servers have recently said
    /// whether they have a leader. `has_met` returns true if a `Hello` has ever arrived from the
    /// named server.
    pub fn obstacle<'a>(
        &self,
        recent_hellos: impl Iterator<Item = &'a Hello> + Clone,
        has_met: impl Fn(&NodeName) -> bool,
    ) -> Option<Obstacle> {
        if self.is_joining() {
            return Some(Obstacle::Joining);
        }
        let hello_of = |other: &PoolMember| {
            let name = other.name.folded();
            recent_hellos
                .clone()
                .find(|hello| hello.server.name.folded() == name)
        };

        // Each server with data is a reason not to start a new cluster, but only one reason is
        // reported. If this server wants to join a particular cluster, report a server of that
        // cluster, since that is the one that it is waiting for.
        let wanted = self.wanted_id();
        let most_important = self
            .others()
            .filter(|other| is_server_with_data(other))
            .map(|server| {
                let is_foreign = wanted.is_some() && cluster_id(server) != wanted;
                let obstacle = obstacle_of(server, hello_of(server), &has_met);
                (is_foreign, obstacle)
            })
            .min_by_key(|(is_foreign, obstacle)| (*is_foreign, obstacle.rank()));
        if let Some((_, obstacle)) = most_important {
            return Some(obstacle);
        }

        let silent_server = self
            .others()
            .find(|other| self.needs_hello_from(other) && hello_of(other).is_none())?;
        Some(Obstacle::Unknown(silent_server.name.clone()))
    }

    /// True if this server must not start a new cluster until the server `other` has described
    /// itself in a `Hello` message. If `other` is alive but its gossip tags name no cluster, it
    /// might still belong to one, and its `Hello` would show that.
    fn needs_hello_from(&self, other: &PoolMember) -> bool {
        let is_live_server = other.is_server && other.status == PoolStatus::Alive;
        if !is_live_server {
            return false;
        }
        match other.cluster {
            // The gossip tags of `other` do not say whether it already belongs to a cluster. If it
            // does, we must not start a second one, so wait for its `Hello` however long that
            // takes.
            ClusterTag::Unknown => true,
            ClusterTag::Empty => self.now < EMPTY_HELLO_TIME_MAX,
            ClusterTag::New(_) | ClusterTag::Of(_) => false,
        }
    }

    /// Returns the cluster that this server should join. The server puts the result in its `Hello`
    /// messages to other servers. If the gossip pool contains several clusters, that keeps the
    /// wrong cluster's leader from adding this server as a member.
    pub fn wanted_cluster(&self) -> WantedCluster {
        WantedCluster {
            id: self.wanted_id(),
            is_joining: self.is_joining(),
        }
    }

    /// Returns the id of the only cluster that may add this server as a member. `None` lets every
    /// cluster do so, either because there is none to prefer, or because there is no risk that the
    /// wrong cluster adds this server.
    fn wanted_id(&self) -> Option<Uuid> {
        self.preferred_id().filter(|id| self.must_announce(*id))
    }

    /// Returns the cluster that this server belonged to before it lost its data. If it remembers
    /// none, picks one of the clusters in the gossip pool.
    fn preferred_id(&self) -> Option<Uuid> {
        if self.remembered.is_some() {
            return self.remembered;
        }
        let agents = present_others(self.pool, self.own).map(|other| {
            let status_if_server = other.is_server.then_some(other.status);
            (other.cluster, status_if_server)
        });
        Some(cluster_identity::choose(agents)?.id)
    }

    /// True if this server must announce that it wants to join the cluster `wanted`, so that the
    /// leaders of other clusters refuse to add it.
    ///
    /// That is needed if the gossip pool shows another cluster. It is also needed if the pool has a
    /// server of `wanted` with data on disk, because some server may just have started another
    /// cluster that the pool does not show yet.
    fn must_announce(&self, wanted: Uuid) -> bool {
        present_others(self.pool, self.own).any(|other| {
            let Some(cluster) = other.cluster.cluster() else {
                return false;
            };
            let is_other_cluster = cluster.id != wanted;
            is_other_cluster || is_server_with_data(other)
        })
    }
}

/// True for a server that has not left the pool, and belongs to a cluster that persists its data,
/// unlike an in-memory dev cluster.
fn is_server_with_data(member: &PoolMember) -> bool {
    let has_data_on_disk = member
        .cluster
        .cluster()
        .is_some_and(|cluster| !cluster.is_temporary);
    member.is_server && has_data_on_disk && member.status != PoolStatus::Left
}

/// Returns the reason why `server`, which already has data, keeps this server from starting a new
/// cluster. `hello` is the `Hello` message that `server` has sent recently, if any.
fn obstacle_of(
    server: &PoolMember,
    hello: Option<&Hello>,
    has_met: &dyn Fn(&NodeName) -> bool,
) -> Obstacle {
    let name = server.name.clone();
    if server.status != PoolStatus::Alive {
        return Obstacle::HasData {
            name,
            is_alive: false,
        };
    }
    let has_leader = match hello {
        Some(hello) => hello.has_leader,
        // A server without a leader repeats its `Hello` regularly. `server` has sent one before,
        // but none recently, so assume that it has found a leader.
        None if has_met(&name) => true,
        None => return Obstacle::Unknown(name),
    };
    if has_leader {
        Obstacle::HasLeader(name)
    } else {
        Obstacle::HasData {
            name,
            is_alive: true,
        }
    }
}

/// A cluster that this server has just started, and that has no user data yet.
#[derive(Debug)]
pub(crate) struct NewCluster<'a> {
    /// The name of this server.
    pub own: &'a NodeName,
    pub id: Uuid,
    /// The agents in the pool.
    pub pool: &'a PoolMembers,
}

impl NewCluster<'_> {
    /// Decides whether this server should abandon its new, empty cluster, which it may have started
    /// before gossip showed the existing one. If so, returns a live server of the cluster to join,
    /// and that cluster's id.
    ///
    /// A cluster can be joined only if it is permanent, for example because it has user data or is
    /// more than a few minutes old. Of those clusters, this picks the one with the most agents.
    /// While none of its servers is alive, this returns `None` rather than a smaller cluster.
    pub fn successor(&self) -> Option<(NodeName, ClusterId)> {
        let servers_by_cluster = self.permanent_clusters();
        // This server may abandon its new cluster for an existing one only while the new cluster is
        // empty. If another server gossips that our cluster is permanent, the cluster may hold user
        // data that we have not seen yet, so stay in it.
        if servers_by_cluster.contains_key(&self.id) {
            return None;
        }

        let (_, servers) = servers_by_cluster
            .into_iter()
            .max_by_key(|(id, _)| (self.agent_count(*id), *id))?;
        let (server, cluster) = servers
            .into_iter()
            .find(|(server, _)| server.status == PoolStatus::Alive)?;
        Some((server.name.clone(), cluster))
    }

    /// Returns the other servers in the gossip pool, grouped by cluster id. Only permanent clusters
    /// are included: those that store their data on disk, and are not so new that their servers may
    /// still dissolve them to join another cluster.
    fn permanent_clusters(&self) -> SortedMap<Uuid, Vec<(&PoolMember, ClusterId)>> {
        let mut servers_by_cluster = SortedMap::<Uuid, Vec<(&PoolMember, ClusterId)>>::new();
        for server in present_others(self.pool, self.own).filter(|other| other.is_server) {
            if let Some(cluster) = server.cluster.cluster()
                && !cluster.is_temporary
            {
                servers_by_cluster
                    .entry(cluster.id)
                    .or_default()
                    .push((server, cluster));
            }
        }
        // Keep only the clusters in which some server announces `ClusterTag::Of`. A cluster that is
        // still `ClusterTag::New` has only just started, and its servers may yet dissolve it to
        // join an existing cluster.
        servers_by_cluster.retain(|_, servers| {
            servers
                .iter()
                .any(|(server, _)| matches!(server.cluster, ClusterTag::Of(_)))
        });
        servers_by_cluster
    }

    /// Counts the other agents that belong to `cluster` and have not left the pool.
    fn agent_count(&self, cluster: Uuid) -> usize {
        present_others(self.pool, self.own)
            .filter(|other| cluster_id(other) == Some(cluster))
            .count()
    }
}

fn cluster_id(member: &PoolMember) -> Option<Uuid> {
    member.cluster.cluster().map(|cluster| cluster.id)
}

/// Returns the other agents that have not left the pool.
fn present_others<'a>(
    pool: &'a PoolMembers,
    own_name: &NodeName,
) -> impl Iterator<Item = &'a PoolMember> {
    others(pool, own_name).filter(|other| other.status != PoolStatus::Left)
}

fn others<'a>(pool: &'a PoolMembers, own_name: &NodeName) -> impl Iterator<Item = &'a PoolMember> {
    let own_name = own_name.folded();
    pool.iter()
        .filter(move |(name, _)| **name != own_name)
        .map(|(_, member)| member)
}

#[cfg(test)]
mod tests {
    use tribune_state::cluster_settings::ServerRow;

    use super::*;
    use crate::disk_health::DiskHealth;

    const START: Duration = Duration::from_millis(200);

    fn of(id: u128) -> ClusterTag {
        let id = Uuid::from_u128(id);
        ClusterTag::Of(ClusterId {
            id,
            recoveries: 0,
            is_temporary: false,
        })
    }

    fn pool(servers: &[(&str, ClusterTag, PoolStatus)]) -> PoolMembers {
        let member = |(name, cluster, status): &(&str, ClusterTag, PoolStatus)| {
            let node_id = String::new();
            let address = [10, 0, 0, 1].into();
            let name = NodeName::from(*name);
            let cluster = *cluster;
            let status = *status;
            let is_server = true;
            let disk = DiskHealth::Good;
            (
                name.folded(),
                PoolMember {
                    name,
                    node_id,
                    address,
                    status,
                    is_server,
                    cluster,
                    disk,
                    certificate_end: None,
                    program: crate::consul_members::Program::Tribune,
                    has_met_servers: false,
                    asks_for_standby: false,
                },
            )
        };
        servers.iter().map(member).collect()
    }

    fn formation<'a>(
        own_name: &'a NodeName,
        pool: &'a PoolMembers,
        now: Duration,
    ) -> ClusterDiscovery<'a> {
        ClusterDiscovery {
            own: own_name,
            pool,
            joins: false,
            remembered: None,
            now,
        }
    }

    #[test]
    fn an_empty_server_starts_a_cluster_only_if_no_other_has_data() {
        use PoolStatus::{Alive, Failed, Left};
        let own_name = NodeName::from("own");
        let server = "Other".into();
        let server = ServerRow {
            name: server,
            ..ServerRow::default()
        };
        let introduced = [Hello {
            server,
            ..Hello::default()
        }];
        let check = |others: &[_], now, hellos: &[Hello], expected: Option<Obstacle>| {
            let pool = pool(others);
            let obstacle = formation(&own_name, &pool, now).obstacle(hellos.iter(), |_| false);
            assert_eq!(obstacle, expected, "{others:?} {now:?}");
        };
        let name = || NodeName::from("other");
        let has_data = |is_alive| {
            Some(Obstacle::HasData {
                name: name(),
                is_alive,
            })
        };
        let unknown = || Some(Obstacle::Unknown(name()));
        check(&[], START, &[], None);
        for now in [START, JOIN_TIME_MAX * 100] {
            check(&[("other", of(1), Alive)], now, &introduced, has_data(true));
            check(&[("other", of(1), Alive)], now, &[], unknown());
            check(
                &[("other", of(1), Failed)],
                now,
                &introduced,
                has_data(false),
            );
            check(&[("other", of(1), Left)], now, &[], None);
            check(
                &[("other", ClusterTag::Empty, Alive)],
                now,
                &introduced,
                None,
            );
            check(
                &[("other", ClusterTag::Unknown, Alive)],
                now,
                &introduced,
                None,
            );
            check(
                &[("other", ClusterTag::Unknown, Alive)],
                now,
                &[],
                unknown(),
            );
            check(&[("other", ClusterTag::Unknown, Failed)], now, &[], None);
        }
        check(
            &[("other", ClusterTag::Empty, Alive)],
            START,
            &[],
            unknown(),
        );
        check(
            &[("other", ClusterTag::Empty, Alive)],
            JOIN_TIME_MAX,
            &[],
            None,
        );
    }

    #[test]
    fn a_cluster_with_a_leader_is_not_called_dead() {
        use PoolStatus::{Alive, Failed};
        let own_name = NodeName::from("own");
        let pool = pool(&[
            ("a", of(1), Failed),
            ("b", of(1), Alive),
            ("c", of(1), Alive),
        ]);
        let hello = |name: &str, has_leader| {
            let server = ServerRow {
                name: name.into(),
                ..ServerRow::default()
            };
            Hello {
                server,
                has_leader,
                ..Hello::default()
            }
        };
        for (introduced, met, expected) in [
            (
                vec![hello("b", false), hello("c", true)],
                "",
                Obstacle::HasLeader("c".into()),
            ),
            (
                vec![hello("b", false)],
                "c",
                Obstacle::HasLeader("c".into()),
            ),
            (
                vec![hello("b", false)],
                "",
                Obstacle::HasData {
                    name: "b".into(),
                    is_alive: true,
                },
            ),
            (vec![], "", Obstacle::Unknown("b".into())),
        ] {
            let formation = formation(&own_name, &pool, JOIN_TIME_MAX);
            let obstacle =
                formation.obstacle(introduced.iter(), |name| *name == NodeName::from(met));
            assert_eq!(obstacle, Some(expected), "{introduced:?} {met}");
        }
    }

    #[test]
    fn a_server_waits_until_it_knows_the_pool() {
        let own_name = NodeName::from("own");
        // The packets of one agent came before any agent of `retry_join` has answered.
        let pool = pool(&[("other", of(2), PoolStatus::Alive)]);
        for (now, is_joining) in [(START, true), (JOIN_TIME_MAX, false)] {
            let formation = ClusterDiscovery {
                joins: true,
                ..formation(&own_name, &pool, now)
            };
            let obstacle = formation.obstacle([].iter(), |_| true);
            assert_eq!(obstacle == Some(Obstacle::Joining), is_joining);
            assert_eq!(formation.wanted_cluster().is_joining, is_joining);
        }
    }

    #[test]
    fn a_new_cluster_ends_only_for_one_that_lasts() {
        use PoolStatus::{Alive, Failed, Left};
        let own_name = NodeName::from("own");
        let new = |number| match of(number) {
            ClusterTag::Of(cluster) => ClusterTag::New(cluster),
            tag => tag,
        };
        for (servers, expected) in [
            (vec![], None),
            (vec![("a", of(2), Alive)], Some("a")),
            (vec![("a", of(2), Failed)], None),
            (vec![("a", of(2), Left)], None),
            (vec![("a", of(2), Failed), ("b", of(2), Alive)], Some("b")),
            (
                vec![
                    ("a", ClusterTag::Empty, Alive),
                    ("b", ClusterTag::Unknown, Alive),
                ],
                None,
            ),
            // Another server of this cluster knows of data.
            (vec![("a", of(5), Alive), ("b", of(2), Alive)], None),
            (vec![("a", new(5), Alive), ("b", of(2), Alive)], Some("b")),
            // Those could end themselves.
            (vec![("a", new(2), Alive)], None),
            (vec![("a", new(9), Alive), ("b", new(9), Alive)], None),
            (
                vec![
                    ("a", new(9), Alive),
                    ("b", new(9), Alive),
                    ("c", of(2), Alive),
                ],
                Some("c"),
            ),
        ] {
            let pool = pool(&servers);
            let cluster = NewCluster {
                own: &own_name,
                id: Uuid::from_u128(5),
                pool: &pool,
            };
            let successor = cluster.successor().map(|(name, _)| name.to_string());
            assert_eq!(successor.as_deref(), expected, "{servers:?}");
        }
    }

    #[test]
    fn a_cluster_is_young_only_if_all_clocks_say_so() {
        let began = 1_000_000;
        let minute = 60;
        for (now, uptime, expected) in [
            (began, 0, true),
            (began + 10 * minute, 10 * minute, true),
            (began + 11 * minute, 0, false),
            // The clock went back.
            (began - 1, 0, false),
            (0, 0, false),
            (began, 11 * minute, false),
        ] {
            let began_s = i64::try_from(began).unwrap();
            let found = is_young(began_s, now * 1000, Duration::from_secs(uptime));
            assert_eq!(found, expected, "{now} {uptime}");
        }
        assert!(!is_young(-1, 0, Duration::ZERO));
    }

    #[test]
    fn an_empty_server_names_its_cluster_if_the_pool_has_one() {
        use PoolStatus::{Alive, Left};
        let own_name = NodeName::from("own");
        for (servers, remembered, expected) in [
            (vec![("a", ClusterTag::Empty, Alive)], Some(1), None),
            (vec![("a", of(1), Left)], None, None),
            (
                vec![("a", of(1), Alive), ("b", ClusterTag::Empty, Alive)],
                None,
                Some(1),
            ),
            (
                vec![
                    ("a", of(1), Alive),
                    ("b", of(1), Alive),
                    ("c", of(2), Alive),
                ],
                None,
                Some(1),
            ),
            (
                vec![("a", of(1), Alive), ("b", of(1), Alive), ("c", of(2), Left)],
                None,
                Some(1),
            ),
            (
                vec![("a", of(1), Alive), ("b", of(1), Alive)],
                Some(2),
                Some(2),
            ),
        ] {
            let pool = pool(&servers);
            let remembered = remembered.map(Uuid::from_u128);
            let formation = ClusterDiscovery {
                remembered,
                ..formation(&own_name, &pool, START)
            };
            assert_eq!(
                formation.wanted_id(),
                expected.map(Uuid::from_u128),
                "{servers:?}"
            );
        }
    }

    #[test]
    fn a_new_cluster_ends_for_the_one_that_client_agents_use() {
        let alive = PoolStatus::Alive;
        let mut pool = pool(&[
            ("s1", of(1), alive),
            ("stray", of(2), alive),
            ("c1", of(1), alive),
        ]);
        pool.get_mut(&NodeName::from("c1")).unwrap().is_server = false;
        let new = NewCluster {
            own: &"s0".into(),
            id: Uuid::from_u128(3),
            pool: &pool,
        };
        assert_eq!(new.successor().unwrap().0.as_str(), "s1");
    }
}
