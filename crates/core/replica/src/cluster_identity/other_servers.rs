//! Decides which Tribune cluster serves Consul's agents, if several clusters share a gossip pool.
//!
//! Those agents use every server that advertises itself, whatever its cluster, so two clusters
//! could grant the same lock. Each server therefore announces its cluster's [`Claim`] to the agents
//! in a gossip tag. Only the cluster with the strongest claim may advertise itself.
//!
//! From weakest to strongest, the claims are `None`, `Reserved` (waiting to take over from Consul),
//! `Ready` (able to serve the agents) and `Held` (they may be using the cluster). Invariant:
//! servers that see the same members choose the same cluster.

use std::collections::BTreeSet;

use tribune_gossip::{Member, Members};
use tribune_sorted::SortedMap;
use tribune_state::cluster_settings::Mode;
use uuid::Uuid;

use super::{Claim, ClaimTag, ClusterTag};
use crate::agents::{MET_SERVERS, cluster_id_of, is_of, status};
use crate::consul_members::Program;
use crate::leader::node_reconciliation::PoolStatus;

/// What a server knows of the servers outside its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherServers {
    /// The id of another Tribune cluster to which this server leaves Consul's agents. That cluster
    /// either has the highest priority for serving them, or served them before this server
    /// restarted and may come back. While this is set, this server does not advertise itself to
    /// those agents.
    pub winner: Option<Uuid>,
    /// The names of the servers of the cluster to which this server leaves Consul's agents
    /// (`winner`), for display to the operator. If gossip lists none of those servers, this holds
    /// the cluster's id instead. Empty if there is no such cluster.
    pub preferred: BTreeSet<String>,
    /// The id of another Tribune cluster that Consul's client agents were using before this server
    /// restarted, if gossip has had no news of that cluster since.
    ///
    /// While the field is set, this server does not advertise itself to Consul's agents. The other
    /// cluster may only be down briefly, and the agents would end up using two clusters at once
    /// when it returns. Once gossip lists one of its servers, this becomes `None`.
    pub awaited: Option<Uuid>,
    /// This cluster's priority for serving Consul's agents, taken as the highest that any of its
    /// servers announces. A cluster that the agents already use ranks above one that is only ready
    /// for them.
    pub own_claim: Claim,
    /// True if the gossip pool lists a server that runs Consul rather than Tribune, even one that
    /// has failed or left.
    pub lists_consul_server: bool,
    /// True if a server of this cluster has seen another cluster's servers in the gossip pool, and
    /// says so with the tag [`MET_SERVERS`]. The other cluster may hold the datacenter's real data.
    /// So if this cluster has only just started, its leader puts it in standby, a mode that rejects
    /// writes.
    pub were_met: bool,
}

/// A Tribune cluster that could serve Consul's agents. `servers` includes failed servers, because
/// they are expected to come back, but not those that have left.
#[derive(Debug, Default)]
struct Contender {
    claim: Claim,
    /// True if the cluster stores its data on disk. Only one Tribune cluster in a gossip pool may
    /// serve Consul's agents. If two have the same priority for that, the one that stores its data
    /// on disk wins.
    is_durable: bool,
    servers: BTreeSet<String>,
}

