//! Ends sessions that were not renewed, so that a client which has crashed does not keep its locks.
//! Renewals are frequent, so they only move a deadline in the leader's memory, and only the expiry
//! is written to the log. The leader waits for twice the TTL, and a new leader restarts every TTL.
//!
//! The state lags behind the log, so the leader also tracks the sessions that unapplied log entries
//! create or may end. In this file, `applied` is the index of the last applied log entry.
//!
//! Source: <https://developer.hashicorp.com/consul/docs/dynamic-app-config/sessions>.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::SessionId;
use tribune_state::deadlines::Deadlines;
use tribune_state::session::SessionRisk;

/// A session expires after this multiple of its time to live without a renewal.
const TTL_MULTIPLIER: u32 = 2;
/// How long to wait before the end of a session is proposed again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The deadlines of sessions with a time to live.
#[derive(Debug, Default)]
pub(crate) struct SessionTtl {
    deadlines: Deadlines<SessionId>,
    /// Sessions whose destruction has been proposed, and may already be in the log. The leader
    /// refuses to renew them, because they are about to end.
    ending: SortedSet<SessionId>,
    /// The sessions that may be ended by a write that is in the log but not applied yet, such as
    /// the deregistration of their node. The value is the log index of that write.
    ///
    /// Until the write is applied, the leader refuses other sessions' attempts to lock the keys
    /// that these sessions hold. Lock delays are checked only before a command enters the log. So
    /// an attempt that was accepted now would get the lock right after the session ends, without
    /// the lock delay.
    at_risk: SortedMap<SessionId, u64>,
    /// Sessions whose creation is in the log but may not be applied yet, each with the index of
    /// that log entry. `forget_beginnings` removes the applied ones.
    beginning: SortedMap<SessionId, u64>,
}

impl SessionTtl {
    /// Restarts the TTL of a session. A session with a `ttl_ms` of 0 gets no deadline.
    ///
    /// This also forgets that the session's destruction has been proposed. So check `is_ending`
    /// before renewing a session with this function, or a session that is about to be destroyed
    /// would look as if it had been renewed.
    pub fn arm(&mut self, now: Duration, id: SessionId, ttl_ms: u64) {
        self.ending.remove(&id);
        self.deadlines.remove(&id);
        if ttl_ms == 0 {
            return;
        }
        let lifetime = Duration::from_millis(ttl_ms) * TTL_MULTIPLIER;
        self.deadlines.set(id, now + lifetime);
    }

    /// Forgets a session that has ended.
    pub fn disarm(&mut self, id: SessionId) {
        self.ending.remove(&id);
        self.at_risk.remove(&id);
        self.deadlines.remove(&id);
    }

    /// True after the end of a session was proposed. The session can no longer be renewed.
    pub fn is_ending(&self, id: SessionId) -> bool {
        self.ending.contains(&id)
    }

    /// True if a write that is not applied yet may end this session. Until that write is applied,
    /// the state still shows the session as holding its locks.
    pub fn may_end(&self, id: SessionId, applied: u64) -> bool {
        self.is_ending(id) || self.at_risk.get(&id).is_some_and(|index| *index > applied)
    }

    /// Records that the write at log index `index` may invalidate the sessions in `risk`, for
    /// example by deregistering their node. `may_end` returns true for them until that write is
    /// applied.
    pub fn note_risk(&mut self, risk: SessionRisk, index: u64, applied: u64) {
        if risk.has_unknown_node_id {
            self.prolong_pending_risks(index, applied);
        }
        self.at_risk
            .extend(risk.sessions.into_iter().map(|id| (id, index)));
    }

