//! To which cluster an agent belongs, and what it says of that in the gossip pool.
//!
//! A pool may have servers of several clusters, for example one that was started by mistake. An
//! agent without a cluster takes that of most others, and keeps it from then on.

mod claim;
mod client_agent;
mod other_servers;

use std::fmt;
use std::str::FromStr;

use tribune_gossip::{Member, Members};
use tribune_sorted::SortedMap;
use uuid::Uuid;

pub use self::claim::{Claim, ClaimTag, Conduct};
pub use self::client_agent::{OwnCluster, Replacement};
pub use self::other_servers::OtherServers;
use crate::agents::{server_address, status};
use crate::leader::node_reconciliation::PoolStatus;

/// The tag with the cluster of an agent.
pub const CLUSTER: &str = "cluster";

/// A cluster with so many servers was not begun by mistake.
const SERVERS_USUAL: usize = 3;

/// What an agent says of its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterTag {
    /// Nothing: its program is older, or its cluster has just begun.
    #[default]
    Unknown,
    /// It belongs to none, and has no data.
    Empty,
    /// It belongs to this one, which has just begun, and may end for one that lasts.
    New(ClusterId),
    /// It belongs to this one, which never ends by itself.
    Of(ClusterId),
}

/// Identifies a cluster. After a recovery from the data of one server, the others have older data,
/// and belong to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId {
    /// Its random id.
    pub id: Uuid,
    /// The number of its recoveries.
    pub recoveries: u32,
    /// True if its servers keep everything in memory. It does not exist after their end.
    pub is_temporary: bool,
}

const EMPTY: &str = "none";
const NEW: &str = "new";
const TEMPORARY: &str = "dev";

impl fmt::Display for ClusterId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.id)?;
        if self.recoveries > 0 {
            write!(out, " {}", self.recoveries)?;
        }
        if self.is_temporary {
            write!(out, " {TEMPORARY}")
        } else {
            Ok(())
        }
    }
}

/// The text is not the id of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not the id of a cluster")]
pub struct InvalidClusterId;

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<ClusterId, InvalidClusterId> {
        let mut words = text.split_whitespace();
        let id = words
            .next()
            .and_then(|id| Uuid::try_parse(id).ok())
            .filter(|id| !id.is_nil());
        let mut found = ClusterId {
            id: id.ok_or(InvalidClusterId)?,
            recoveries: 0,
            is_temporary: false,
        };
        // Later versions may say more.
        for word in words {
            found.is_temporary |= word == TEMPORARY;
            found.recoveries = word.parse().unwrap_or(found.recoveries);
        }
        Ok(found)
    }
}

impl ClusterTag {
    /// Reads the tag of a member.
    pub fn of(member: &Member) -> ClusterTag {
        match member.tags.get(CLUSTER) {
            Some(EMPTY) => ClusterTag::Empty,
            Some(text) => {
                let is_new = text.split_whitespace().any(|word| word == NEW);
                let known = if is_new {
                    ClusterTag::New
                } else {
                    ClusterTag::Of
                };
                text.parse().map_or(ClusterTag::Unknown, known)
            }
            None => ClusterTag::Unknown,
        }
    }

    /// The value of the tag; none if the agent has no such tag.
    pub fn value(self) -> Option<String> {
        match self {
            ClusterTag::Unknown => None,
            ClusterTag::Empty => Some(EMPTY.to_owned()),
            ClusterTag::New(cluster) => Some(format!("{cluster} {NEW}")),
            ClusterTag::Of(cluster) => Some(cluster.to_string()),
        }
    }

    /// The cluster, if the agent has one and says it.
    pub fn cluster(self) -> Option<ClusterId> {
        match self {
            ClusterTag::New(cluster) | ClusterTag::Of(cluster) => Some(cluster),
            ClusterTag::Unknown | ClusterTag::Empty => None,
        }
    }
}

/// The clusters of two agents in the pool, if they stay apart. A server that is alone in a new
/// cluster joins the other one if that lasts, and a client agent does so if no server of its own
/// one answers.
pub fn apart(members: &Members, names: [&str; 2]) -> Option<[ClusterId; 2]> {
    let tag = |name: &str| members.get(name).map(ClusterTag::of).unwrap_or_default();
    let [own_cluster, other] = names.map(|name| tag(name).cluster());
    let clusters = [own_cluster?, other?];
    let servers = |cluster: ClusterId| -> Vec<ClusterTag> {
        let servers = members
            .values()
            .filter(|member| server_address(member).is_some());
        let servers = servers.filter(|member| status(member) == PoolStatus::Alive);
        let tags = servers.map(ClusterTag::of);
        tags.filter(|tag| tag.cluster().is_some_and(|tagged| tagged.id == cluster.id))
            .collect()
    };
    let lasts =
        |tag: &ClusterTag| matches!(tag, ClusterTag::Of(own_cluster) if !own_cluster.is_temporary);
    // A server that keeps everything in memory never joins others.
    let ends = |cluster, other| match servers(cluster).as_slice() {
        [] => true,
        [ClusterTag::New(only)] => !only.is_temporary && servers(other).iter().any(lasts),
        _ => false,
    };
    let [own_cluster, other] = clusters;
    (own_cluster.id != other.id && !ends(own_cluster, other) && !ends(other, own_cluster))
        .then_some(clusters)
}

