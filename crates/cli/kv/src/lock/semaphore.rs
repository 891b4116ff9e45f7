//! A lock for several holders, by the convention of Consul's clients. Each *contender* (a process
//! that has or wants a slot) holds a key named after its session. The key `.lock` lists the
//! sessions that have a slot, and changes only by check-and-set. A contender counts as a holder
//! only once it has read that list with itself in it, and seen that its own key still exists.
//!
//! Invariant: a slot becomes free only when its holder takes itself off the list, or when the
//! lock-delay of its session has passed. A holder that is cut off stops within that time.
//!
//! Source: Consul 2.1 documentation, "Distributed semaphore".

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tribune_api::duration::GoDuration;
use tribune_api::json::{Layout, to_json};
use tribune_api::kv::{KvPair, SEMAPHORE_FLAGS};
use tribune_api::session::SessionCreate;
use tribune_cli_base::signals::Signals;
use tribune_client::kv::Value;
use tribune_client::lock::LOCK_SESSION_TTL;
use tribune_client::{Error, KeepAlive};

use super::{Cleanup, LockRequest};

/// How long one blocking query waits for a change.
pub(super) const CHANGE_WAIT: Duration = Duration::from_secs(5);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The timeout of a read request, so that a request that hangs cannot block the command. It is long
/// enough to outlast a leader election.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// How many times a holder tries to remove itself from the semaphore's list of holders, if
/// concurrent writes make its check-and-set fail. If it gives up, its slot becomes free once its
/// session's lock-delay has passed.
const LEAVE_ATTEMPTS_MAX: usize = 100;
/// The index for a read that does not wait for a change.
pub(super) const READ_AT_ONCE: u64 = 0;

/// The semaphore as of one read. `limit` and `holders` are the value of the key `.lock`. The other
/// fields are not stored: `Semaphore::read` derives them from the listing of the prefix.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Semaphore {
    limit: usize,
    /// The sessions that have a slot. Only the keys matter; the map is Consul's format for a set.
    holders: BTreeMap<String, bool>,
    /// The sessions of all processes that hold the semaphore or are waiting for it. Each of them
    /// announces itself by locking a key of its own, next to the key `.lock`.
    #[serde(skip)]
    contenders: BTreeSet<String>,
    /// The sessions in `holders` that are not in `contenders`, because the session has ended or its
    /// key was deleted. Their programs may still be running.
    #[serde(skip)]
    vanished: BTreeSet<String>,
    /// The index of the key `.lock`, or zero if it does not exist.
    #[serde(skip)]
    modify_index: u64,
    /// The index of the response, for the next blocking query.
    #[serde(skip)]
    response_index: u64,
}

impl Semaphore {
    /// Returns `None` if the key is not a semaphore.
    fn decode(pair: &KvPair) -> Option<Semaphore> {
        if pair.flags != SEMAPHORE_FLAGS {
            return None;
        }
        serde_json::from_slice(&pair.value.0).ok()
    }

    /// Waits up to `wait` for an index above `after`, and then reads the semaphore.
    async fn read(request: &LockRequest, after: u64, wait: Duration) -> Result<Semaphore, Error> {
        let list = request
            .client
            .kv()
            .list(&request.prefix)
            .consistent()
            .timeout(REQUEST_TIME_MAX);
        let answer = list.after(after).wait(wait).answer().await?;
        let mut semaphore = Semaphore {
            limit: request.holders_max,
            ..Semaphore::default()
        };
        if let Some(pair) = answer.value.iter().find(|pair| pair.key == request.key) {
            let stored = Semaphore::decode(pair);
            semaphore = stored.ok_or_else(|| Error::LockConflict(request.key.clone()))?;
            semaphore.modify_index = pair.modify_index;
        }
        if semaphore.limit != request.holders_max {
            let limits = format!("lock: {}, local: {}", semaphore.limit, request.holders_max);
            return Err(Error::Invalid(format!(
                "semaphore limit conflict ({limits})"
            )));
        }
        semaphore.contenders = answer
            .value
            .iter()
            .map(|pair| pair.session.clone())
            .collect();
        let no_longer_contending = semaphore
            .holders
            .keys()
            .filter(|holder| !semaphore.contenders.contains(*holder));
        semaphore.vanished = no_longer_contending.cloned().collect();
        semaphore.response_index = answer.meta.index;
        Ok(semaphore)
    }

    /// Returns true if the key `.lock` existed when the semaphore was read.
    fn is_stored(&self) -> bool {
        self.modify_index != 0
    }

    fn is_held_by(&self, session: &str) -> bool {
        self.holders.contains_key(session) && !self.vanished.contains(session)
    }

    /// Removes `session` from the semaphore's holders. Returns false if it was not one of them.
    fn remove(&mut self, session: &str) -> bool {
        self.vanished.remove(session);
        self.holders.remove(session).is_some()
    }

