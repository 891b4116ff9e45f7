//! Determines which cluster an agent belongs to, and how it announces that in the gossip pool.
//!
//! A pool may contain servers of several clusters, for example if one was started by mistake. An
//! agent without a cluster adopts the one that most other agents belong to, and then keeps it.
//!
//! The `cluster` gossip tag is either `none`, or `<uuid> [<recoveries>] [dev] [new]`.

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

/// A server that has not yet found its datacenter's cluster can start a second one by mistake, but
/// this many servers are unlikely to do so together. So when an agent chooses among clusters, it
/// ranks a new cluster with at least this many servers like an established one.
const SERVERS_USUAL: usize = 3;

/// What an agent announces about its cluster in the [`CLUSTER`] tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterTag {
    /// The agent has no `cluster` gossip tag. Either it runs an older version of Tribune, or its
    /// cluster has only just started.
    #[default]
    Unknown,
    /// The agent is a server that has no data, and has not joined or started a cluster yet.
    Empty,
    /// The agent belongs to a cluster that is only a few minutes old and has no user data. If its
    /// servers find an established cluster in the pool, they may still delete their own Raft state
    /// and join that cluster instead.
    New(ClusterId),
    /// The agent belongs to an established cluster, which its servers will not discard to join
    /// another. For example, the cluster has user data or is more than a few minutes old.
    Of(ClusterId),
}

/// Identifies a cluster. When an operator recovers a cluster from the data of a single server,
/// `recoveries` goes up. Servers that missed the recovery keep the old value, so their whole
/// `ClusterId` differs. Compare only `id` to tell whether two clusters are unrelated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId {
    /// The random id that the cluster got when it was started.
    pub id: Uuid,
    /// How many times an operator has rebuilt the cluster from the data of a single server.
    pub recoveries: u32,
    /// True if the servers keep everything in memory, so that the cluster is gone once they stop.
    pub is_temporary: bool,
}

/// The value of the `cluster` gossip tag on a server that has not joined or started a cluster yet.
const EMPTY: &str = "none";
/// The word in the gossip tag that marks a cluster which is only a few minutes old and has no user
/// data.
const NEW: &str = "new";
/// The word in the gossip tag that marks a cluster which exists only in memory.
const TEMPORARY: &str = "dev";

impl fmt::Display for ClusterId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.id)?;
        if self.recoveries > 0 {
            write!(out, " {}", self.recoveries)?;
        }
        if self.is_temporary {
            write!(out, " {TEMPORARY}")?;
        }
        Ok(())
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
        let mut cluster = ClusterId {
            id: id.ok_or(InvalidClusterId)?,
            recoveries: 0,
            is_temporary: false,
        };
        // Unknown words are ignored, because later versions may add some.
        for word in words {
            if word == TEMPORARY {
                cluster.is_temporary = true;
            } else if let Ok(recoveries) = word.parse() {
                cluster.recoveries = recoveries;
            }
        }
        Ok(cluster)
    }
}

impl ClusterTag {
    /// Parses the `cluster` gossip tag of `member`.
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

    /// Formats `self` as the value of the `cluster` gossip tag. Returns `None` if the agent should
    /// not set that tag.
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

/// Checks whether the two named agents belong to different clusters, and if so returns both
/// clusters. Returns `None` if the split is expected to heal without an operator, because one of
/// the agents will switch clusters by itself.
pub fn apart(members: &Members, names: [&str; 2]) -> Option<[ClusterId; 2]> {
    let [own_name, other_name] = names;
    let own_cluster = ClusterTag::of(members.get(own_name)?).cluster()?;
    let other_cluster = ClusterTag::of(members.get(other_name)?).cluster()?;
    // When an operator rebuilds a cluster from one surviving server, the cluster keeps its UUID and
    // its count of `recoveries` rises. So compare only the UUIDs: agents that differ only in that
    // count still belong to the same cluster.
    if own_cluster.id == other_cluster.id
        || will_join(members, own_cluster, other_cluster)
        || will_join(members, other_cluster, own_cluster)
    {
        return None;
    }
    Some([own_cluster, other_cluster])
}

/// True if the agents of `cluster` are expected to move to the cluster `other` without an
/// operator's help.
fn will_join(members: &Members, cluster: ClusterId, other: ClusterId) -> bool {
    match live_server_tags(members, cluster).as_slice() {
        // `cluster` has no live server. Its client agents can notice that by themselves, and switch
        // to a cluster that they reach through `retry_join`.
        [] => true,
        // `cluster` has just been started, and has one live server. Unless it runs in dev mode
        // (`is_temporary`), that server will discard its empty cluster and join `other`, provided
        // that `other` is established and stores its data on disk.
        [ClusterTag::New(only)] if !only.is_temporary => is_established_on_disk(members, other),
        _ => false,
    }
}

/// True if a live server reports that `cluster` is stored on disk, and will not be discarded to
/// join another one.
fn is_established_on_disk(members: &Members, cluster: ClusterId) -> bool {
    live_server_tags(members, cluster)
        .iter()
        .any(|tag| matches!(tag, ClusterTag::Of(established) if !established.is_temporary))
}

/// Returns the parsed `cluster` gossip tag of each live server that belongs to `cluster`.
fn live_server_tags(members: &Members, cluster: ClusterId) -> Vec<ClusterTag> {
    members
        .values()
        .filter(|member| server_address(member).is_some() && status(member) == PoolStatus::Alive)
        .map(ClusterTag::of)
        .filter(|tag| tag.cluster().is_some_and(|tagged| tagged.id == cluster.id))
        .collect()
}

/// Chooses the highest-ranking cluster in the gossip pool, for an agent that has none yet.
///
/// For each agent, `pool` yields the cluster that the agent announces by gossip, together with its
/// status if the agent is a server.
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
        .max_by_key(|(cluster, tally)| rank(*cluster, tally))?;
    Some(cluster)
}

/// Returns the key by which clusters are ranked, most important part first. The highest key wins.
///
/// A cluster that may soon disappear ranks low, however many agents it has. The cluster id breaks
/// any remaining tie, so that all agents choose the same cluster.
fn rank(cluster: ClusterId, tally: &ClusterTally) -> (bool, bool, usize, u32, bool, Uuid) {
    let is_on_disk = !cluster.is_temporary;
    let will_last = tally.is_established || tally.servers >= SERVERS_USUAL;
    (
        is_on_disk,
        will_last,
        tally.agents,
        cluster.recoveries,
        tally.has_live_server,
        cluster.id,
    )
}

/// What the gossip pool shows of one cluster.
#[derive(Default)]
struct ClusterTally {
    servers: usize,
    /// True if one of the cluster's servers reports that the cluster is there to stay. A cluster
    /// that has just been started and is still empty may be discarded, if its servers find an
    /// existing one.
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
