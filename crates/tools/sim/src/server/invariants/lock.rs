//! No two clients hold the same lock, and a lock stays free during its lock delay.
//!
//! A client believes to hold a lock from the response until it releases the lock, or until the TTL
//! of its session has passed since its last acknowledged renewal was sent. The lock delay is
//! measured in the running time of the leader that grants the next lock, from the time when the end
//! of the session was visible there.

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::{Key, SessionId};

use super::{RuleResult, hold};

const RULE: &str = "one holder, and a lock-delay";

/// The maximum time that the server's clock counts for a gap.
const GAP_GAIN: Duration = Duration::from_millis(500);

/// How long after the end of its delay a lock may still be refused.
const REFUSAL_SLACK: Duration = Duration::from_secs(2);

/// The longest lock delay that clients ask for.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// The locks that clients believe to hold, and the lock delays.
#[derive(Debug, Default)]
pub struct Locks {
    /// The virtual time until which each session certainly exists; none is forever.
    sure: SortedMap<SessionId, Option<Duration>>,
    holders: SortedMap<Key, SessionId>,
    /// The lock delays by server.
    delays: SortedMap<(usize, Key), Delay>,
    /// The running time of each server at its last restart.
    restarts: SortedMap<usize, Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Delay {
    /// The session whose end caused the delay.
    session: SessionId,
    /// The start in running time.
    from: Duration,
    to: Duration,
    /// The number of clock gaps before the delay.
    gaps: u64,
    /// How much earlier it may end, because it was measured on the clock of another server.
    slack: Duration,
    /// True if the server has forgotten the delay. Refusals from before may still arrive.
    is_lost: bool,
}

/// The running time of a server, and the number of gaps in its clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunningTime {
    pub running: Duration,
    pub gaps: u64,
}

/// The situation when a lock was requested.
#[derive(Clone, Debug, Default)]
pub struct LockContext {
    /// The running time of each server.
    pub sent: Arc<[RunningTime]>,
    /// The sessions that held the keys at that time, as the leader knew.
    pub held: Vec<(Key, SessionId)>,
}

impl Locks {
    /// A session was created or renewed by a request that was sent at `sent`.
    pub fn sure(&mut self, id: SessionId, sent: Duration, ttl: Option<Duration>) {
        self.sure.insert(id, ttl.map(|ttl| sent + ttl));
    }

    /// A client is about to release a lock.
    pub fn gives_back(&mut self, key: &Key, id: SessionId) {
        if self.holders.get(key) == Some(&id) {
            self.holders.remove(key);
        }
    }

    /// A client is about to destroy a session.
    pub fn ends(&mut self, id: SessionId) {
        self.sure.remove(&id);
    }

    /// A client acquired a lock. The answer of a slow server may come after the end of the session.
    pub fn granted(&mut self, key: &Key, id: SessionId, now: Duration) -> RuleResult {
        let is_sure = |id: &SessionId| {
            self.sure
                .get(id)
                .is_some_and(|until| until.is_none_or(|until| until > now))
        };
        if !is_sure(&id) {
            return Ok(());
        }
        let before = self.holders.get(key).copied();
        let still = before.filter(|other| *other != id && is_sure(other));
        self.holders.insert(key.clone(), id);
        hold(RULE, still.is_none(), || {
            format!("{key} is held by {id}, and {still:?} believes to hold it")
        })
    }

    /// A server published the end of a session.
    pub fn released(
        &mut self,
        server: usize,
        session: SessionId,
        keys: &[Key],
        delay_ms: u64,
        RunningTime {
            running: from,
            gaps,
        }: RunningTime,
    ) {
        let to = from + Duration::from_millis(delay_ms);
        for key in keys {
            let slack = Duration::ZERO;
            let delay = Delay {
                session,
                from,
                to,
                gaps,
                slack,
                is_lost: false,
            };
            self.delays.insert((server, key.clone()), delay);
        }
    }

    /// A server continues with a snapshot of the leader `from`, which contains the end of a
    /// session. It also has the rest of the lock delays from there. Both running times are current.
    /// If the leader was suspended meanwhile, its clock does not tell how long the rest is.
    pub fn copied(
        &mut self,
        (leader, leader_time): (usize, RunningTime),
        (server, time): (usize, RunningTime),
        keys: &[Key],
    ) {
        for key in keys {
            let known = self.delays.get(&(leader, key.clone())).copied();
            let is_comparable = |delay: &Delay| !delay.is_lost && delay.gaps == leader_time.gaps;
            let Some(known) = known.filter(is_comparable) else {
                continue;
            };
            let left = known.to.saturating_sub(leader_time.running);
            let RunningTime {
                running: from,
                gaps,
            } = time;
            let slack = left / 5 + GAP_GAIN;
            let delay = Delay {
                from,
                to: from + left,
                gaps,
                slack,
                ..known
            };
            self.delays.insert((server, key.clone()), delay);
        }
    }

    /// A lock was acquired from this leader. `given` is its running time when the entry was on the
    /// way to the first disk.
    pub fn taken(
        &self,
        leader: usize,
        key: &Key,
        context: &LockContext,
        given: RunningTime,
    ) -> RuleResult {
        let delay = self.delays.get(&(leader, key.clone()));
        let Some(delay) = delay.filter(|delay| !delay.is_lost) else {
            return Ok(());
        };
        let RunningTime { running, gaps } = given;
        let sent = context.sent[leader].running;
        let gaps = u32::try_from(gaps.saturating_sub(delay.gaps)).unwrap_or(u32::MAX);
        let end = delay.to.saturating_sub(GAP_GAIN * gaps + delay.slack);
        // A request from before the end of the session was visible must also be refused, if the
        // session held the lock at that time.
        let seen = sent >= delay.from || context.held.contains(&(key.clone(), delay.session));
        let free = running >= end || delay.from == delay.to || !seen;
        hold(RULE, free, || {
            let left = delay.to.saturating_sub(running);
            format!("{key} was taken {left:?} before its lock-delay was over")
        })
    }

    /// True if a server may refuse a lock without a log entry, because of a lock delay. The request
    /// was sent at this running time of each server.
    pub fn may_refuse(&self, key: &Key, sent: &[RunningTime]) -> bool {
        sent.iter().enumerate().any(|(server, time)| {
            let known = self
                .delays
                .get(&(server, key.clone()))
                .map(|delay| delay.to);
            let replayed = self.restarts.get(&server).map(|at| *at + DELAY_MAX);
            known
                .max(replayed)
                .is_some_and(|end| time.running < end + REFUSAL_SLACK)
        })
    }

    /// A server restarted and takes the age of its lock delays from the wall clock. That may
    /// be wrong, so they may end early, or begin again.
    pub fn restarted(&mut self, server: usize, time: RunningTime) {
        self.restarts.insert(server, time.running);
        let of_server = self
            .delays
            .iter_mut()
            .filter(|((owner, _), _)| *owner == server);
        of_server.for_each(|(_, delay)| delay.is_lost = true);
    }
}