    /// Removes holders from the semaphore that have gone away without releasing it. A holder is
    /// normally removed only once its session has ended and the session's lock-delay has passed.
    /// Until then, it could still be running the program that the semaphore protects.
    async fn remove_stopped(&mut self, request: &LockRequest, session: &str) -> Result<(), Error> {
        for holder in self.vanished.clone() {
            // This holder's own key is gone. If its session still exists, someone has deleted the
            // key by hand, and the holder may still be running its program. Skip it here: the check
            // below waits only for a lock-delay, and a deletion starts none.
            if may_session_be_alive(request, &holder).await {
                continue;
            }
            if try_clear_contender_key(request, &contender_key(request, &holder), session).await? {
                self.remove(&holder);
            }
        }
        Ok(())
    }

    /// Writes the semaphore's holders to its key with check-and-set, or deletes the key if there
    /// are no holders. Returns false if someone else has changed the key since it was read.
    async fn store(&self, request: &LockRequest) -> Result<bool, Error> {
        let kv = request.client.kv();
        let write = if self.holders.is_empty() {
            kv.delete_cas(&request.key, self.modify_index)
        } else {
            let value = Value::from(to_json(self, Layout::Compact)).flags(SEMAPHORE_FLAGS);
            kv.cas(&request.key, value, self.modify_index)
        };
        // Unlike a read, this write has no timeout. On servers with slow disks, every attempt would
        // exceed `REQUEST_TIME_MAX`.
        write.await
    }
}

/// One slot of a semaphore, held by the session that this value keeps alive.
pub(super) struct Slot {
    session: KeepAlive,
}

impl Slot {
    /// Creates a session and waits for a slot. Returns `None` after a signal or the timeout.
    pub async fn acquire(
        request: &LockRequest,
        session: SessionCreate,
        signals: &mut Signals,
    ) -> Result<Option<Slot>, Error> {
        let ttl = GoDuration::from(LOCK_SESSION_TTL).to_string();
        let session = SessionCreate {
            ttl,
            behavior: "delete".to_owned(),
            ..session
        };
        let sessions = request.client.session();
        let id = sessions.create(&session).await?;
        let slot = Slot {
            session: sessions.keep_alive(&id, LOCK_SESSION_TTL),
        };
        let outcome = tokio::select! {
            biased;
            _ = signals.next() => Ok(false),
            () = slot.session.lost() => Err(Error::SessionLost(id.clone())),
            outcome = compete(request, &id) => outcome,
        };
        if matches!(outcome, Ok(true)) {
            return Ok(Some(slot));
        }
        // We gave up, but an interrupted write may already have taken a slot in the semaphore, so
        // release it. Errors are ignored, because the slot is also freed when the session's TTL
        // expires.
        let _ = slot.release(request).await;
        outcome.map(|_| None)
    }

    /// Waits until this session loses its slot in the semaphore. Another process may then soon get
    /// the slot.
    pub async fn lost(&self, request: &LockRequest) {
        let removal = async {
            let mut index = READ_AT_ONCE;
            loop {
                match Semaphore::read(request, index, CHANGE_WAIT).await {
                    Ok(semaphore) if semaphore.is_held_by(self.session.id()) => {
                        index = semaphore.response_index
                    }
                    Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                    _ => return,
                }
            }
        };
        tokio::select! {
            () = removal => {}
            () = self.session.lost() => {}
        }
    }

    /// The time at which this process must assume that it has lost the semaphore, unless it renews
    /// its session first. The time is measured from the machine's boot.
    pub fn lease_end(&self) -> Duration {
        self.session.lease_end()
    }

    /// Gives up this session's slot in the semaphore. The semaphore's key is deleted if no other
    /// holder remains.
    pub async fn release(self, request: &LockRequest) -> Result<Cleanup, Error> {
        // Remove the session from the semaphore's holders before destroying it. Otherwise the next
        // holder would have to wait for the session's lock-delay.
        let leave_result = leave(request, self.session.id()).await;
        let destroy_result = self.session.destroy().await;
        // Destroying the session frees our slot too, after the lock-delay. That makes up for a
        // transient failure to leave the semaphore. A lasting failure is still reported as an
        // error.
        match (leave_result, destroy_result) {
            (Ok(cleanup), _) => Ok(cleanup),
            (Err(error), Ok(())) if error.is_transient() => Ok(Cleanup::Failed(error)),
            (Err(error), _) => Err(error),
        }
    }
}

