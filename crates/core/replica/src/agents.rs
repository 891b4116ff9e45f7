//! Reads the tags of the gossip pool's members: which ones are agents of a datacenter, and which of
//! those are servers. Consul's agents use the same tags.
//!
//! Source: transcript status/basic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tribune_gossip::{Member, MemberStatus, Members, TagRules};
use tribune_ordering::CollectOrdered;
use tribune_state::NodeName;
use tribune_state::ids::is_same_datacenter;
use uuid::Uuid;

use crate::clusters::{CLUSTER, ClusterTag};
use crate::consul_members::{Program, TRIBUNE_BUILD, is_consul};
use crate::disk_health::{DISK, DiskHealth};
use crate::leader::node_reconciliation::{PoolMember, PoolMembers, PoolStatus};

/// The tag with the role, and the role of a server.
pub const ROLE: &str = "role";
pub const ROLE_SERVER: &str = "consul";
/// The role of a client agent.
pub const ROLE_CLIENT: &str = "node";

/// The tag with the version of the protocol on the server port that an agent speaks. Agents without
/// it speak the first one, in which nobody proves anything.
pub const PORT_VERSION: &str = "port_vsn";
/// The version in which servers take requests from other datacenters. Since version 2, agents prove
/// that they know the key of gossip.
pub const PORT_VERSION_DATACENTERS: &str = "3";

/// In a pool that Consul's agents can join: the true role of one of Tribune's agents. A server has
/// the role of a client agent there while it does not offer itself.
pub const TRIBUNE_ROLE: &str = "tribune_role";
pub const TRIBUNE_ROLE_SERVER: &str = "server";
pub const TRIBUNE_ROLE_CLIENT: &str = "client";

/// Set on a server with `serve_consul_agents`. Its value is a [`crate::clusters::ClaimTag`].
pub const SERVES_CONSUL: &str = "tribune_serves";

/// On a server whose cluster has no mode yet: while it was new, it met another cluster's servers in
/// its pool. The first leader may never have seen them.
pub const MET_SERVERS: &str = "tribune_met";

/// On a server with `start_in_standby`, until it knows that its cluster has a mode or is in use.
pub const ASKS_FOR_STANDBY: &str = "tribune_standby";

/// On a server: Consul's agents that recently tried to stream from it, one name on each line.
pub const STREAMING_AGENT: &str = "tribune_streams";

/// On a server: Consul's agents whose certificates it recently refused, or refused to sign, in the
/// same form.
pub const UNCERTIFIED_AGENT: &str = "tribune_uncertified";

/// On a server: the Consul agents that work again, although another server still names them
/// as uncertified. Each line has `c` (it has connected) or `s` (it got a signature), and a name.
pub const CERTIFIED_AGENT: &str = "tribune_certified";

/// The tag with the day on which a certificate of the agent expires, while that is soon.
pub const CERTIFICATE_END: &str = "cert_end";

/// Set while the agent serves an Envoy of the mesh.
pub const ENVOY: &str = "envoy";

/// Set while the servers refuse the token of one of the agent's services or checks.
pub const REFUSED_TOKEN: &str = "refused";

/// Set while a client agent reaches none of the servers that answer gossip.
pub const CUT_OFF: &str = "tribune_cut_off";

/// Set while the disk of a server has almost no free space.
pub const LOW_SPACE: &str = "tribune_low_space";

/// On a server whose clock differs from the leader's: the seconds by which it is ahead.
pub const CLOCK_OFFSET: &str = "tribune_clock";

/// On an agent with proxies of the mesh: the proxies that report no calls.
pub const SILENT_PROXIES: &str = "tribune_silent";

/// The tag of a keeper, with its port.
pub const KEEPER: &str = "keeper";

/// In the pool of all servers: the primary datacenter of a server that has access control, or
/// follows or has followed a primary.
pub const PRIMARY: &str = "primary";
/// In the same pool: the last promotion that a server knows, as `TERM/DATACENTER`.
pub const PROMOTION: &str = "promotion";
/// In the same pool: set while a server cannot copy with its replication token.
pub const BAD_TOKEN: &str = "bad_token";

/// Every new tag of Tribune's own begins with this, so that agents hide it without knowing it.
const OWN_TAG_PREFIX: &str = "tribune_";
/// The tags of Tribune's own from before that prefix.
const UNPREFIXED_OWN_TAGS: [&str; 10] = [
    BAD_TOKEN,
    CERTIFICATE_END,
    CLUSTER,
    DISK,
    ENVOY,
    KEEPER,
    PORT_VERSION,
    PRIMARY,
    PROMOTION,
    REFUSED_TOKEN,
];

