//! The last introduction of every server that this one has met, including foreign servers. An
//! introduction may be out of date: a member that has a leader does not repeat it.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::level::Level;
use uuid::Uuid;

use super::GONE_AFTER;
use crate::message::Hello;

/// The maximum number of servers to remember. Beyond this limit, the server with the oldest
/// introduction is forgotten.
const MET_MAX: usize = 256;

/// A server that has been ignored for this long is asked for a new introduction. The delay exists
/// because either server may be just about to learn the id of their new cluster.
const ASK_AFTER: Duration = Duration::from_millis(200);

/// All servers that ever introduced themselves.
#[derive(Debug, Default)]
pub(crate) struct MetServers {
    by_id: SortedMap<u64, MetServer>,
}

/// A server that has introduced itself.
#[derive(Debug)]
struct MetServer {
    /// The introduction that arrived last. The server may have sent a later one.
    hello: Hello,
    received_at: Duration,
    /// When a message of this server was first ignored, since the last request for a new
    /// introduction.
    ignored_at: Option<Duration>,
}

impl MetServers {
    /// Records a server that has introduced itself.
    pub fn meet(&mut self, hello: &Hello, now: Duration) {
        let id = hello.server.raft_id;
        let ignored_at = self.by_id.get(&id).and_then(|met| met.ignored_at);
        self.by_id.insert(
            id,
            MetServer {
                hello: hello.clone(),
                received_at: now,
                ignored_at,
            },
        );
        if self.by_id.len() > MET_MAX {
            let oldest = self.by_id.iter().min_by_key(|(_, met)| met.received_at);
            if let Some((&oldest_id, _)) = oldest {
                self.by_id.remove(&oldest_id);
            }
        }
    }

    /// True if a server with this name has ever introduced itself.
    pub fn has_met(&self, name: &NodeName) -> bool {
        let name = name.folded();
        self.by_id
            .values()
            .any(|met| met.hello.server.name.folded() == name)
    }

    /// Returns the highest format level that a server supports, according to its last introduction.
    pub fn level_of(&self, id: u64) -> Option<Level> {
        self.by_id.get(&id).map(|met| met.hello.server.level)
    }

    /// Returns the cluster id from a server's last introduction, which is nil if it had no cluster.
    pub fn named_cluster(&self, id: u64) -> Option<Uuid> {
        self.by_id.get(&id).map(|met| met.hello.cluster_id)
    }

    /// Returns the cluster of which these servers report to be members. If they disagree, a recent
    /// introduction wins, and then one from a server that has a leader.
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

    /// Records that a server is ignored. Returns its last introduction if it is time to ask for a
    /// new one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<&Hello> {
        let met = self.by_id.get_mut(&id)?;
        let ignored_at = *met.ignored_at.get_or_insert(now);
        if now < ignored_at + ASK_AFTER {
            return None;
        }
        met.ignored_at = None;
        Some(&met.hello)
    }
}