/// The cluster of an agent that has none yet: the one to which most agents in the pool belong. Each
/// has its tag and, if it is a server, its status.
pub(crate) fn choose(
    pool: impl Iterator<Item = (ClusterTag, Option<PoolStatus>)>,
) -> Option<ClusterId> {
    let mut agents = SortedMap::<ClusterId, Agents>::new();
    for (tag, server) in pool {
        if let Some(cluster) = tag.cluster() {
            let known = agents.entry(cluster).or_default();
            known.servers += usize::from(server.is_some());
            known.is_answering |= server == Some(PoolStatus::Alive);
            known.lasts |= server.is_some() && matches!(tag, ClusterTag::Of(_));
            known.count += 1;
        }
    }
    // A new one may end soon. Of two with equally many agents, one that answers. If both do, all
    // choose the same.
    let rank = |(cluster, known): &(ClusterId, Agents)| {
        let ClusterId {
            id,
            recoveries,
            is_temporary,
        } = *cluster;
        let lasts = known.lasts || known.servers >= SERVERS_USUAL;
        (
            !is_temporary,
            lasts,
            known.count,
            recoveries,
            known.is_answering,
            id,
        )
    };
    let clusters = agents.into_iter().filter(|(_, known)| known.servers > 0);
    clusters.max_by_key(rank).map(|(cluster, _)| cluster)
}

/// The agents of a cluster.
#[derive(Default)]
struct Agents {
    servers: usize,
    /// True if it has data of users, or is no longer new.
    lasts: bool,
    /// True if a server answers.
    is_answering: bool,
    count: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "00000000-0000-0000-0000-00000000000a";

    #[test]
    fn tags_keep_their_meaning() {
        for text in [
            A.to_owned(),
            format!("{A} 3"),
            format!("{A} dev"),
            format!("{A} 3 dev"),
        ] {
            assert_eq!(text.parse::<ClusterId>().unwrap().to_string(), text);
        }
        let later = format!("{A} 2 of-a-later-version")
            .parse::<ClusterId>()
            .unwrap();
        assert_eq!(later.to_string(), format!("{A} 2"));
        // An earlier version reads the tag of a new cluster as that of any other.
        let new = ClusterTag::New(A.parse().unwrap()).value().unwrap();
        assert_eq!(new.parse::<ClusterId>().unwrap().to_string(), A);
        for invalid in ["", "none", "00000000-0000-0000-0000-000000000000"] {
            assert_eq!(invalid.parse::<ClusterId>(), Err(InvalidClusterId));
        }
    }

    #[test]
    fn of_two_clusters_that_are_as_large_the_one_that_answers_is_chosen() {
        use PoolStatus::{Alive, Failed};
        let tag = |id| {
            let id = Uuid::from_u128(id);
            ClusterTag::Of(ClusterId {
                id,
                recoveries: 0,
                is_temporary: false,
            })
        };
        for (first, second, expected) in [
            (Alive, Alive, 2),
            (Alive, Failed, 1),
            (Failed, Alive, 2),
            (Failed, Failed, 2),
        ] {
            let chosen = choose([(tag(1), Some(first)), (tag(2), Some(second))].into_iter());
            assert_eq!(chosen, tag(expected).cluster(), "{first:?} {second:?}");
        }
    }

    #[test]
    fn a_small_new_cluster_is_chosen_only_without_one_that_lasts() {
        let id = |id| ClusterId {
            id: Uuid::from_u128(id),
            recoveries: 0,
            is_temporary: false,
        };
        let server = |tag| (tag, Some(PoolStatus::Alive));
        let new = [
            server(ClusterTag::New(id(2))),
            server(ClusterTag::New(id(2))),
        ];
        assert_eq!(choose(new.into_iter()), Some(id(2)));
        let both = new.into_iter().chain([server(ClusterTag::Of(id(1)))]);
        assert_eq!(choose(both.clone()), Some(id(1)));
        assert_eq!(
            choose(both.chain([new[0]])),
            Some(id(2)),
            "three servers are no mistake"
        );
    }
}
