//! The last introduction of every server that this one has met, including foreign servers. An
//! introduction may be out of date: a member that has a leader does not repeat it.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::level::Level;
use uuid::Uuid;

use super::GONE_AFTER;
use crate::message::Hello;

/// The maximum number of servers that are remembered after they introduced themselves. Beyond it,
/// the one that did so first is forgotten.
const MET_MAX: usize = 256;

/// A server that is ignored for this time is asked for a new introduction. Until then, one of the
/// two may just be about to learn the id of their new cluster.
const ASK_AFTER: Duration = Duration::from_millis(200);

/// All servers that ever introduced themselves.
#[derive(Debug, Default)]
pub(crate) struct MetServers {
    by_id: SortedMap<u64, MetServer>,
}

/// A server that has introduced itself.
#[derive(Debug)]
struct MetServer {
    /// The introduction that came last. The server may have sent a later one.
    hello: Hello,
    at: Duration,
    /// When it was first ignored since it was last asked for a new introduction.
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
                at: now,
                ignored_at,
            },
        );
        if self.by_id.len() > MET_MAX {
            let first = self
                .by_id
                .iter()
                .min_by_key(|(_, met)| met.at)
                .map(|(id, _)| *id);
            first.and_then(|id| self.by_id.remove(&id));
        }
    }

    /// True if a server with this name has ever introduced itself.
    pub fn has_met(&self, name: &NodeName) -> bool {
        let name = name.folded();
        self.by_id
            .values()
            .any(|met| met.hello.server.name.folded() == name)
    }

    /// The highest level that a server supports, by its last introduction.
    pub fn level_of(&self, id: u64) -> Option<Level> {
        self.by_id.get(&id).map(|met| met.hello.server.level)
    }

    /// The cluster in the last introduction of a server; nil if it named none.
    pub fn named_cluster(&self, id: u64) -> Option<Uuid> {
        self.by_id.get(&id).map(|met| met.hello.cluster_id)
    }

    /// The cluster that these servers name as its members. If they differ, a recent introduction
    /// counts most, and then one from a server that has a leader.
    pub fn cluster_named_by(&self, ids: impl Iterator<Item = u64>, now: Duration) -> Option<Uuid> {
        let servers = ids.filter_map(|id| self.by_id.get(&id));
        let named = servers.filter(|met| met.hello.is_member && !met.hello.cluster_id.is_nil());
        let best =
            named.max_by_key(|met| (now < met.at + GONE_AFTER, met.hello.has_leader, met.at));
        best.map(|met| met.hello.cluster_id)
    }

    /// Records that a server is ignored. Returns its last introduction if it is time to ask for a
    /// new one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<&Hello> {
        let met = self.by_id.get_mut(&id)?;
        if now < *met.ignored_at.get_or_insert(now) + ASK_AFTER {
            return None;
        }
        met.ignored_at = None;
        Some(&met.hello)
    }
}