/// Competes for a slot. Returns true once the session has one, and false after the timeout. Fails
/// if the session has ended.
async fn compete(request: &LockRequest, session: &str) -> Result<bool, Error> {
    let value = Value::default().flags(SEMAPHORE_FLAGS);
    request
        .client
        .kv()
        .acquire(contender_key(request, session), value, session)
        .await?;
    let began = Instant::now();
    let mut next_read = NextRead {
        after: READ_AT_ONCE,
        wait: CHANGE_WAIT,
    };
    loop {
        let time_left = request.wait_max.saturating_sub(began.elapsed());
        let may_retry = !time_left.is_zero();
        match try_take_slot(request, session, &mut next_read, time_left).await {
            Ok(Attempt::GotSlot) => return Ok(true),
            Ok(Attempt::NoSlot) if may_retry => {}
            Ok(Attempt::NoSlot) => return Ok(false),
            // A lost session counts as transient, but only a new session could succeed.
            Err(error @ Error::SessionLost(_)) => return Err(error),
            Err(error) if error.is_transient() && may_retry => sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// The blocking query with which the next attempt to take a slot reads the semaphore.
struct NextRead {
    after: u64,
    wait: Duration,
}

/// The outcome of one attempt to take a slot of the semaphore.
enum Attempt {
    GotSlot,
    /// The semaphore is full, another contender wrote first, or our write was not confirmed.
    NoSlot,
}

/// Makes one attempt to take a slot, and updates `next_read` for the attempt after it.
async fn try_take_slot(
    request: &LockRequest,
    session: &str,
    next_read: &mut NextRead,
    time_left: Duration,
) -> Result<Attempt, Error> {
    let wait = time_left.min(next_read.wait);
    let mut semaphore = Semaphore::read(request, next_read.after, wait).await?;
    next_read.after = semaphore.response_index;
    if !semaphore.contenders.contains(session) {
        return Err(Error::SessionLost(session.to_owned()));
    }
    if semaphore.is_held_by(session) {
        // An earlier write was applied, although its response was lost.
        return Ok(Attempt::GotSlot);
    }
    // The slot of a vanished holder becomes free when its session's lock-delay ends. That does not
    // wake a blocking query, so the next query must return soon.
    next_read.wait = if semaphore.vanished.is_empty() {
        CHANGE_WAIT
    } else {
        RETRY_PAUSE
    };

    semaphore.remove_stopped(request, session).await?;
    semaphore.holders.insert(session.to_owned(), true);
    let is_over_limit = semaphore.holders.len() > semaphore.limit;
    if is_over_limit || !semaphore.store(request).await? {
        return Ok(Attempt::NoSlot);
    }
    // Read the semaphore again to confirm that we hold a slot, because the write above succeeds
    // even if our session has just ended. A transaction could check the session during the write,
    // but this command would then need access to `/v1/txn` as well.
    let confirmed = Semaphore::read(request, READ_AT_ONCE, CHANGE_WAIT).await?;
    Ok(if confirmed.is_held_by(session) {
        Attempt::GotSlot
    } else {
        Attempt::NoSlot
    })
}

/// Removes `session` from the semaphore's holders, and deletes the semaphore's key if no holder
/// remains.
async fn leave(request: &LockRequest, session: &str) -> Result<Cleanup, Error> {
    for _ in 0..LEAVE_ATTEMPTS_MAX {
        let mut semaphore = Semaphore::read(request, READ_AT_ONCE, CHANGE_WAIT).await?;
        if !semaphore.remove(session) {
            return Ok(if semaphore.is_stored() {
                Cleanup::KeyInUse
            } else {
                Cleanup::KeyDeleted
            });
        }
        // Also remove holders that have died. This fails if our own session has ended, which is
        // harmless: the next process that wants a slot removes them.
        let _ = semaphore.remove_stopped(request, session).await;
        if semaphore.store(request).await? {
            let is_empty = semaphore.holders.is_empty();
            return Ok(if is_empty {
                Cleanup::KeyDeleted
            } else {
                Cleanup::KeyInUse
            });
        }
    }
    Ok(Cleanup::KeyInUse)
}

/// Tries to lock and delete `key`, the contender key of a holder whose session has ended. Returns
/// true if that works, which shows that the session's lock-delay has passed.
///
/// A timer of our own would start from zero in each run of `tribune lock`. Runs with a `-timeout`
/// shorter than the delay would then never get the slot.
async fn try_clear_contender_key(
    request: &LockRequest,
    key: &str,
    session: &str,
) -> Result<bool, Error> {
    let kv = request.client.kv();
    let value = Value::default().flags(SEMAPHORE_FLAGS);
    let is_acquired = kv.acquire(key, value, session).await?;
    if is_acquired {
        kv.delete(key).await?;
    }
    Ok(is_acquired)
}

/// The sessions that have a slot. The list is empty if the key is not a semaphore.
pub(super) fn holders_in(pair: &KvPair) -> Vec<String> {
    Semaphore::decode(pair)
        .unwrap_or_default()
        .holders
        .into_keys()
        .collect()
}

/// Returns true if the session exists, or if a transient error leaves that unknown. A session that
/// the agent refuses to show counts as ended, because asking again would never reveal more.
pub(super) async fn may_session_be_alive(request: &LockRequest, session: &str) -> bool {
    let read = request
        .client
        .session()
        .info(session)
        .consistent()
        .timeout(REQUEST_TIME_MAX);
    match read.await {
        Ok(found) => found.is_some(),
        Err(error) => error.is_transient(),
    }
}

fn contender_key(request: &LockRequest, session: &str) -> String {
    format!("{}{session}", request.prefix)
}
