//! Decides when a server without data starts a cluster, and when a new cluster ends for another. An
//! empty disk can mean a new datacenter or a replaced machine, and a wrong guess creates a second
//! cluster. So the server checks the gossip pool first.
//!
//! An empty server joins the cluster that exists, and starts one only if no other server in the
//! pool has data. A server with data may be alone or down: its operator decides what happens with
//! the data. A server may also start a cluster before it knows the others.
//! Invariants: a cluster with data of users never ends, nor does one that is older than a few
//! minutes. A new one ends only for one that never does.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use uuid::Uuid;

use crate::clusters;
use crate::clusters::{ClusterId, ClusterTag};
use crate::leader::node_reconciliation::{PoolMember, PoolMembers, PoolStatus};
use crate::message::Hello;

/// If no agent answers for this time, a server that may start a cluster alone does so.
const JOIN_TIME_MAX: Duration = Duration::from_secs(5);

/// Only a cluster that is younger ends for another one. Its certificate is valid from a minute
/// before the cluster began.
const YOUNG_MAX: Duration = Duration::from_secs(11 * 60);

/// True for a cluster that has just begun. `began_s` is the time of its certificate in seconds
/// since 1970, and `uptime` that since this server started. If the clock has jumped, the cluster
/// may be old.
pub(crate) fn is_young(began_s: i64, wall_ms: u64, uptime: Duration) -> bool {
    let began = u64::try_from(began_s).ok().map(Duration::from_secs);
    let age = began.and_then(|began| Duration::from_millis(wall_ms).checked_sub(began));
    uptime < YOUNG_MAX && age.is_some_and(|age| age < YOUNG_MAX)
}

/// Why a server without data does not start a cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No other agent has answered yet.
    Joining,
    /// This server is in the pool, and has not introduced itself yet.
    Unknown(NodeName),
    /// This server has data and a leader, which adds the one without data.
    HasLeader(NodeName),
    /// This server has data, or had some when it was last in the pool.
    HasData { name: NodeName, is_alive: bool },
}

/// The cluster that a server wants to join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WantedCluster {
    /// Its id; none if the pool has no server of it, and no other cluster.
    pub id: Option<Uuid>,
    /// True until the server knows the pool. Before, it does not introduce itself.
    pub is_joining: bool,
}

/// A server that looks for its cluster.
#[derive(Debug)]
pub(crate) struct Formation<'a> {
    pub own: &'a NodeName,
    /// The agents in the pool.
    pub pool: &'a PoolMembers,
    /// True if others have to be joined, and none has answered yet. Some of them may already be in
    /// the pool, because their packets came.
    pub joins: bool,
    /// The cluster that it belonged to before its log was lost.
    pub remembered: Option<Uuid>,
    /// The time since its start.
    pub now: Duration,
}

