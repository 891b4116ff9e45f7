//! The author, time and reason of a log entry. Only the leader creates stamps, when it admits a
//! write.

use serde::Serialize;
use tribune_positional::DeserializePositional;

/// Says when a write was made, by whom, and why. Every command in the Raft log carries a stamp, and
/// the history of KV keys shows this information with each change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Stamp {
    /// The leader's wall time in milliseconds since 1970.
    pub wall_ms: u64,
    /// The accessor id of the author's token, or `None` while ACLs are disabled.
    pub author: Option<uuid::Uuid>,
    /// The component that sent the write.
    pub source: Source,
    /// The free-form reason that the author gave, or an empty string.
    pub reason: String,
    /// A unique id for this write. An agent may send a write again if the leader changes before it
    /// gets a reply, and the id lets the servers apply the write only once. A write without an id
    /// is not checked for duplicates.
    pub origin: Option<Origin>,
}

/// Identifies one write. Every retry of the write has the same `process` and `sequence`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct Origin {
    /// A random id of the process that received the write from a client. It changes on a restart.
    pub process: u64,
    /// The number of this write among all writes that `process` has sent, starting at 1.
    pub sequence: u64,
    /// The sending process has replied to its clients for all writes up to this sequence number, so
    /// servers can discard the stored results of those writes. An earlier retry of such a write may
    /// still be on its way through the network. Servers must not apply it when it arrives.
    pub answered: u64,
}

/// Where a write came from: the HTTP API, an agent's anti-entropy, or a server's own tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub enum Source {
    /// The server itself made the write, for example in a periodic task or right after becoming
    /// leader.
    #[default]
    Server,
    /// The HTTP API.
    Http,
    /// An agent's anti-entropy, which syncs its local services and checks to the catalog.
    Agent,
    /// The write came through the HTTP API, from a client with this IP address. Only the leader
    /// uses this variant, when it writes the log entry. Agents that forward a write to the leader
    /// send `Source::Http`, and pass the address separately.
    Client(std::net::IpAddr),
}
