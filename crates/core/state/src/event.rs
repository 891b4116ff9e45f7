//! The typed events of an entry. They wake waiting queries, and tell the leader of ended sessions.

use crate::ids::{CheckId, Key, NodeName, ServiceId, ServiceName, SessionId};

/// One change by an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A key was written, or removed.
    Kv {
        /// Which key.
        key: Key,
        /// True if it was removed.
        removed: bool,
    },
    /// A session began or ended.
    Session {
        /// Which session.
        id: SessionId,
        /// True if it was removed.
        removed: bool,
        /// The keys it held when it ended; their lock delay begins now.
        released: Vec<Key>,
        /// How long those stay locked, in milliseconds.
        lock_delay_ms: u64,
    },
    /// A node was registered, changed or removed.
    Node {
        /// Which node.
        node: NodeName,
        /// True if it was removed.
        removed: bool,
    },
    /// A service instance was registered, changed or removed.
    Service {
        /// On which node.
        node: NodeName,
        /// Which instance.
        id: ServiceId,
        /// Of which service.
        service: ServiceName,
        /// True if it was removed.
        removed: bool,
    },
    /// A check was registered, changed or removed; node checks name no service.
    Check {
        /// On which node.
        node: NodeName,
        /// Which check.
        id: CheckId,
        /// Of which service, if any.
        service: Option<ServiceName>,
        /// True if it was removed.
        removed: bool,
    },
    /// The index of a service moved because its node or a check of its node changed.
    ServiceTouched {
        /// Which service.
        service: ServiceName,
    },
    /// A mesh endpoint of a service, its node or a check of it changed.
    MeshTouched {
        /// The service of the endpoint.
        service: ServiceName,
    },
    /// The certificate authority's roots changed.
    ConnectRoots,
    /// The cluster's own settings changed.
    System,
    /// The coordinate of a node changed or was removed.
    Coordinates,
    /// The whole state was replaced: every waiting query must run again.
    Reset,
    /// A backup has replaced the data. A reset follows.
    Restored,
    /// A token, policy or similar changed.
    Acl {
        /// False if it is new, so that all tokens keep their permissions.
        changes_rights: bool,
    },
    /// Half of the feed's journal is new: its readers must move on.
    JournalTurned,
    /// A staged rollout has begun a step, or has ended.
    Rollout,
    /// A prepared query was stored or deleted.
    PreparedQueries,
    /// A configuration entry was stored or deleted.
    ConfigEntry(Box<crate::config_entry::EntryKey>),
    /// Another datacenter has something new to copy, or the primary has moved.
    Copies,
}
