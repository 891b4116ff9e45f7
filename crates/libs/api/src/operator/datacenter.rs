//! The JSON types that describe the state of all datacenters, and the connectivity tests between
//! two of them. Consul has no such routes.
//!
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The value of `dc` that stands for all datacenters.
pub const ALL_DATACENTERS: &str = "*";
/// A request with `dc=*` is sent to every datacenter. This response header lists the datacenters
/// that did not answer, separated by commas.
pub const UNANSWERED_HEADER: &str = "x-tribune-unanswered-datacenters";
/// A special value for the field `Replication::prefix`, which normally holds a KV prefix. It means
/// that the replicated data consists of configuration entries and the mesh's CA roots.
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
    /// The name of the primary datacenter, which owns the ACL tokens, the policies and the mesh's
    /// configuration entries. It is empty unless one of these is true:
    /// - ACLs are enabled.
    /// - The mesh is enabled, and a new primary has been promoted.
    /// - The mesh is enabled, and the datacenters disagree about which one is the primary.
    pub primary: String,
    pub replication: Vec<Replication>,
    /// True if `replication` omits some KV prefixes, because the caller's token may not see them.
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
    /// Says which data is copied:
    /// - a prefix that ends with a slash: the KV keys below that prefix;
    /// - the empty string: ACL tokens and policies;
    /// - [`MESH_ENTRIES`]: configuration entries.
    pub prefix: String,
    /// The datacenter from which the data is copied.
    pub source: String,
    /// The time in milliseconds since the replicated data was last known to match the `source`
    /// datacenter. It is zero while the data is up to date.
    pub lag_ms: u64,
    /// The reason why the last attempt to copy failed.
    pub error: String,
}

impl Replication {
    /// Names the data that this datacenter replicates from `source`, for use in messages. The
    /// result is, for example, a KV prefix or "tokens and policies".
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
    /// The datacenter whose access to the datacenter `to` was tested.
    pub from: String,
    pub to: String,
    pub link: Link,
    pub state: LinkState,
    /// A human-readable description of this connectivity test: which servers took part, and why the
    /// test failed if it did.
    pub detail: String,
}

impl LinkTest {
    /// Returns the `detail` text for a successful test connection from `server` to `peer`. The
    /// address must remain the last part of the text, because agents of all Tribune versions parse
    /// it from there.
    pub fn describe_endpoints(server: &str, peer: &str, peer_address: SocketAddr) -> String {
        format!("{server} to {peer}{ADDRESS_SEPARATOR}{peer_address}")
    }

    /// Returns the address of the remote server that this test connected to. Returns `None` unless
    /// `detail` has the format of [`LinkTest::describe_endpoints`].
    pub fn peer_address(&self) -> Option<SocketAddr> {
        let (_, address) = self.detail.rsplit_once(ADDRESS_SEPARATOR)?;
        address.parse().ok()
    }
}

const ADDRESS_SEPARATOR: &str = " at ";

/// A requirement for one datacenter to communicate with another. Each is tested separately, and
/// they are listed in the order in which they are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Link {
    Gossip,
    /// The server port is reachable.
    Port,
    /// The remote server's TLS certificate comes from a trusted CA and has the right name.
    Tls,
    /// Tests that the local and the remote datacenter have the same gossip encryption key. The key
    /// is needed not only for gossip, but also to open a connection to a server's port.
    Key,
    /// Tests that the local and the remote datacenter agree on which datacenter is the primary.
    Primary,
    /// Tests that the remote datacenter accepts the ACL token of the user who asked for the
    /// connectivity tests.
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

/// The outcome of one connectivity test between two datacenters. The states are ordered from best
/// to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    /// A connectivity test was skipped, because the configuration does not use the feature that it
    /// tests, such as TLS.
    Unused,
    Ok,
    /// The test was skipped, because it depends on an earlier test that failed.
    Untested,
    Broken,
}
