//! The members of a gossip pool as the rest of the agent sees them: their names, addresses, tags
//! and statuses.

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

/// The name, address, tags and protocol versions that a node advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDescription {
    pub name: NodeName,
    pub address: SocketAddr,
    pub tags: Tags,
    pub versions: Versions,
}

/// A member of the pool. A member that has failed or left stays listed for some time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The description is shared by all records about the node, to save memory in a large pool.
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

/// The members of a pool by name, including those that have failed or left.
pub type Members = BTreeMap<NodeName, Member>;

/// Whether a member is running.
/// The numbers match the status codes in serf and in Consul's HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    Alive = 1,
    /// The member has announced that it is leaving, but it still answers probes.
    Leaving = 2,
    Left = 3,
    Failed = 4,
}

/// What happened to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// The member has joined for the first time, or has come back after failing or leaving.
    Joined,
    /// The member's tags, address or versions have changed, or it has begun or cancelled a leave.
    Updated,
    Failed,
    Left,
    /// The member has been removed from the member list.
    Reaped,
}
