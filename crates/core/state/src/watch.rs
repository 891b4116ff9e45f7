//! Decides which blocking queries a write wakes. Each query waits on *topics*, which are parts of
//! the state. A write produces events, and `touched` maps each event to the topics that it changes.
//! Topics hold the names of nodes and services in lower case, which `folded` returns.
//!
//! A query's topics cover everything that can change its answer, so that no change is missed. They
//! cover little else, so that a write wakes few queries.

use crate::config_entry::{EntryKey, kind};
use crate::event::Event;
use crate::ids::{Key, NodeName, ServiceName, SessionId};

/// A part of the state that a blocking query depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// A single key in the KV store.
    KvKey(Key),
    /// Every key that starts with this prefix.
    KvPrefix(Key),
    /// The session table.
    Sessions,
    /// One session.
    Session(SessionId),
    /// All nodes in the catalog, with the service instances on them. A query that waits on this is
    /// woken when any node or instance is added, changed or removed.
    Nodes,
    /// One node with its services.
    Node(NodeName),
    /// The checks of one node and of its services.
    NodeChecks(NodeName),
    /// The service table.
    Services,
    /// The removal of an instance of any service.
    ServiceRemoved,
    /// One service: its instances, their checks and nodes.
    Service(ServiceName),
    /// The instances that accept mesh traffic for a service, such as its sidecars, with their
    /// checks and nodes.
    ServiceMesh(ServiceName),
    /// The check table.
    Checks,
    /// The certificate authority's roots.
    ConnectRoots,
    /// The cluster's own settings.
    System,
    /// The coordinates of nodes.
    Coordinates,
    /// Tokens, policies and other ACL objects.
    Acl,
    /// The server's bounded buffer of recent changes, from which client agents fetch their updates.
    ///
    /// An agent is normally woken only by changes to the data that it follows. If that data never
    /// changed, the agent's position would eventually drop out of the buffer. So each agent also
    /// waits on this topic, which wakes it whenever half of the buffer has been overwritten, or the
    /// server has emptied the buffer.
    FeedJournal,
    /// The staged rollouts, which are KV changes that reach the nodes in steps.
    Rollouts,
    /// The definitions of prepared queries.
    PreparedQueries,
    /// The configuration entries.
    ConfigEntries,
    /// The configuration entries of gateways.
    Gateways,
    /// The configuration entries that apply to every service.
    GlobalEntries,
    /// The configuration entries of one service from which discovery chains are built.
    ChainEntries(ServiceName),
    /// The intentions for one destination service, or for the wildcard destination.
    Intentions(ServiceName),
    /// The data that other datacenters replicate from this one, such as ACL tokens and
    /// configuration entries. Replicated KV keys have their own topic, `KvPrefix`.
    Copies,
}

impl Topic {
    /// Returns the narrowest `Topic` (a part of the state that blocking queries wait on) that
    /// contains this configuration entry.
    pub(crate) fn of_entry(key: &EntryKey) -> Topic {
        let service = || ServiceName::from(key.name.as_str()).folded();
        match key.kind.as_str() {
            kind::PROXY_DEFAULTS | kind::MESH => Topic::GlobalEntries,
            kind::INTENTIONS => Topic::Intentions(service()),
            other if kind::OF_CHAIN.contains(&other) => Topic::ChainEntries(service()),
            other if kind::GATEWAYS.contains(&other) => Topic::Gateways,
            _ => Topic::ConfigEntries,
        }
    }
}

/// Calls `wake` for each `Topic` (a part of the state that blocking queries wait on) that `event`
/// changes. `Topic::KvPrefix` is never reported: the caller must find the matching prefixes from
/// the key.
pub fn touched(event: &Event, mut wake: impl FnMut(Topic)) {
    match event {
        Event::Kv { key, .. } => wake(Topic::KvKey(key.clone())),
        Event::Session { id, .. } => {
            wake(Topic::Sessions);
            wake(Topic::Session(*id));
        }
        Event::Node { node, .. } => {
            wake(Topic::Nodes);
            wake(Topic::Node(node.folded()));
        }
        Event::Service {
            node,
            service,
            removed,
            ..
        } => {
            if *removed {
                wake(Topic::ServiceRemoved);
            }
            wake(Topic::Nodes);
            wake(Topic::Services);
            wake(Topic::Node(node.folded()));
            wake(Topic::Service(service.folded()));
        }
        Event::Check { node, service, .. } => {
            wake(Topic::Checks);
            wake(Topic::NodeChecks(node.folded()));
            if let Some(service) = service {
                wake(Topic::Service(service.folded()));
            }
        }
        Event::ServiceTouched { service } => wake(Topic::Service(service.folded())),
        Event::MeshTouched { service } => wake(Topic::ServiceMesh(service.folded())),
        Event::ConnectRoots => wake(Topic::ConnectRoots),
        Event::Acl { .. } => wake(Topic::Acl),
        Event::JournalTurned => wake(Topic::FeedJournal),
        Event::Rollout => wake(Topic::Rollouts),
        Event::PreparedQueries => wake(Topic::PreparedQueries),
        Event::ConfigEntry(key) => {
            wake(Topic::ConfigEntries);
            wake(Topic::of_entry(key));
        }
        Event::Copies => wake(Topic::Copies),
        Event::System => wake(Topic::System),
        Event::Coordinates => wake(Topic::Coordinates),
        // These events name no topic. After a `Reset`, which also follows a full restore, every
        // waiting query must run again, so the caller has to handle it.
        Event::Reset | Event::Restored => {}
    }
}
