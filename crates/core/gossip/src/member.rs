//! What the rest of the agent sees of a member.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use crate::tags::Tags;
use crate::wire::message::Versions;

/// The name of a node. It is unique in its pool.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

impl From<&str> for NodeName {
    fn from(name: &str) -> NodeName {
        NodeName(name.into())
    }
}

impl Deref for NodeName {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for NodeName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDescription {
    pub name: NodeName,
    pub address: SocketAddr,
    pub tags: Tags,
    pub versions: Versions,
}

/// A member of the pool, also after its end until it is reaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Shared by all records about the node, since a large pool has many.
    pub description: Arc<NodeDescription>,
    pub status: MemberStatus,
}

impl Deref for Member {
    type Target = Arc<NodeDescription>;

    #[inline]
    fn deref(&self) -> &Arc<NodeDescription> {
        &self.description
    }
}

/// Members by their names, also those that have ended.
pub type Members = BTreeMap<NodeName, Member>;

/// The numbers match the status codes in serf and in Consul's HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    Alive = 1,
    /// It said that it leaves, but still answers.
    Leaving = 2,
    Left = 3,
    Failed = 4,
}

/// What happened to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// It is alive, for the first time or again.
    Joined,
    /// Its tags, its address or its versions changed, or it began or stopped to leave.
    Updated,
    Failed,
    Left,
    /// It is no longer listed.
    Reaped,
}
