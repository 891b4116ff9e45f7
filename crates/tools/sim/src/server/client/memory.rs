//! The data that one client remembers: its session, its locks, the versions that it has seen, and
//! the index of its watch.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::kv::{KvBody, KvCommand, KvRow};
use tribune_state::session::SessionCommand;
use tribune_state::txn::TxnResult;
use tribune_state::{Body, Command, Index, Key, Outcome, SessionId};

use super::request::{Action, PendingRequest, Response};
use crate::rng::Rng;

/// One client.
#[derive(Debug, Default)]
pub struct Memory {
    /// The number of the watcher; none for a client without a watch.
    pub watches: Option<usize>,
    /// The index of its watch, and whether it comes from a stale read.
    pub index: Index,
    pub index_is_stale: bool,
    pub session: Option<OwnSession>,
    /// The locks that the client believes to hold.
    pub locks: Vec<Key>,
    /// The versions that the client has seen; 0 for a missing key.
    pub versions: SortedMap<Key, Index>,
    /// The number of operations left in the current burst.
    burst: u32,
    waits: bool,
}

/// The session of a client.
#[derive(Clone, Copy, Debug)]
pub struct OwnSession {
    pub id: SessionId,
    pub ttl: Option<Duration>,
    /// When to renew it next; none to let it expire.
    pub renew: Option<Duration>,
}

/// The maximum number of versions to remember.
const VERSIONS_MAX: usize = 64;

/// The rate at which a client stops renewing its session.
const FORGETS_PER_MILLE: u32 = 60;

/// The rate of renewals that come shortly before or after the session expires.
const LATE_PER_MILLE: u32 = 60;

/// The rate at which a client starts a burst after an answer.
const BURST_PER_MILLE: u32 = 15;

/// The maximum number of operations in a burst.
const BURST_MAX: u64 = 60;

/// The pause between two operations of a burst.
const BURST_THINK: Duration = Duration::from_micros(500);

impl Memory {
    pub fn client() -> Memory {
        Memory::default()
    }

    pub fn watcher(number: usize) -> Memory {
        Memory {
            watches: Some(number),
            ..Memory::default()
        }
    }

    /// True while the client waits for an answer.
    pub fn waits(&self) -> bool {
        self.waits
    }

    /// To be called before a request is sent.
    pub fn sends(&mut self, action: &Action) {
        self.waits = true;
        match action {
            Action::Write(Command::Kv(KvCommand::Unlock(set, _))) => {
                self.locks.retain(|key| *key != set.key);
            }
            Action::Write(Command::Session(SessionCommand::Destroy(_))) => self.forget_session(),
            _ => {}
        }
    }

    /// To be called when the client no longer waits.
    pub fn done(&mut self) {
        self.waits = false;
        self.burst = self.burst.saturating_sub(1);
    }

    /// The mean pause before the next request.
    pub fn think(&self, usual: Duration) -> Duration {
        if self.burst > 0 { BURST_THINK } else { usual }
    }

    /// Updates the memory with a response. Returns the session that the response confirms, with the
    /// start and length of its time to live.
    pub fn update(
        &mut self,
        op: &PendingRequest,
        response: &Response,
        now: Duration,
        rng: &mut Rng,
    ) -> Option<(SessionId, Duration, Option<Duration>)> {
        if self.burst == 0 && self.watches.is_none() && rng.chance(BURST_PER_MILLE) {
            self.burst = u32::try_from(rng.below(BURST_MAX)).unwrap_or(0);
        }
        match (response, &op.action) {
            (Response::Read(answer), action) => {
                if let Body::Kv(KvBody::Rows(rows)) = &answer.body {
                    rows.iter().for_each(|row| self.saw(row));
                    if let (true, Action::Read { query, .. }) = (rows.is_empty(), action)
                        && let tribune_state::Query::Kv(tribune_state::kv::KvQuery::Get(key)) =
                            query
                    {
                        self.versions.insert(key.clone(), Index(0));
                    }
                }
                if self.watches.is_some() {
                    self.index = answer.index;
                    self.index_is_stale = action.is_stale();
                }
                None
            }
            (Response::Wrote(outcome), Action::Write(command)) => {
                self.wrote(op.sent, command, outcome, now, rng)
            }
            (Response::Renewed(true), _) => {
                let held = self.session.as_mut()?;
                held.renew = next_renewal(held.ttl, now, rng);
                Some((held.id, op.sent, held.ttl))
            }
            (Response::Renewed(false), _) => {
                self.forget_session();
                None
            }
            _ => None,
        }
    }

    fn wrote(
        &mut self,
        sent: Duration,
        command: &Command,
        outcome: &Outcome,
        now: Duration,
        rng: &mut Rng,
    ) -> Option<(SessionId, Duration, Option<Duration>)> {
        match (command, outcome) {
            (Command::Session(SessionCommand::Create(create)), Outcome::SessionCreated(id)) => {
                let ttl = (create.ttl_ms > 0).then_some(Duration::from_millis(create.ttl_ms));
                let renew = next_renewal(ttl, now, rng);
                self.session = Some(OwnSession {
                    id: *id,
                    ttl,
                    renew,
                });
                self.locks.clear();
                return Some((*id, sent, ttl));
            }
            (Command::Kv(KvCommand::Lock(set, _)), Outcome::Flag(true)) => {
                self.locks.push(set.key.clone());
            }
            (Command::Kv(KvCommand::Lock(..) | KvCommand::Unlock(..)), Outcome::Refused(_)) => {
                self.forget_session();
            }
            (_, Outcome::Txn(outcome)) => {
                for result in &outcome.results {
                    if let TxnResult::Kv(row) = result {
                        self.saw(row);
                    }
                }
            }
            _ => {}
        }
        None
    }

    pub fn forget_session(&mut self) {
        self.session = None;
        self.locks.clear();
    }

    fn saw(&mut self, row: &KvRow) {
        if self.versions.len() >= VERSIONS_MAX {
            self.versions.clear();
        }
        self.versions.insert(row.key_owned(), row.modify_index);
    }
}

/// A client renews its session early, shortly before or after it expires, or never again.
fn next_renewal(ttl: Option<Duration>, now: Duration, rng: &mut Rng) -> Option<Duration> {
    let ttl = ttl?;
    if rng.chance(FORGETS_PER_MILLE) {
        return None;
    }
    if rng.chance(LATE_PER_MILLE) {
        return Some(now + rng.between(ttl * 39 / 20, ttl * 41 / 20));
    }
    Some(now + rng.between(ttl / 4, ttl * 3 / 4))
}