/// A pool has the agents of one datacenter. Two agents with one name differ in their id.
pub const TAG_RULES: TagRules = TagRules {
    same: Some("dc"),
    unique: Some("id"),
};

/// True for a tag that only Tribune's agents have.
pub fn is_own_tag(name: &str) -> bool {
    name.starts_with(OWN_TAG_PREFIX) || UNPREFIXED_OWN_TAGS.contains(&name)
}

pub fn has_acl(member: &Member) -> bool {
    member.tags.get("acls") == Some("1")
}

/// The addresses of the servers for other servers, including other clusters' servers, so that both
/// sides report it: the servers that answer or, if none does, all that have not left.
pub fn servers(members: &Members, datacenter: &str) -> BTreeSet<SocketAddr> {
    let servers = members.values().filter(|member| is_of(member, datacenter));
    let servers = servers.filter_map(|member| Some((status(member), server_address(member)?)));
    let servers: Vec<(PoolStatus, SocketAddr)> = servers.collect();
    let with = |wanted| servers.iter().filter(move |(status, _)| *status == wanted);
    let alive = with(PoolStatus::Alive)
        .map(|(_, address)| *address)
        .collect_set();
    if alive.is_empty() {
        return with(PoolStatus::Failed)
            .map(|(_, address)| *address)
            .collect_set();
    }
    alive
}

/// True if a server of the datacenter answers, other than the agent `own_name`, that is not known
/// to be of another cluster.
pub fn has_server(members: &Members, datacenter: &str, own_name: &str) -> bool {
    let is_self = |member: &&Member| member.name.eq_ignore_ascii_case(own_name);
    let cluster = |member: &Member| ClusterTag::of(member).cluster().map(|cluster| cluster.id);
    let own_cluster = members.values().find(is_self).and_then(cluster);
    let mut others = members.values().filter(|member| !is_self(member));
    others.any(|member| {
        let is_server = server_address(member).is_some() && is_of(member, datacenter);
        let is_foreign = own_cluster
            .zip(cluster(member))
            .is_some_and(|(ours, other)| ours != other);
        is_server && !is_foreign && status(member) == PoolStatus::Alive
    })
}

/// The living keepers by name, without those that are known to be of another cluster.
pub fn keepers(
    members: &Members,
    datacenter: &str,
    cluster: Option<Uuid>,
) -> BTreeMap<String, SocketAddr> {
    let keeper = |member: &Member| {
        let address = SocketAddr::new(member.address.ip(), member.tags.get(KEEPER)?.parse().ok()?);
        let other = ClusterTag::of(member).cluster().map(|cluster| cluster.id);
        let is_foreign = cluster
            .zip(other)
            .is_some_and(|(ours, other)| ours != other);
        let is_living = status(member) == PoolStatus::Alive && is_of(member, datacenter);
        (is_living && !is_foreign).then(|| (member.name.to_string(), address))
    };
    members.values().filter_map(keeper).collect_map()
}

/// The agents in the pool that can prove nothing on the server port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OldAgents {
    /// The addresses of the servers.
    servers: BTreeSet<SocketAddr>,
    /// The addresses of those that run: of servers, and of client agents.
    running: [BTreeSet<IpAddr>; 2],
}

impl OldAgents {
    /// Finds them among the members of the pool.
    pub fn of(members: &Members, datacenter: &str) -> OldAgents {
        let mut old = OldAgents::default();
        for member in members.values().filter(|member| is_of(member, datacenter)) {
            let build = member.tags.get("build");
            let is_ours = build.is_some_and(|build| build.ends_with(TRIBUNE_BUILD));
            let status = status(member);
            if !is_ours || member.tags.get(PORT_VERSION).is_some() || status == PoolStatus::Left {
                continue;
            }
            let ip = member.address.ip();
            let is_client = member.tags.get(ROLE) != Some(ROLE_SERVER);
            if !is_client {
                let port = member.tags.get("port").and_then(|port| port.parse().ok());
                old.servers
                    .extend(port.map(|port| SocketAddr::new(ip, port)));
            }
            if status == PoolStatus::Alive {
                let [servers, clients] = &mut old.running;
                if is_client {
                    clients.insert(ip)
                } else {
                    servers.insert(ip)
                };
            }
        }
        old
    }