    /// `at_risk` lists the sessions that an unapplied write may end. This function keeps all of
    /// them listed until the write at `index` is applied too. That write registers a node under an
    /// id that is not in the catalog yet, so it is unknown which sessions it ends. For example:
    ///
    /// 1. An earlier, unapplied write gives that id to node `a`, which adds the sessions of `a` to
    ///    `at_risk`.
    /// 2. The write at `index` registers node `b` with the same id. That renames `a`, which ends
    ///    its sessions.
    fn prolong_pending_risks(&mut self, index: u64, applied: u64) {
        self.at_risk
            .retain(|_, earlier_index| *earlier_index > applied);
        for earlier_index in self.at_risk.values_mut() {
            *earlier_index = index;
        }
    }

    /// Records that the log entry at `index` creates the session `id`, and is not applied on this
    /// leader yet. The client may already have learned of the session from a faster follower. This
    /// record keeps the leader from rejecting the client's renewal as one for an unknown session.
    pub fn note_beginning(&mut self, id: SessionId, index: u64) {
        self.beginning.insert(id, index);
    }

    /// Call this if a command that destroys a session is appended to the log while the command that
    /// creates the session is still unapplied. The leader then stops treating the session as about
    /// to be created, so that clients cannot renew it.
    pub fn cancel_beginning(&mut self, id: SessionId) {
        self.beginning.remove(&id);
    }

    /// True if the log entry that creates this session is not applied on this leader yet. The
    /// client may already know the session, because a follower with a faster disk can apply the
    /// entry first and answer the client.
    pub fn is_beginning(&self, id: SessionId, applied: u64) -> bool {
        self.beginning
            .get(&id)
            .is_some_and(|index| *index > applied)
    }

    /// Cleans up `beginning`, the list of sessions whose creation is still waiting in the log, by
    /// removing those whose entries have been applied.
    pub fn forget_beginnings(&mut self, applied: u64) {
        self.beginning.retain(|_, index| *index > applied);
    }

    /// Records that a command to destroy this session has been appended to the log, but is not
    /// applied yet.
    pub fn note_ending(&mut self, id: SessionId) {
        self.ending.insert(id);
    }

    /// Returns up to `limit` expired sessions, whose end the caller must propose. Each gets a new
    /// deadline, in case the proposal is lost.
    pub fn expired(&mut self, now: Duration, limit: usize) -> Vec<SessionId> {
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some((_, id)) = self.deadlines.pop_expired(now)
        {
            expired.push(id);
        }
        for id in &expired {
            self.deadlines.set(*id, now + RETRY_PAUSE);
            self.ending.insert(*id);
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u128) -> SessionId {
        SessionId(uuid::Uuid::from_u128(n))
    }

    #[test]
    fn a_session_ends_after_twice_its_ttl_and_not_before() {
        let mut ttl = SessionTtl::default();
        ttl.arm(Duration::ZERO, id(1), 10_000);
        assert!(ttl.expired(Duration::from_millis(19_999), 10).is_empty());
        ttl.arm(Duration::from_secs(15), id(1), 10_000);
        assert!(ttl.expired(Duration::from_secs(34), 10).is_empty());
        assert_eq!(ttl.expired(Duration::from_secs(35), 10), vec![id(1)]);
        assert!(
            ttl.expired(Duration::from_secs(36), 10).is_empty(),
            "proposed once"
        );
        assert!(ttl.is_ending(id(1)));
    }

    #[test]
    fn a_write_with_an_unknown_node_id_prolongs_the_risks_of_unapplied_writes() {
        let risk = |sessions, has_unknown_node_id| SessionRisk {
            sessions,
            has_unknown_node_id,
        };
        let mut ttl = SessionTtl::default();
        ttl.note_risk(risk(vec![id(1)], false), 10, 9);
        ttl.note_risk(risk(vec![id(2)], true), 11, 10);
        ttl.note_risk(risk(Vec::new(), true), 12, 10);
        ttl.note_risk(risk(Vec::new(), false), 13, 10);
        assert!(!ttl.may_end(id(1), 10));
        assert!(ttl.may_end(id(2), 11));
        assert!(!ttl.may_end(id(2), 12));
    }
}
