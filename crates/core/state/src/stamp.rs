//! The author, time and reason of an entry. Only the leader's admission makes stamps.

use serde::Serialize;
use tribune_positional::DeserializePositional;

/// What every entry has besides its command. Of the tables, only the history keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Stamp {
    /// The leader's wall time in milliseconds since 1970.
    pub wall_ms: u64,
    /// The accessor id of the author's token; none while access lists are off.
    pub author: Option<uuid::Uuid>,
    /// The component that sent the write.
    pub source: Source,
    /// A free text given by the author, empty if none.
    pub reason: String,
    /// Names a write that may arrive twice, so that it is applied once. A single server needs none.
    pub origin: Option<Origin>,
}

/// Names one write: every copy of it has the same process and sequence.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct Origin {
    /// A random id of one start of the server that got the write from a client.
    pub process: u64,
    /// The number of the write in that process, from 1.
    pub sequence: u64,
    /// The process has answered all of its writes up to this sequence: it will not ask for their
    /// results again, and they must not be applied any more.
    pub answered: u64,
}

/// The component that sent a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub enum Source {
    /// The server itself: its periodic tasks and first entries.
    #[default]
    Server,
    /// The HTTP API.
    Http,
    /// An agent's anti-entropy.
    Agent,
    /// The HTTP API, with the address of its client. Only stamps have this.
    Client(std::net::IpAddr),
}