    /// True if the server at this address is one of them.
    pub fn has_server_at(&self, address: &SocketAddr) -> bool {
        self.servers.contains(address)
    }

    /// The addresses of those that run: of client agents, or of servers.
    pub fn running(&self, is_client: bool) -> &BTreeSet<IpAddr> {
        let [servers, clients] = &self.running;
        if is_client { clients } else { servers }
    }
}

/// The agents of a datacenter, for the catalog.
pub fn agents(members: &Members, datacenter: &str) -> PoolMembers {
    let is_agent = |member: &&Member| {
        let role = member.tags.get(ROLE);
        matches!(role, Some(ROLE_SERVER | ROLE_CLIENT)) && is_of(member, datacenter)
    };
    let agents = members.values().filter(is_agent).map(|member| {
        let name = NodeName::from(&*member.name);
        let node_id = member.tags.get("id").unwrap_or_default().to_owned();
        let address = member.address.ip();
        let status = status(member);
        let is_server = server_address(member).is_some();
        let cluster = ClusterTag::of(member);
        let disk = DiskHealth::of(member);
        let certificate_end = member.tags.get(CERTIFICATE_END).map(str::to_owned);
        let agent = PoolMember {
            name,
            node_id,
            address,
            status,
            is_server,
            cluster,
            disk,
            certificate_end,
            program: Program::of(member),
            has_met_servers: member.tags.get(MET_SERVERS).is_some(),
            asks_for_standby: member.tags.get(ASKS_FOR_STANDBY).is_some(),
        };
        (agent.name.folded(), agent)
    });
    // Of two spellings of a name, the living agent counts.
    let mut found = PoolMembers::new();
    for (name, agent) in agents {
        if agent.status == PoolStatus::Alive || !found.contains_key(&name) {
            found.insert(name, agent);
        }
    }
    found
}

/// True for one of Tribune's servers, whether it offers itself or not.
pub fn is_server(member: &Member) -> bool {
    match member.tags.get(TRIBUNE_ROLE) {
        Some(role) => role == TRIBUNE_ROLE_SERVER,
        None => member.tags.get(ROLE) == Some(ROLE_SERVER) && !is_consul(member),
    }
}

/// The address of one of Tribune's servers for requests; none for another agent.
pub fn server_address(member: &Member) -> Option<SocketAddr> {
    is_server(member).then(|| port_address(member))?
}

pub(crate) fn port_address(member: &Member) -> Option<SocketAddr> {
    Some(SocketAddr::new(
        member.address.ip(),
        member.tags.get("port")?.parse().ok()?,
    ))
}

pub(crate) fn is_of(member: &Member, datacenter: &str) -> bool {
    member
        .tags
        .get("dc")
        .is_some_and(|tag| is_same_datacenter(tag, datacenter))
}

pub(crate) fn status(member: &Member) -> PoolStatus {
    match member.status {
        MemberStatus::Alive | MemberStatus::Leaving => PoolStatus::Alive,
        MemberStatus::Failed => PoolStatus::Failed,
        MemberStatus::Left => PoolStatus::Left,
    }
}

#[cfg(test)]
mod tests {
    use tribune_gossip::{NodeDescription, Tags};

    use super::*;

