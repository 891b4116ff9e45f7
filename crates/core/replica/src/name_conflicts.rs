//! Finds separate clusters that use one datacenter name in the gossip pool of all servers.
//!
//! No rule can say which of them is meant: a new one may be a mistake, and an old one may have been
//! replaced. So neither gets requests from other datacenters while both run.
//! Invariant: only a live server that announces its cluster counts. Older versions announce none,
//! and neither does a server that has lost its data and waits to join.

use std::fmt;
use std::net::SocketAddr;

use serde::Serialize;
use tribune_gossip::{MemberStatus, Members};
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;
use tribune_state::ids::is_same_datacenter;
use uuid::Uuid;

use crate::cluster_identity::ClusterTag;

/// Several clusters that use the same datacenter name. Servers send this type to client agents in a
/// binary encoding, so its fields must never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NameConflict {
    pub datacenter: String,
    /// The servers of each cluster, with their addresses in the pool.
    pub clusters: Vec<Vec<(String, SocketAddr)>>,
}

impl NameConflict {
    /// Finds every datacenter name that the live servers of several clusters use.
    pub fn all(members: &Members) -> Vec<NameConflict> {
        // The live servers, by the name of their datacenter and then by the id of their cluster.
        let mut by_datacenter = SortedMap::<&str, SortedMap<Uuid, Vec<_>>>::new();
        for member in members.values() {
            if member.status != MemberStatus::Alive {
                continue;
            }
            let Some(datacenter) = member.tags.get("dc") else {
                continue;
            };
            let Some(cluster) = ClusterTag::of(member).cluster() else {
                continue;
            };
            let clusters = by_datacenter.entry(datacenter).or_default();
            let servers = clusters.entry(cluster.id).or_default();
            servers.push((member.name.to_string(), member.address));
        }

        let mut conflicts = Vec::new();
        for (datacenter, servers_by_cluster) in by_datacenter {
            if servers_by_cluster.len() > 1 {
                let mut clusters: Vec<_> = servers_by_cluster.into_values().collect();
                clusters.order();
                conflicts.push(NameConflict {
                    datacenter: datacenter.to_owned(),
                    clusters,
                });
            }
        }
        conflicts
    }

    pub fn is_about(&self, datacenter: &str) -> bool {
        is_same_datacenter(&self.datacenter, datacenter)
    }
}

impl fmt::Display for NameConflict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} separate clusters are named {:?}",
            self.clusters.len(),
            self.datacenter
        )?;
        for (number, servers) in self.clusters.iter().enumerate() {
            let descriptions: Vec<String> = servers
                .iter()
                .map(|(name, address)| format!("{name} at {}", address.ip()))
                .collect();
            let start = if number == 0 { ": one" } else { "; another" };
            write!(out, "{start} has {}", descriptions.join(", "))?;
        }
        out.write_str(
            ". Other datacenters send them no requests until you stop or rename all but one",
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tribune_gossip::MemberStatus::{Alive, Failed, Left};
    use tribune_gossip::{Member, NodeDescription, Tags};

    use super::*;
    use crate::cluster_identity::CLUSTER;

    const A: &str = "00000000-0000-0000-0000-00000000000a";
    const B: &str = "00000000-0000-0000-0000-00000000000b";

    /// The conflicts in a pool with two servers of the cluster `A` in `west`, and this one.
    fn conflicts(name: &str, status: MemberStatus, cluster: Option<&str>) -> Vec<String> {
        let servers = [
            ("a.west", Alive, Some(A)),
            ("b.west", Alive, Some(A)),
            (name, status, cluster),
        ];
        let members = (1..).zip(servers).map(|(host, (name, status, cluster))| {
            let tags = [("dc", name.split_at(2).1)]
                .into_iter()
                .chain(cluster.map(|id| (CLUSTER, id)));
            let tags = tags
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect();
            let address = ([10, 0, 0, host], 8302).into();
            let tags = Tags::new(&tags).unwrap();
            let node = NodeDescription {
                name: name.into(),
                address,
                tags,
                versions: [0; 6],
            };
            (
                node.name.clone(),
                Member {
                    description: Arc::new(node),
                    status,
                },
            )
        });
        NameConflict::all(&members.collect())
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn two_living_clusters_with_one_name_are_named_with_their_servers() {
        let expected = "2 separate clusters are named \"west\": one has a.west at 10.0.0.1, b.west \
                        at 10.0.0.2; another has c.west at 10.0.0.3. Other datacenters send them \
                        no requests until you stop or rename all but one";
        for tag in [B.to_owned(), format!("{B} new"), format!("{B} dev")] {
            assert_eq!(conflicts("c.west", Alive, Some(&tag)), [expected], "{tag}");
        }
    }

    #[test]
    fn former_servers_and_those_without_a_cluster_are_no_conflict() {
        for (name, status, cluster) in [
            ("c.west", Failed, Some(B)),
            ("c.west", Left, Some(B)),
            ("c.west", Alive, None),
            ("c.west", Alive, Some("none")),
            ("c.west", Alive, Some(&format!("{A} new"))),
            ("c.west", Alive, Some(&format!("{A} 1"))),
            ("c.east", Alive, Some(B)),
        ] {
            assert_eq!(
                conflicts(name, status, cluster),
                [""; 0],
                "{name} {status:?} {cluster:?}"
            );
        }
    }
}
