//! Determines which cluster an agent belongs to, and how it announces that in the gossip pool.
//!
//! A pool may contain servers of several clusters, for example if one was started by mistake. An
//! agent without a cluster adopts the one that most other agents belong to, and then keeps it.

mod claim;
mod client_agent;
mod other_servers;

use std::fmt;
use std::str::FromStr;

use tribune_gossip::{Member, Members};
use tribune_sorted::SortedMap;
use uuid::Uuid;

pub use self::claim::{Claim, ClaimTag, ServingState};
pub use self::client_agent::{OwnCluster, Replacement};
pub use self::other_servers::OtherServers;
use crate::agents::{server_address, status};
use crate::leader::node_reconciliation::PoolStatus;

/// The gossip tag in which an agent announces its cluster.
pub const CLUSTER: &str = "cluster";

/// A cluster with at least this many servers is assumed not to have been started by mistake.
const SERVERS_USUAL: usize = 3;

/// What an agent announces about its cluster in the [`CLUSTER`] tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterTag {
    /// The agent has no tag: it runs an older version, or its cluster has only just started.
    #[default]
    Unknown,
    /// The agent belongs to no cluster, and has no data.
    Empty,
    /// The agent belongs to a new cluster, which may still be abandoned in favour of an established
    /// one.
    New(ClusterId),
    /// The agent belongs to an established cluster, which is never abandoned automatically.
    Of(ClusterId),
}

/// Identifies a cluster. A recovery from one server's data changes the identity, so the servers
/// that still have the older data count as another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId {
    /// The random id that the cluster got when it was started.
    pub id: Uuid,
    /// How many times the cluster has been recovered.
    pub recoveries: u32,
    /// True if the servers keep everything in memory, so that the cluster is gone once they stop.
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

/// The error for a string that is not a valid cluster id.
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
        // Unknown words are ignored, because later versions may add some.
        for word in words {
            if word == TEMPORARY {
                found.is_temporary = true;
            } else if let Ok(recoveries) = word.parse() {
                found.recoveries = recoveries;
            }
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
                match text.parse() {
                    Ok(cluster) if is_new => ClusterTag::New(cluster),
                    Ok(cluster) => ClusterTag::Of(cluster),
                    Err(InvalidClusterId) => ClusterTag::Unknown,
                }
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

    /// Returns the agent's cluster, if it announces one.
    pub fn cluster(self) -> Option<ClusterId> {
        match self {
            ClusterTag::New(cluster) | ClusterTag::Of(cluster) => Some(cluster),
            ClusterTag::Unknown | ClusterTag::Empty => None,
        }
    }
}

/// Returns the clusters of the two named agents if they differ, and neither agent will move to the
/// other's cluster by itself.
pub fn apart(members: &Members, names: [&str; 2]) -> Option<[ClusterId; 2]> {
    let [own_name, other_name] = names;
    let own_cluster = ClusterTag::of(members.get(own_name)?).cluster()?;
    let other_cluster = ClusterTag::of(members.get(other_name)?).cluster()?;
    if own_cluster.id == other_cluster.id
        || will_join(members, own_cluster, other_cluster)
        || will_join(members, other_cluster, own_cluster)
    {
        return None;
    }
    Some([own_cluster, other_cluster])
}

/// True if the agents of `cluster` will move to `other` by themselves.
fn will_join(members: &Members, cluster: ClusterId, other: ClusterId) -> bool {
    match live_server_tags(members, cluster).as_slice() {
        // Client agents change their cluster if none of its servers is alive.
        [] => true,
        // The only server of a new cluster joins an established one, unless it keeps everything in
        // memory.
        [ClusterTag::New(only)] if !only.is_temporary => live_server_tags(members, other)
            .iter()
            .any(|tag| matches!(tag, ClusterTag::Of(established) if !established.is_temporary)),
        _ => false,
    }
}

/// Returns the cluster tag of each live server that belongs to `cluster`.
fn live_server_tags(members: &Members, cluster: ClusterId) -> Vec<ClusterTag> {
    members
        .values()
        .filter(|member| server_address(member).is_some() && status(member) == PoolStatus::Alive)
        .map(ClusterTag::of)
        .filter(|tag| tag.cluster().is_some_and(|tagged| tagged.id == cluster.id))
        .collect()
}

/// Chooses the cluster for an agent that has none yet: normally the one that most agents belong to.
/// `pool` yields the tag of each agent, together with its status if the agent is a server.
pub(crate) fn choose(
    pool: impl Iterator<Item = (ClusterTag, Option<PoolStatus>)>,
) -> Option<ClusterId> {
    let mut tallies = SortedMap::<ClusterId, ClusterTally>::new();
    for (tag, server_status) in pool {
        let Some(cluster) = tag.cluster() else {
            continue;
        };
        let tally = tallies.entry(cluster).or_default();
        tally.agents += 1;
        if let Some(status) = server_status {
            tally.servers += 1;
            tally.has_live_server |= status == PoolStatus::Alive;
            tally.is_established |= matches!(tag, ClusterTag::Of(_));
        }
    }

    let (cluster, _) = tallies
        .into_iter()
        .filter(|(_, tally)| tally.servers > 0)
        .max_by_key(|(cluster, tally)| {
            // A new cluster may soon be abandoned, so it loses even if it has more agents. The id
            // breaks the last tie, so that all agents choose the same cluster.
            let will_last = tally.is_established || tally.servers >= SERVERS_USUAL;
            (
                !cluster.is_temporary,
                will_last,
                tally.agents,
                cluster.recoveries,
                tally.has_live_server,
                cluster.id,
            )
        })?;
    Some(cluster)
}

/// What the gossip pool shows of one cluster.
#[derive(Default)]
struct ClusterTally {
    servers: usize,
    /// True if a server reports that the cluster has user data, or is no longer new.
    is_established: bool,
    has_live_server: bool,
    /// The number of agents, including the servers.
    agents: usize,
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