    fn member(
        name: &str,
        address: SocketAddr,
        tags: &[(&str, &str)],
        status: MemberStatus,
    ) -> (tribune_gossip::NodeName, Member) {
        let tags = tags
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()));
        let name = tribune_gossip::NodeName::from(name);
        let tags = Tags::new(&tags.collect());
        let tags = tags.unwrap();
        let versions = [1, 5, 2, 2, 5, 4];
        let description = NodeDescription {
            name: name.clone(),
            address,
            tags,
            versions,
        }
        .into();
        (
            name,
            Member {
                description,
                status,
            },
        )
    }

    #[test]
    fn of_two_spellings_of_a_name_the_living_agent_counts() {
        let tags = [("role", "node"), ("dc", "dc1")];
        let at = SocketAddr::from(([10, 0, 0, 1], 1));
        for (upper, lower) in [
            (MemberStatus::Alive, MemberStatus::Left),
            (MemberStatus::Failed, MemberStatus::Alive),
        ] {
            let members = [
                member("WEB", at, &tags, upper),
                member("web", at, &tags, lower),
            ];
            let agents = agents(&Members::from(members), "dc1");
            let found: Vec<_> = agents.values().map(|agent| agent.status).collect();
            assert_eq!(found, [PoolStatus::Alive]);
        }
    }

    #[test]
    fn only_running_agents_of_the_first_version_need_no_proof() {
        use MemberStatus::{Alive, Failed, Left};
        let at = SocketAddr::from(([10, 0, 0, 1], 1));
        let server = SocketAddr::from(([10, 0, 0, 1], 8300));
        let build = ("build", "1.0:tribune");
        let old = [("role", "consul"), ("dc", "dc1"), ("port", "8300"), build];
        let new = [("role", "node"), ("dc", "dc1"), ("port_vsn", "2"), build];
        let client = [("role", "node"), ("dc", "dc1"), build];
        let consul = [("role", "node"), ("dc", "dc1"), ("build", "1.0:a")];
        for (tags, status, has_server, has_client) in [
            (&old[..], Alive, true, false),
            (&old, Failed, false, false),
            (&old, Left, false, false),
            (&new, Alive, false, false),
            (&client, Alive, false, true),
            (&client, Failed, false, false),
            (&consul, Alive, false, false),
        ] {
            let members = Members::from([member("a", at, tags, status)]);
            let found = OldAgents::of(&members, "dc1");
            for (is_client, expected) in [(false, has_server), (true, has_client)] {
                let running = found.running(is_client);
                assert_eq!(running.contains(&at.ip()), expected, "{tags:?} {status:?}");
                assert_eq!(running.len(), usize::from(expected));
            }
            // A failed one may come back at any time.
            let is_known = tags == old && status != Left;
            assert_eq!(
                found.has_server_at(&server),
                is_known,
                "{tags:?} {status:?}"
            );
            assert!(OldAgents::of(&members, "dc2").running(false).is_empty());
        }
    }

    #[test]
    fn tags_say_who_is_a_server() {
        use MemberStatus::{Alive, Failed, Left};
        let members = |status| {
            let at = |port| SocketAddr::from(([10, 0, 0, 1], port));
            let server = [
                ("role", "consul"),
                ("dc", "dc1"),
                ("port", "8300"),
                ("id", "1"),
            ];
            let other = [("role", "consul"), ("dc", "dc2"), ("port", "8300")];
            Members::from([
                member("s1", at(1), &server, status),
                member("s2", at(2), &other, Alive),
                member(
                    "s3",
                    at(3),
                    &[("role", "consul"), ("dc", "dc1"), ("port", "x")],
                    Alive,
                ),
                member("C1", at(4), &[("role", "node"), ("dc", "dc1")], Left),
                member("x", at(5), &[("role", "web")], Alive),
            ])
        };
        let found = BTreeSet::from([SocketAddr::from(([10, 0, 0, 1], 8300))]);
        for (status, expected) in [
            (Alive, found.clone()),
            (Failed, found),
            (Left, BTreeSet::new()),
        ] {
            assert_eq!(servers(&members(status), "dc1"), expected, "{status:?}");
            assert_eq!(
                has_server(&members(status), "dc1", "c1"),
                status == Alive,
                "{status:?}"
            );
            assert!(!has_server(&members(status), "dc1", "S1"), "s1 itself");
        }
        // An agent goes on looking for servers of its own cluster.
        let ids = [1, 2].map(|id| uuid::Uuid::from_u128(id).to_string());
        let server = [
            ("role", "consul"),
            ("dc", "dc1"),
            ("port", "8300"),
            ("cluster", &ids[0]),
        ];
        for (cluster_id, expected) in ids.iter().zip([true, false]) {
            let client = [("role", "node"), ("dc", "dc1"), ("cluster", cluster_id)];
            let at = |port| SocketAddr::from(([10, 0, 0, 1], port));
            let pool = [
                member("s1", at(1), &server, Alive),
                member("c1", at(2), &client, Alive),
            ];
            assert_eq!(has_server(&pool.into(), "dc1", "C1"), expected);
        }
        let agents = agents(&members(Failed), "dc1");
        let agents = agents
            .iter()
            .map(|(key, agent)| (key.as_str(), agent.name.as_str(), agent.status));
        let expected = [
            ("c1", "C1", PoolStatus::Left),
            ("s1", "s1", PoolStatus::Failed),
            ("s3", "s3", PoolStatus::Alive),
        ];
        assert_eq!(agents.collect::<Vec<_>>(), expected);
    }
}
