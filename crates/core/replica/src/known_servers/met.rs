//! Remembers the last `Hello`, the message in which a server describes itself, of every server that
//! this one has met, including those of other clusters.
//!
//! This server drops the messages of a server whose last `Hello` placed it in another cluster. But
//! that `Hello` may be out of date, because a member that has a leader does not repeat it. So while
//! it drops messages, this server regularly *asks* the sender for a fresh `Hello`. It asks by
//! sending the stored one back, to which a server replies with its current one.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::level::Level;
use uuid::Uuid;

use super::GONE_AFTER;
use crate::message::Hello;

/// The maximum number of servers to remember. Beyond this limit, the server whose last `Hello`
/// message is the oldest is forgotten.
const MET_MAX: usize = 256;

/// This server drops messages from a server whose last `Hello` (its self-description) named another
/// cluster. That `Hello` may be outdated, so after dropping messages for this long, this server
/// asks for a fresh one. The delay gives a newly formed cluster time to spread its id.
const ASK_AFTER: Duration = Duration::from_millis(200);

/// The servers from which this one has received a `Hello` message, including servers of other
/// clusters.
#[derive(Debug, Default)]
pub(crate) struct MetServers {
    /// The servers by their Raft ids.
    by_id: SortedMap<u64, MetServer>,
}

/// Another server, as it has described itself in a `Hello` message.
#[derive(Debug)]
struct MetServer {
    /// The most recently received message in which the server describes itself. It may be out of
    /// date.
    hello: Hello,
    received_at: Duration,
    /// When to ask the other server for a fresh `Hello`, to check whether it really belongs to
    /// another cluster. This is set when one of its messages is dropped because it seems to, and
    /// cleared once it has been asked.
    ask_at: Option<Duration>,
}

impl MetServers {
    /// Stores the `Hello` message in which another server describes itself.
    pub fn meet(&mut self, hello: &Hello, now: Duration) {
        let id = hello.server.raft_id;
        // Keep the time at which the sender is asked for a fresh `Hello`. If each incoming `Hello`
        // reset it, frequent ones could put off that request for ever.
        let ask_at = self.by_id.get(&id).and_then(|met| met.ask_at);
        self.by_id.insert(
            id,
            MetServer {
                hello: hello.clone(),
                received_at: now,
                ask_at,
            },
        );
        if self.by_id.len() > MET_MAX {
            let oldest = self.by_id.iter().min_by_key(|(_, met)| met.received_at);
            if let Some((&oldest_id, _)) = oldest {
                self.by_id.remove(&oldest_id);
            }
        }
    }

    /// True if a `Hello` message has been received from a server with this name.
    pub fn has_met(&self, name: &NodeName) -> bool {
        let name = name.folded();
        self.by_id
            .values()
            .any(|met| met.hello.server.name.folded() == name)
    }

    /// Returns the newest data format that a server supports, according to its last `Hello`
    /// message.
    pub fn level_of(&self, id: u64) -> Option<Level> {
        self.by_id.get(&id).map(|met| met.hello.server.level)
    }

    /// Returns the cluster id that the server with the Raft id `id` stated in its last `Hello`
    /// message. The result is the nil UUID if that server had no cluster.
    pub fn named_cluster(&self, id: u64) -> Option<Uuid> {
        self.by_id.get(&id).map(|met| met.hello.cluster_id)
    }

    /// Returns the id of the cluster to which the given servers say they belong. If they disagree,
    /// servers with a recent `Hello` message are preferred, and among those a server that has a
    /// leader.
    pub fn cluster_named_by(&self, ids: impl Iterator<Item = u64>, now: Duration) -> Option<Uuid> {
        let best = ids
            .filter_map(|id| self.by_id.get(&id))
            .filter(|met| met.hello.is_member && !met.hello.cluster_id.is_nil())
            .max_by_key(|met| {
                let is_recent = now < met.received_at + GONE_AFTER;
                (is_recent, met.hello.has_leader, met.received_at)
            })?;
        Some(best.hello.cluster_id)
    }

    /// Records that a message from the server `id` was dropped, because that server's stored
    /// `Hello` (its self-description) names another cluster.
    ///
    /// That `Hello` may be outdated, so this function returns it from time to time, for the caller
    /// to send back. A server that receives its own `Hello` replies with a fresh one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<&Hello> {
        let met = self.by_id.get_mut(&id)?;
        let ask_at = *met.ask_at.get_or_insert(now + ASK_AFTER);
        if now < ask_at {
            return None;
        }
        met.ask_at = None;
        Some(&met.hello)
    }
}
