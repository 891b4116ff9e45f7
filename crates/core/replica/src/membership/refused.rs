//! The servers that this one has refused. The operator hears of each refusal once, and the refused
//! server repeatedly, because messages get lost.

use std::time::Duration;

use tribune_sorted::SortedMap;

use super::{GONE_AFTER, OTHERS_MAX};
use crate::foreign_servers::Refusal;
use crate::message::{Hello, MessageBody};

/// A refused server is reported again if it was silent for this time.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The servers that were refused a short time ago.
#[derive(Debug, Default)]
pub(crate) struct RefusedServers {
    by_id: SortedMap<u64, RefusedServer>,
}

/// A server that does not belong here.
#[derive(Debug)]
struct RefusedServer {
    process: u64,
    /// When it was last refused.
    at: Duration,
    why: Refusal,
}

impl RefusedServers {
    /// Records that a server was refused. True if the operator does not know it yet.
    pub fn record(&mut self, hello: &Hello, why: &Refusal, now: Duration) -> bool {
        let id = hello.server.raft_id;
        let process = hello.process;
        let known = self.by_id.get(&id);
        let is_new = known.is_none_or(|known| known.process != process || known.why != *why);
        if self.by_id.len() < OTHERS_MAX || known.is_some() {
            self.by_id.insert(
                id,
                RefusedServer {
                    process,
                    at: now,
                    why: why.clone(),
                },
            );
        }
        is_new
    }

    /// The messages to servers that cannot know why they were refused. Any of them may be lost, so
    /// they are repeated for some time.
    pub fn refusals(&self, now: Duration) -> Vec<(u64, MessageBody)> {
        if self.by_id.is_empty() {
            return Vec::new();
        }
        let is_due = |refused: &RefusedServer| {
            now < refused.at + GONE_AFTER
                && matches!(
                    refused.why,
                    Refusal::OldData
                        | Refusal::InUse { .. }
                        | Refusal::Removed
                        | Refusal::OldVersion
                        | Refusal::Unformed
                )
        };
        let refused = self.by_id.iter().filter(|(_, refused)| is_due(refused));
        let body = |refused: &RefusedServer| MessageBody::Refuse {
            process: refused.process,
            why: refused.why.clone(),
        };
        refused.map(|(id, refused)| (*id, body(refused))).collect()
    }

    /// Forgets the servers that have been silent for long.
    pub fn expire(&mut self, now: Duration) {
        self.by_id
            .retain(|_, refused| now < refused.at + REPORT_AGAIN_AFTER);
    }
}