impl OtherServers {
    /// Scans the gossip pool for servers of other clusters, such as one that was started by
    /// mistake. `own_name` is the name of this server.
    ///
    /// Also works out which Tribune cluster may serve Consul's agents, since they must not use two
    /// at once. A cluster that the agents may already be using wins over one that is merely ready
    /// for them.
    pub fn of(members: &Members, datacenter: &str, own_name: &str) -> OtherServers {
        let own_cluster = members.get(own_name).and_then(cluster_id_of);
        let own_tag = members
            .get(own_name)
            .and_then(ClaimTag::of)
            .unwrap_or_default();
        let in_datacenter = || members.values().filter(|member| is_of(member, datacenter));
        let present = || in_datacenter().filter(|member| status(member) != PoolStatus::Left);

        // `own_tag.awaited` is another cluster that served Consul's agents before this server
        // restarted. This server leaves the agents to that cluster for as long as it knows nothing
        // of its fate. So clear the value once gossip lists any server of that cluster, even one
        // that has left.
        let awaited = own_tag.awaited.filter(|awaited| {
            !in_datacenter()
                .filter_map(cluster_and_claim_of)
                .any(|(id, _)| id == *awaited)
        });
        let lists_consul_server =
            in_datacenter().any(|member| Program::of(member).is_consul_server());
        let were_met = present().any(|member| is_own_and_has_met_others(member, own_cluster));

        let mut contenders = SortedMap::<Uuid, Contender>::new();
        for member in present() {
            if let Some((id, claim)) = cluster_and_claim_of(member) {
                contenders.entry(id).or_default().add(member, claim);
            }
        }
        // Of the Tribune clusters in a gossip pool, only the one with the highest priority may
        // serve Consul's agents. This is our own cluster's priority. It is `None` until our servers
        // have announced both the priority and the cluster's id by gossip.
        let contending_claim = own_cluster
            .and_then(|id| contenders.get(&id))
            .map(|contender| contender.claim);
        let strongest = contenders
            .into_iter()
            .max_by_key(|(id, contender)| (contender.claim, contender.is_durable, *id));
        let stronger_rival = strongest.filter(|(id, rival)| {
            Some(*id) != own_cluster
                && contending_claim.is_some_and(|claim| must_yield(claim, rival.claim))
        });

        let (winner, preferred) = match (stronger_rival, awaited) {
            (Some((id, rival)), _) => (Some(id), rival.servers),
            (None, Some(id)) => (Some(id), BTreeSet::from([id.to_string()])),
            (None, None) => (None, BTreeSet::new()),
        };
        OtherServers {
            winner,
            preferred,
            awaited,
            own_claim: contending_claim.unwrap_or(own_tag.claim),
            lists_consul_server,
            were_met,
        }
    }

    /// True while a new cluster must not answer Consul's agents, because it has seen another
    /// cluster's servers in the gossip pool. The other cluster may hold the real data, and the
    /// agents would read an empty catalog and KV store here. This lasts until the leader has stored
    /// a `mode`, which from then on determines whether the cluster answers.
    ///
    /// Returns false if this cluster had already announced itself to Consul's agents before it saw
    /// the other servers, because the agents may depend on it.
    pub fn is_undecided(&self, mode: Option<Mode>) -> bool {
        let has_decided = mode.is_some();
        let has_met_other_servers = self.were_met;
        !has_decided && has_met_other_servers && self.own_claim == Claim::None
    }
}

/// True if `member` is a server of `own_cluster` whose gossip tag `MET_SERVERS` warns that another
/// cluster in the pool may hold the datacenter's real data. A server that announces no cluster id
/// counts as one of ours, because it may have just joined.
fn is_own_and_has_met_others(member: &Member, own_cluster: Option<Uuid>) -> bool {
    member.tags.get(MET_SERVERS).is_some()
        && cluster_id_of(member).is_none_or(|id| Some(id) == own_cluster)
}

/// Reads from a server's gossip tags the id of its cluster, and that cluster's priority for serving
/// Consul's agents. Returns `None` if either is missing. The priority matters if several clusters
/// share a gossip pool, because the agents must use only one of them.
fn cluster_and_claim_of(member: &Member) -> Option<(Uuid, Claim)> {
    let tag = ClaimTag::of(member)?;
    Some((cluster_id_of(member)?, tag.claim))
}

/// True if this cluster must let a rival Tribune cluster serve Consul's agents. The rival has the
/// strongest claim to those agents, or has won a tie-break between equal claims. After a tie-break,
/// this cluster must yield only if its claim is `Ready` or `Held`, because with a weaker claim
/// neither cluster is trying to serve the agents.
fn must_yield(own_claim: Claim, strongest_claim: Claim) -> bool {
    let wants_to_serve = matches!(own_claim, Claim::Ready(_) | Claim::Held(_));
    strongest_claim > own_claim || wants_to_serve
}

impl Contender {
    fn add(&mut self, server: &Member, claim: Claim) {
        self.claim = self.claim.max(claim);
        self.is_durable |= matches!(ClusterTag::of(server), ClusterTag::Of(id) if !id.is_temporary);
        self.servers.insert(server.name.to_string());
    }
}

#[cfg(test)]
mod tests {
    use tribune_gossip::MemberStatus::{Alive, Failed, Left};
    use tribune_gossip::{MemberStatus, NodeDescription, NodeName, Tags};

