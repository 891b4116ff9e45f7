//! The state of all datacenters, and the tests of the links between two. Consul has no such routes.
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The value of `dc` that stands for all datacenters.
pub const ALL_DATACENTERS: &str = "*";
/// The response header that lists the datacenters which did not answer a request to all
/// datacenters. The names are separated by commas.
pub const UNANSWERED_HEADER: &str = "x-tribune-unanswered-datacenters";
/// The `prefix` of the `Replication` that copies configuration entries and the mesh's CA roots.
pub const MESH_ENTRIES: &str = "mesh entries";

/// A row of `operator/datacenters`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterStatus {
    pub name: String,
    pub servers: usize,
    /// The number of servers that respond to gossip.
    pub alive_servers: usize,
    /// The round-trip time from the agent's datacenter. `None` until it has been measured.
    pub round_trip_ms: Option<f64>,
    /// Explains why there is no `report`: the datacenter did not answer, or several clusters share
    /// its name.
    pub error: String,
    pub report: Option<DatacenterReport>,
}

/// What a server says about its own datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterReport {
    pub has_leader: bool,
    /// The primary datacenter, which owns the tokens, policies and mesh entries. If ACLs are
    /// disabled, this is empty unless the primary has moved or is disputed.
    pub primary: String,
    pub replication: Vec<Replication>,
    /// True if access control hides some prefixes.
    pub incomplete: bool,
}

impl DatacenterReport {
    /// Returns the replications that copy a prefix of the key/value store.
    pub fn key_copies(&self) -> impl Iterator<Item = &Replication> {
        self.replication
            .iter()
            .filter(|copy| copy.prefix.ends_with('/'))
    }
}

/// Data that a datacenter copies from another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Replication {
    /// The prefix of the copied keys, which ends with a slash. It is empty for the copy of tokens
    /// and policies, and [`MESH_ENTRIES`] for the copy of configuration entries.
    pub prefix: String,
    pub source: String,
    /// The time since the copy was last known to be up to date. Zero while it is up to date.
    pub lag_ms: u64,
    /// The reason why the last attempt to copy failed.
    pub error: String,
}

impl Replication {
    /// Describes the copied data, for use in messages.
    pub fn subject(&self) -> &str {
        if self.prefix.is_empty() {
            "tokens and policies"
        } else {
            &self.prefix
        }
    }
}

/// The result of one connectivity test in the response of `operator/datacenter/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LinkTest {
    /// The datacenter that needs the link.
    pub from: String,
    pub to: String,
    pub link: Link,
    pub state: LinkState,
    /// The servers that were tested, and the cause of a failure.
    pub detail: String,
}

impl LinkTest {
    /// Returns the `detail` of a successful test of the server port. Agents of all versions read
    /// the address from its end, so the address must stay there.
    pub fn describe_endpoints(server: &str, peer: &str, peer_address: SocketAddr) -> String {
        format!("{server} to {peer}{ADDRESS_SEPARATOR}{peer_address}")
    }

    /// Returns the address of the tested server, if `detail` is the result of
    /// [`LinkTest::describe_endpoints`].
    pub fn peer_address(&self) -> Option<SocketAddr> {
        let (_, address) = self.detail.rsplit_once(ADDRESS_SEPARATOR)?;
        address.parse().ok()
    }
}

const ADDRESS_SEPARATOR: &str = " at ";

/// The things that must work for one datacenter to use another, in the order they are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Link {
    Gossip,
    /// The server port is reachable.
    Port,
    /// The certificate has a trusted CA and the right name.
    Tls,
    /// The gossip key, which the server port checks too.
    Key,
    /// Both datacenters have the same primary datacenter.
    Primary,
    /// The other datacenter accepts the token of the request.
    Token,
    Replication,
}

impl Link {
    pub fn name(self) -> &'static str {
        match self {
            Link::Gossip => "gossip",
            Link::Port => "port",
            Link::Tls => "TLS name",
            Link::Key => "key",
            Link::Primary => "primary",
            Link::Token => "token",
            Link::Replication => "replication",
        }
    }
}

/// The outcome of testing a link. The states are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    /// The configuration does not use the link.
    Unused,
    Ok,
    /// The link was not tested, because a link that it depends on is broken.
    Untested,
    Broken,
}
