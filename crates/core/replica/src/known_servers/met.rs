//! Remembers the last `Hello`, the message in which a server describes itself, of every server
//! that this one has met, including those of other clusters. A `Hello` may be out of date: a member
//! that has a leader does not repeat it.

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

/// This server drops the messages of any server that seems to belong to another cluster. That
/// impression may be outdated, so while it drops them, it asks the sender for its current cluster
/// id at this interval. The first question waits this long too, which gives a newly formed cluster
/// time to spread its id.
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
    /// When this server began to drop the remote server's messages, because the remote server's
    /// last `Hello` showed that it is not in this cluster.
    ///
    /// That `Hello` may be outdated, so after `ASK_AFTER` this server asks for a new one. It then
    /// resets this field to `None`, and the next dropped message starts the timer again.
    ignored_since: Option<Duration>,
}

impl MetServers {
    /// Stores the `Hello` message in which another server describes itself.
    pub fn meet(&mut self, hello: &Hello, now: Duration) {
        let id = hello.server.raft_id;
        // If this server is dropping the sender's messages, `ignored_since` records since when.
        // Keep that time, because it decides when the two servers next exchange their cluster ids.
        // If each incoming `Hello` reset it, frequent `Hello` messages could put off that exchange
        // for ever.
        let ignored_since = self.by_id.get(&id).and_then(|met| met.ignored_since);
        self.by_id.insert(
            id,
            MetServer {
                hello: hello.clone(),
                received_at: now,
                ignored_since,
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

    /// Records that a message from the server `id` was dropped, because that server's last `Hello`
    /// (its self-description) placed it in another cluster.
    ///
    /// That `Hello` may be outdated. So after `ASK_AFTER`, this returns it for the caller to send
    /// back. A server that receives its own `Hello` replies with a fresh one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<&Hello> {
        let met = self.by_id.get_mut(&id)?;
        let ignored_since = *met.ignored_since.get_or_insert(now);
        if now < ignored_since + ASK_AFTER {
            return None;
        }
        met.ignored_since = None;
        Some(&met.hello)
    }
}
