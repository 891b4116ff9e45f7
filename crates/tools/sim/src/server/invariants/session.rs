//! No session ends earlier than its TTL after the last renewal, measured in the running time of the
//! leader that ends it. A session that is not renewed does end.

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::SessionId;

use super::lock::RunningTime;
use super::{RuleResult, hold};

const RULE: &str = "a session ends in its time";

/// The running time of each server at the last renewal, and the TTL in milliseconds.
#[derive(Debug, Default)]
pub struct Sessions {
    live: SortedMap<SessionId, (Arc<[RunningTime]>, u64)>,
    ended: SortedMap<SessionId, Arc<[RunningTime]>>,
}

impl Sessions {
    /// A session was created or restored. The end of its earlier life may still be in the log.
    pub fn begun(&mut self, id: SessionId, ttl_ms: u64, time: Arc<[RunningTime]>) {
        self.live
            .insert(id, (self.ended.remove(&id).unwrap_or(time), ttl_ms));
    }

    /// A renewal was acknowledged that was sent at this time.
    pub fn renewed(&mut self, id: SessionId, sent: Arc<[RunningTime]>) {
        if let Some((since, _)) = self.live.get_mut(&id) {
            *since = sent;
        }
    }

    /// This leader ended a session. `asked` is true if a client destroyed it.
    pub fn ended(
        &mut self,
        id: SessionId,
        asked: bool,
        leader: usize,
        time: &[RunningTime],
    ) -> RuleResult {
        let Some((since, ttl_ms)) = self.live.remove(&id) else {
            return Ok(());
        };
        let lived = time[leader].running.saturating_sub(since[leader].running);
        self.ended.insert(id, since);
        let ttl = Duration::from_millis(ttl_ms);
        hold(RULE, asked || (ttl_ms > 0 && lived >= ttl), || {
            format!("session {id} of {ttl:?} ended by itself after {lived:?}")
        })
    }

    /// After a long time without renewals, no session with a TTL may remain.
    pub fn quiet(&self) -> RuleResult {
        let left = self.live.iter().find(|(_, (_, ttl_ms))| *ttl_ms > 0);
        hold(RULE, left.is_none(), || {
            format!("it has not ended: {left:?}")
        })
    }
}
