//! The state of all datacenters, and the tests of the links between two. Consul has no such routes.
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

/// The value of `dc` that stands for all datacenters.
pub const ALL_DATACENTERS: &str = "*";
/// Names the datacenters that are missing from such a response, separated by commas.
pub const UNANSWERED_HEADER: &str = "x-tribune-unanswered-datacenters";
/// The `Prefix` of the copy of configuration entries and of the mesh's roots.
pub const MESH_ENTRIES: &str = "mesh entries";

/// A row of `operator/datacenters`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterStatus {
    pub name: String,
    pub servers: usize,
    /// The servers that answer gossip.
    pub alive_servers: usize,
    /// From the agent's datacenter; none until it is measured.
    pub round_trip_ms: Option<f64>,
    /// Why it has not answered, or which clusters share its name. Then it has no report.
    pub error: String,
    pub report: Option<DatacenterReport>,
}

/// What a server says about its own datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterReport {
    pub has_leader: bool,
    /// The owner of its tokens, policies and mesh entries. Without access control, it is empty
    /// unless the primary has moved or is disputed.
    pub primary: String,
    pub replication: Vec<Replication>,
    /// True if access control hides some prefixes.
    pub incomplete: bool,
}

impl DatacenterReport {
    /// The prefixes that it copies.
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
    /// The prefix of the keys, which ends with a slash; empty for tokens and policies, and
    /// [`MESH_ENTRIES`] for those.
    pub prefix: String,
    pub source: String,
    /// The time since the copy was last known to be current; 0 while it is.
    pub lag_ms: u64,
    /// Why the last attempt has failed.
    pub error: String,
}

impl Replication {
    /// The data that is copied, in words.
    pub fn subject(&self) -> &str {
        if self.prefix.is_empty() {
            "tokens and policies"
        } else {
            &self.prefix
        }
    }
}

/// One result of `operator/datacenter/NAME`.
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

/// What one datacenter needs to use another, in the order in which it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Link {
    Gossip,
    /// The server port.
    Port,
    /// The CA, and the name in the certificate.
    Tls,
    /// The gossip key, which the server port checks too.
    Key,
    /// Both have the same primary datacenter.
    Primary,
    /// The token of the request.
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

/// From good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    /// The configuration does not use the link.
    Unused,
    Ok,
    /// An earlier link is broken.
    Untested,
    Broken,
}
