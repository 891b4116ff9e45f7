//! Servers of other clusters in a pool that Consul's agents share.
//!
//! Those agents use every server that offers itself, whatever its cluster, so two clusters could
//! grant the same lock. The cluster that offers itself already keeps them. If both do, all servers
//! rank the two in the same way.

use std::collections::{BTreeMap, BTreeSet};

use tribune_gossip::{Member, Members};
use uuid::Uuid;

use super::ClusterTag;
use crate::agents::{MET_SERVERS, ROLE, ROLE_SERVER, SERVES_CONSUL, is_of, status};
use crate::consul_members::Program;
use crate::leader::node_reconciliation::PoolStatus;

/// What a server knows of the servers outside its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherServers {
    /// The servers of another Tribune cluster to which this one leaves Consul's agents.
    pub preferred: BTreeSet<String>,
    /// True if the pool lists one of Consul's servers, even one that has failed or left.
    pub lists_consul_server: bool,
    /// True if a server that may belong to this cluster has the tag [`MET_SERVERS`].
    pub were_met: bool,
}

/// The greater one keeps Consul's agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A server that has failed counts, since it will be back.
    is_offered: bool,
    lasts: bool,
    id: Uuid,
}

impl OtherServers {
    pub fn of(members: &Members, datacenter: &str, own_name: &str) -> OtherServers {
        let cluster = |member: &Member| ClusterTag::of(member).cluster().map(|cluster| cluster.id);
        let own_cluster = members.get(own_name).and_then(cluster);
        let (mut found, mut clusters) = (OtherServers::default(), BTreeMap::new());
        for member in members.values().filter(|member| is_of(member, datacenter)) {
            found.lists_consul_server |= Program::of(member).is_consul_server();
            if status(member) == PoolStatus::Left {
                continue;
            }
            if member.tags.get(MET_SERVERS).is_some() {
                found.were_met |= cluster(member).is_none_or(|id| Some(id) == own_cluster);
            }
            if let Some(id) = member.tags.get(SERVES_CONSUL).and_then(|_| cluster(member)) {
                clusters.entry(id).or_insert_with(Vec::new).push(member);
            }
        }
        let ranked = clusters.iter().map(|(id, servers)| (Rank::of(*id, servers), servers));
        if let Some((first, servers)) = ranked.max_by_key(|(rank, _)| *rank)
            && first.is_offered
            && own_cluster.is_some_and(|own| own != first.id && clusters.contains_key(&own))
        {
            found.preferred = servers.iter().map(|server| server.name.to_string()).collect();
        }
        found
    }
}

impl Rank {
    fn of(id: Uuid, servers: &[&Member]) -> Rank {
        let lasts = |server: &&Member| match ClusterTag::of(server) {
            ClusterTag::Of(cluster) => !cluster.is_temporary,
            ClusterTag::New(_) | ClusterTag::Empty | ClusterTag::Unknown => false,
        };
        Rank {
            is_offered: servers.iter().any(|server| server.tags.get(ROLE) == Some(ROLE_SERVER)),
            lasts: servers.iter().any(lasts),
            id,
        }
    }
}

#[cfg(test)]
mod tests {
    use tribune_gossip::MemberStatus::{Alive, Failed, Left};
    use tribune_gossip::{MemberStatus, NodeDescription, NodeName, Tags};

    use super::*;

    /// The server `sN` of the cluster with the id N.
    fn server(id: u8, age: &str, role: &str, status: MemberStatus) -> (NodeName, Member) {
        let cluster = format!("{} {age}", Uuid::from_u128(id.into()));
        let tags = [("dc", "dc1"), (SERVES_CONSUL, "1"), (ROLE, role), ("cluster", &cluster)];
        let tags = tags.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let name = NodeName::from(format!("s{id}").as_str());
        let description = NodeDescription {
            name: name.clone(),
            address: ([10, 0, 0, id], 8301).into(),
            tags: Tags::new(&tags.into()).unwrap(),
            versions: [1, 5, 2, 2, 5, 4],
        };
        (name, Member { description: description.into(), status })
    }

    #[test]
    fn at_most_one_of_two_clusters_leaves_the_agents_to_the_other() {
        let offered = || server(1, "", "consul", Alive);
        for (first, second, expected) in [
            (offered(), server(2, "", "node", Alive), [false, true]),
            (offered(), server(2, "new", "consul", Alive), [false, true]),
            (offered(), server(2, "", "consul", Alive), [true, false]),
            (server(1, "", "consul", Failed), server(2, "", "node", Alive), [false, true]),
            (server(1, "", "consul", Left), server(2, "", "node", Alive), [false, false]),
            (server(1, "", "node", Alive), server(2, "", "node", Alive), [false, false]),
        ] {
            let members = Members::from([first, second]);
            let yields = |name| !OtherServers::of(&members, "dc1", name).preferred.is_empty();
            assert_eq!(["s1", "s2"].map(yields), expected, "{members:?}");
        }
    }
}