    use super::*;
    use crate::agents::{ROLE, ROLE_SERVER, SERVES_CONSUL};

    /// The server `sN` of the cluster with the id N. It does not offer itself.
    fn server(id: u8, claim: &str, status: MemberStatus) -> (NodeName, Member) {
        let cluster = Uuid::from_u128(id.into()).to_string();
        member(id, &[(SERVES_CONSUL, claim), ("cluster", &cluster)], status)
    }

    fn member(id: u8, tags: &[(&str, &str)], status: MemberStatus) -> (NodeName, Member) {
        let tags = tags.iter().chain(&[("dc", "dc1")]);
        let tags = tags
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        let name = NodeName::from(format!("s{id}").as_str());
        let description = NodeDescription {
            name: name.clone(),
            address: ([10, 0, 0, id], 8301).into(),
            tags: Tags::new(&tags).unwrap(),
            versions: [1, 5, 2, 2, 5, 4],
        };
        (
            name,
            Member {
                description: description.into(),
                status,
            },
        )
    }

    #[test]
    fn at_most_one_of_two_clusters_leaves_the_agents_to_the_other() {
        for (first, status, second, expected) in [
            ("held=5", Alive, "1", [false, true]),
            ("held=5", Alive, "ready=1", [false, true]),
            ("held=5", Alive, "held=6", [false, true]),
            ("held=5", Alive, "held=5", [true, false]),
            ("held=5", Failed, "held=6", [false, true]),
            ("held=5", Left, "1", [false, false]),
            ("reserved", Alive, "1", [false, true]),
            ("reserved", Alive, "ready=9", [true, false]),
            ("reserved", Alive, "reserved", [false, false]),
            ("1", Alive, "1", [false, false]),
        ] {
            let members = Members::from([server(1, first, status), server(2, second, Alive)]);
            let yields = |name| OtherServers::of(&members, "dc1", name).winner.is_some();
            assert_eq!(["s1", "s2"].map(yields), expected, "{members:?}");
        }
    }

    #[test]
    fn the_offer_of_a_server_that_keeps_no_claim_wins() {
        let cluster = Uuid::from_u128(1).to_string();
        for (first, second, expected) in [
            ("1", "none", [false, true]),
            ("1", "held=5", [false, true]),
            ("none", "held=5", [true, false]),
        ] {
            let tags = [
                (SERVES_CONSUL, first),
                ("cluster", &cluster),
                (ROLE, ROLE_SERVER),
            ];
            let members = Members::from([member(1, &tags, Alive), server(2, second, Alive)]);
            let yields = |name| OtherServers::of(&members, "dc1", name).winner.is_some();
            assert_eq!(["s1", "s2"].map(yields), expected, "{members:?}");
        }
    }

    #[test]
    fn a_restarted_server_stays_back_until_the_pool_lists_the_other_cluster() {
        let awaiting =
            |id, other| server(id, &format!("1 awaits={}", Uuid::from_u128(other)), Alive);
        let yields = |members: &[_]| {
            OtherServers::of(&members.iter().cloned().collect(), "dc1", "s2")
                .winner
                .is_some()
        };
        assert!(yields(&[awaiting(2, 1)]));
        assert!(!yields(&[awaiting(2, 1), server(1, "held=5", Left)]));
        assert!(
            !yields(&[awaiting(2, 1), awaiting(1, 2)]),
            "both cannot stay back"
        );
        assert!(!yields(&[awaiting(2, 2)]), "it has joined that cluster");
    }

    #[test]
    fn a_newcomer_that_has_met_consul_holds_back_only_a_cluster_that_has_never_served() {
        for (claim, mode, newcomer, expected) in [
            ("1", None, Alive, true),
            ("1", None, Failed, true),
            ("1", None, Left, false),
            ("1", Some(Mode::Serving), Alive, false),
            ("ready=5", None, Alive, false),
            ("held=5", None, Alive, false),
            ("held=5", None, Failed, false),
        ] {
            let newcomer = member(2, &[(SERVES_CONSUL, "1"), (MET_SERVERS, "1")], newcomer);
            let members = Members::from([server(1, claim, Alive), newcomer]);
            let others = OtherServers::of(&members, "dc1", "s1");
            assert_eq!(others.is_undecided(mode), expected, "{members:?} {mode:?}");
        }
    }
}
