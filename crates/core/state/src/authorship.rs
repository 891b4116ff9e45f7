//! Who changed a key, when and why. These facts come from the `Stamp` that each log entry carries.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use tribune_positional::DeserializePositional;
use uuid::Uuid;

use crate::stamp::{Source, Stamp};

/// Who made a change, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Authorship {
    pub author: Author,
    pub reason: String,
}

impl From<&Stamp> for Authorship {
    fn from(stamp: &Stamp) -> Authorship {
        let author = match (stamp.author, stamp.source) {
            (Some(accessor), _) => Author::Token(accessor),
            (None, Source::Client(address)) => Author::Address(address),
            (None, Source::Server) => Author::Server,
            (None, Source::Http | Source::Agent) => Author::Unknown,
        };
        Authorship {
            author,
            reason: stamp.reason.clone(),
        }
    }
}

/// Identifies who made a change, as far as the change's Raft log entry records it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Author {
    #[default]
    Unknown,
    Server,
    /// The accessor id of the ACL token that made the change.
    Token(Uuid),
    /// The IP address of the client that made the write. It identifies the author when the request
    /// had no ACL token.
    Address(IpAddr),
}

impl fmt::Display for Author {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Author::Unknown => Ok(()),
            Author::Server => out.write_str("server"),
            Author::Token(accessor) => accessor.fmt(out),
            Author::Address(address) => address.fmt(out),
        }
    }
}

/// The time and author of a key's creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Creation {
    pub wall_ms: u64,
    pub by: Arc<Authorship>,
}

/// A place in a key's row for the time and author of the key's creation. That information belongs
/// to the KV store's change history, and is kept in the row only to save an allocation. So it is
/// not serialised with the row, and is ignored when rows are compared.
#[derive(Clone, Default)]
pub(crate) struct CreationSlot(pub OnceLock<Creation>);

impl fmt::Debug for CreationSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl PartialEq for CreationSlot {
    fn eq(&self, _: &CreationSlot) -> bool {
        true
    }
}

impl Eq for CreationSlot {}