impl Formation<'_> {
    fn others(&self) -> impl Iterator<Item = &PoolMember> {
        others(self.pool, self.own)
    }

    fn is_joining(&self) -> bool {
        self.joins && self.now < JOIN_TIME_MAX
    }

    /// The first reason against a new cluster. `introduced` has the servers that introduced
    /// themselves a short time ago: those without a leader repeat it. `has_met` is true for all
    /// that ever did.
    pub fn obstacle<'a>(
        &self,
        introduced: impl Iterator<Item = &'a Hello> + Clone,
        has_met: impl Fn(&NodeName) -> bool,
    ) -> Option<Obstacle> {
        if self.is_joining() {
            return Some(Obstacle::Joining);
        }
        let hello = |other: &PoolMember| {
            let name = other.name.folded();
            introduced
                .clone()
                .find(|hello| hello.server.name.folded() == name)
        };
        let servers = || self.others().filter(|other| other.is_server);
        let with_data = servers().filter(|other| {
            let is_lasting = other
                .cluster
                .cluster()
                .is_some_and(|cluster| !cluster.is_temporary);
            is_lasting && other.status != PoolStatus::Left
        });
        let obstacle = |other: &PoolMember| {
            let name = other.name.clone();
            match (other.status == PoolStatus::Alive, hello(other)) {
                (false, _) => Obstacle::HasData {
                    name,
                    is_alive: false,
                },
                (true, Some(hello)) if !hello.has_leader => Obstacle::HasData {
                    name,
                    is_alive: true,
                },
                (true, None) if !has_met(&name) => Obstacle::Unknown(name),
                (true, _) => Obstacle::HasLeader(name),
            }
        };
        // One that has a leader shows that the cluster works, whatever the others do.
        let rank = |obstacle: &Obstacle| match obstacle {
            Obstacle::HasLeader(_) => 0,
            Obstacle::HasData { is_alive: true, .. } => 1,
            Obstacle::Unknown(_) | Obstacle::Joining => 2,
            Obstacle::HasData {
                is_alive: false, ..
            } => 3,
        };
        let wanted = self.wanted_id();
        let is_other = |other: &PoolMember| {
            wanted.is_some() && other.cluster.cluster().map(|cluster| cluster.id) != wanted
        };
        let obstacles = with_data.map(|other| (is_other(other), obstacle(other)));
        let first = obstacles.min_by_key(|(is_other, obstacle)| (*is_other, rank(obstacle)));
        if let Some((_, obstacle)) = first {
            return Some(obstacle);
        }
        let unknown = servers().find(|other| {
            // Without a tag, only its introduction says whether it has data.
            let must_introduce = other.cluster == ClusterTag::Unknown || self.now < JOIN_TIME_MAX;
            other.status == PoolStatus::Alive
                && other.cluster.cluster().is_none()
                && must_introduce
                && hello(other).is_none()
        });
        unknown.map(|other| Obstacle::Unknown(other.name.clone()))
    }

    /// The cluster that this server wants to join. It says so in its introduction, so that others
    /// do not accept it.
    pub fn wanted_cluster(&self) -> WantedCluster {
        WantedCluster {
            id: self.wanted_id(),
            is_joining: self.is_joining(),
        }
    }

    fn wanted_id(&self) -> Option<Uuid> {
        let agents = || {
            let agents = self
                .others()
                .filter(|other| other.status != PoolStatus::Left);
            agents.map(|other| (other.cluster, other.is_server.then_some(other.status)))
        };
        let chosen = || clusters::choose(agents()).map(|cluster: ClusterId| cluster.id);
        let wanted = self.remembered.or_else(chosen)?;
        // A server may have started another cluster that the pool does not show yet.
        let matters = |(tag, status): (ClusterTag, Option<PoolStatus>)| {
            let is_server = status.is_some();
            tag.cluster()
                .is_some_and(|of| of.id != wanted || (is_server && !of.is_temporary))
        };
        agents().any(matters).then_some(wanted)
    }
}

/// The cluster of a server that has just begun it, without data of users.
#[derive(Debug)]
pub(crate) struct NewCluster<'a> {
    /// The name of this server.
    pub own: &'a NodeName,
    pub id: Uuid,
    /// The agents in the pool.
    pub pool: &'a PoolMembers,
}

impl NewCluster<'_> {
    /// The cluster for which this one ends, with a server of it that answers: of those that never
    /// end themselves, the one with most agents. Of two new ones, both stay.
    pub fn successor(&self) -> Option<(NodeName, ClusterId)> {
        let mut clusters = SortedMap::<Uuid, Vec<(&PoolMember, ClusterId)>>::new();
        for server in others(self.pool, self.own).filter(|other| other.is_server) {
            let cluster = server.cluster.cluster().filter(|known| !known.is_temporary);
            if let Some(cluster) = cluster.filter(|_| server.status != PoolStatus::Left) {
                clusters
                    .entry(cluster.id)
                    .or_default()
                    .push((server, cluster));
            }
        }
        clusters.retain(|_, servers| {
            servers
                .iter()
                .any(|(server, _)| matches!(server.cluster, ClusterTag::Of(_)))
        });
        // Another server of this cluster may know of data.
        if clusters.contains_key(&self.id) {
            return None;
        }
        let agents = |id: Uuid| {
            let present =
                others(self.pool, self.own).filter(|other| other.status != PoolStatus::Left);
            present
                .filter(|other| other.cluster.cluster().is_some_and(|of| of.id == id))
                .count()
        };
        let (_, best) = clusters
            .into_iter()
            .max_by_key(|(id, _)| (agents(*id), *id))?;
        let mut alive = best
            .into_iter()
            .filter(|(member, _)| member.status == PoolStatus::Alive);
        alive
            .next()
            .map(|(server, cluster)| (server.name.clone(), cluster))
    }
}

fn others<'a>(pool: &'a PoolMembers, own_name: &NodeName) -> impl Iterator<Item = &'a PoolMember> {
    let own_name = own_name.folded();
    pool.iter()
        .filter(move |(name, _)| **name != own_name)
        .map(|(_, member)| member)
}

#[cfg(test)]
mod tests {
    use tribune_state::system::ServerRow;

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
    ) -> Formation<'a> {
        Formation {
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
            let formation = Formation {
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
            let formation = Formation {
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
