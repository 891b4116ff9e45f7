//! The servers that this one has refused. Each refusal is reported to the operator once, but is
//! sent to the refused server repeatedly, because messages can get lost.

use std::time::Duration;

use tribune_sorted::SortedMap;

use super::{GONE_AFTER, OTHERS_MAX};
use crate::foreign_servers::Refusal;
use crate::message::{Hello, MessageBody};

/// When a server is not allowed to join the cluster, its first attempt is reported to the operator,
/// but repeated ones are not. If that server makes no attempt for this long, it is forgotten, and
/// its next attempt is reported again.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The servers that this server has recently refused to accept as members of its cluster.
#[derive(Debug, Default)]
pub(crate) struct RefusedServers {
    /// The servers by their Raft ids.
    by_id: SortedMap<u64, RefusedServer>,
}

/// A server that this one has refused to accept, for example because it is from another cluster.
#[derive(Debug)]
struct RefusedServer {
    /// The random id of the server's process, which changes at each start.
    process: u64,
    last_refused_at: Duration,
    refusal: Refusal,
}

impl RefusedServers {
    /// Records that a server was refused. Returns true if this refusal is new, and should be
    /// reported to the operator.
    pub fn record(&mut self, hello: &Hello, refusal: &Refusal, now: Duration) -> bool {
        let id = hello.server.raft_id;
        let process = hello.process;
        let earlier = self.by_id.get(&id);
        let is_new =
            earlier.is_none_or(|earlier| earlier.process != process || earlier.refusal != *refusal);
        let has_room = earlier.is_some() || self.by_id.len() < OTHERS_MAX;
        if has_room {
            self.by_id.insert(
                id,
                RefusedServer {
                    process,
                    last_refused_at: now,
                    refusal: refusal.clone(),
                },
            );
        }
        is_new
    }

    /// Returns the `Refuse` messages that tell servers why this cluster does not accept them. A
    /// message may be lost, so each is repeated for some time.
    ///
    /// Some reasons need no message. For example, a server in the wrong datacenter sees the
    /// mismatch by itself when the two servers introduce themselves.
    pub fn refusals(&self, now: Duration) -> Vec<(u64, MessageBody)> {
        if self.by_id.is_empty() {
            return Vec::new();
        }
        let mut messages = Vec::new();
        for (id, refused) in &self.by_id {
            let is_still_asking = now < refused.last_refused_at + GONE_AFTER;
            if is_still_asking && must_be_sent(&refused.refusal) {
                let body = MessageBody::Refuse {
                    process: refused.process,
                    why: refused.refusal.clone(),
                };
                messages.push((*id, body));
            }
        }
        messages
    }

    /// Forgets the servers that have been silent for a long time.
    pub fn expire(&mut self, now: Duration) {
        self.by_id
            .retain(|_, refused| now < refused.last_refused_at + REPORT_AGAIN_AFTER);
    }
}

/// True if a server that is refused a place in the cluster needs a message to learn the reason,
/// `refusal`. For the reasons that are not listed here, the refused server normally reaches the
/// same conclusion by comparing its own `Hello` message with another server's.
fn must_be_sent(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::OldData
            | Refusal::InUse { .. }
            | Refusal::Removed
            | Refusal::OldVersion
            | Refusal::Unformed
    )
}
