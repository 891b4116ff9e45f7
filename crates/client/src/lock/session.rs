//! The session of a program that waits for a lock or holds one.
//!
//! If a session ends while it holds a key, the servers let nobody acquire that key for a while:
//! the *lock-delay*. Releasing the key before destroying the session avoids this wait.
//! Points in time are `Duration`s, as `clock::now` returns them.
//!
//! Invariant: a session that is no longer needed is destroyed, and its key released, as soon as the
//! agent responds. This holds even if the program cancels a request or drops the lock.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{LOCK_FLAGS, Lock};
use crate::error::Error;
use crate::kv::Kv;
use crate::session::lease::{LOCK_DELAY_DEFAULT, Lease};
use crate::session::{KeepAlive, Sessions, clock};
use crate::watch::next_index;

/// The timeout of one request for a lock, after which the request is retried. It is longer than an
/// election takes.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause between retries. It bounds how long it takes to notice that an agent is back.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long to keep retrying a request to destroy a session. After this time, the servers have
/// expired the session themselves, unless they are down too.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60 * 60);
/// How long a program has to stop its work after its lock is lost, before the session is destroyed.
///
/// This must exceed the one second that `tribune lock` gives its child process to stop. A competing
/// `tribune lock` can take the end of the session as the sign to start its own child.
const STOP_TIME: Duration = Duration::from_secs(2);
/// The `wait` time of the blocking query with which a lock's holder watches the key. It is short,
/// so that a dead connection is noticed soon.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

/// What to do with a lock's key before its session is destroyed.
#[derive(Clone, Copy)]
enum KeyCleanup {
    /// Release the key, so that the next holder need not wait for the lock-delay. This is safe only
    /// if the program has stopped using the lock.
    Release,
    /// Leave the key held, so that the lock-delay keeps other programs out for a while.
    LeaveHeld,
}

pub(super) struct LockSession {
    pub(super) lock: Lock,
    /// Renews the session in the background, and reports when it is lost.
    pub(super) alive: KeepAlive,
    /// The Tokio runtime that destroys the session when this struct is dropped. We keep a handle
    /// because the drop may happen on a thread that has no runtime.
    runtime: Handle,
    /// True once the session is destroyed, so that a drop has nothing to clean up.
    has_ended: bool,
}

impl LockSession {
    /// Creates a session, and waits for the agent's response until `deadline`. The request gets at
    /// least `REQUEST_TIME_MAX`, so that it can succeed, and at most the client's own timeout.
    ///
    /// # Errors
    /// The request fails, or the runtime shuts down.
    pub(super) async fn begin(lock: &Lock, deadline: Duration) -> Result<LockSession, Error> {
        let lock = lock.clone();
        let time_left = deadline.saturating_sub(clock::now()).max(REQUEST_TIME_MAX);
        let time_max = time_left.min(lock.transport.timeouts.answer);
        let (sender, receiver) = oneshot::channel();
        // The request runs in its own task, so that the new session's id is not lost if the caller
        // is cancelled. In that case the `LockSession` is dropped, which destroys the session.
        let task = async move {
            let created = Sessions(&lock.transport)
                .create(&lock.session)
                .timeout(time_max)
                .await;
            let _ = sender.send(created.map(|id| LockSession::new(lock, id)));
        };
        tokio::spawn(task.boxed());
        match receiver.await {
            Ok(result) => result,
            Err(_) => Err(Error::Invalid(
                "the program's async runtime has shut down".into(),
            )),
        }
    }

    fn new(lock: Lock, id: String) -> LockSession {
        let lock_delay = lock
            .session
            .lock_delay
            .map_or(LOCK_DELAY_DEFAULT, |delay| delay.0.to_std());
        let lease = Lease::new(clock::now(), lock.ttl, lock_delay);
        let alive = KeepAlive::start(lock.transport.clone(), id, lease);
        LockSession {
            lock,
            alive,
            runtime: Handle::current(),
            has_ended: false,
        }
    }

    pub(super) fn id(&self) -> &str {
        self.alive.id()
    }

    /// Records that the session holds the lock's key, as proved by a request that was sent at
    /// `sent`. From then on, the lock is reported as lost if the session stops holding the key, or
    /// if renewals fail for too long.
    pub(super) fn hold(&mut self, sent: Duration) {
        self.alive.confirm(sent);
        let lock = self.lock.clone();
        let id = self.id().to_owned();
        self.alive.lose_after(async move {
            // A key that can no longer be read counts as lost too.
            let _ = watch_until_lost(lock, id).await;
        });

        // When the lock counts as lost, the program may still be working, and the session may still
        // hold the key. So give the program `STOP_TIME` to stop, and then destroy the session. If
        // the program drops this `LockSession` before then, `drop` cancels this task and releases
        // the key.
        let lock = self.lock.clone();
        let id = self.id().to_owned();
        self.alive.after_loss(async move {
            sleep(STOP_TIME).await;
            destroy_with_retries(lock, id, KeyCleanup::LeaveHeld).await;
        });
    }

    /// Releases the lock's key and destroys the session. Returns false if the session is known to
    /// have lost the key before this call, and true otherwise.
    ///
    /// If the release has to be retried, an earlier attempt may have succeeded unnoticed. A key
    /// that is found to be free then proves no loss, so the result is true.
    ///
    /// # Errors
    /// If the key may still be held.
    pub(super) async fn release(self) -> Result<bool, Error> {
        // If the lock is already lost, use a short timeout for releasing it. A common cause of the
        // loss is a hanging agent, which would not answer this request either.
        let is_lost = self.alive.is_lost();
        let time_max = if is_lost {
            REQUEST_TIME_MAX
        } else {
            release_time_max(&self.lock)
        };
        let was_held = if is_lost {
            release_key(&self.lock, self.id(), time_max).await?
        } else {
            release_key_with_retries(&self.lock, self.id(), time_max).await?
        };
        // Ignore a failure to destroy the session. The key is already released, so a leftover
        // session does not keep anyone from acquiring the lock.
        let _ = self.end(time_max).await;
        Ok(was_held)
    }

    /// Destroys the session.
    ///
    /// # Errors
    /// The request fails. A background task then keeps trying.
    pub(super) async fn end(mut self, time_max: Duration) -> Result<(), Error> {
        destroy(&self.lock, self.alive.id(), time_max).await?;
        self.has_ended = true;
        Ok(())
    }
}

impl Drop for LockSession {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let cleanup =
            destroy_with_retries(self.lock.clone(), self.id().to_owned(), KeyCleanup::Release);
        self.runtime.spawn(cleanup.boxed());
    }
}

/// The timeout of a write that releases the lock. It may be as long as the session's TTL, because a
/// slow disk delays writes without ending the session. Waiting longer is pointless: if the agent
/// hangs for the whole TTL, the session is lost anyway.
fn release_time_max(lock: &Lock) -> Duration {
    lock.ttl
        .min(lock.transport.timeouts.answer)
        .max(REQUEST_TIME_MAX)
}

/// Releases the lock's key. Returns false if the session does not hold it.
async fn release_key(lock: &Lock, session: &str, time_max: Duration) -> Result<bool, Error> {
    let value = lock.value.clone().flags(LOCK_FLAGS);
    Kv(&lock.transport)
        .release(&lock.key, value, session)
        .timeout(time_max)
        .await
}

/// Releases the lock's key. Returns false if the first request finds that the session does not hold
/// it.
///
/// After a transient error, the release may only be slow, or may have been dropped in an election.
/// So this repeats the release, and meanwhile watches whether the key becomes free.
/// `time_max` limits each request, and also all the repeats together.
async fn release_key_with_retries(
    lock: &Lock,
    session: &str,
    time_max: Duration,
) -> Result<bool, Error> {
    match release_key(lock, session, time_max).await {
        // Retry the release here only if the agent has responded, so that a silent agent does not
        // keep the caller waiting. With a silent agent, the release is retried in the background
        // once the `LockSession` is dropped.
        Err(error @ Error::Status { .. }) if error.is_transient() => {
            tokio::select! {
                biased;
                // The request to release the lock has failed, but may still have taken effect. So
                // watch the key while the branch below retries, and succeed as soon as the session
                // does not hold it. If the watch fails, the retries go on alone.
                Ok(()) = watch_until_lost(lock.clone(), session.to_owned()) => Ok(true),
                retried = timeout(time_max, repeat_release(lock, session, time_max)) => {
                    // The first release may have taken effect despite its error, so a retry that
                    // finds the key not held counts as a success too.
                    match retried {
                        Ok(outcome) => outcome.map(|()| true),
                        Err(_elapsed) => Err(error),
                    }
                }
            }
        }
        result => result,
    }
}

/// Retries releasing the key until a request succeeds or fails permanently. The caller must apply a
/// timeout.
async fn repeat_release(lock: &Lock, session: &str, time_max: Duration) -> Result<(), Error> {
    loop {
        sleep(RETRY_PAUSE).await;
        match release_key(lock, session, time_max).await {
            Ok(_) => return Ok(()),
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error),
        }
    }
}

async fn destroy(lock: &Lock, session: &str, time_max: Duration) -> Result<(), Error> {
    Sessions(&lock.transport)
        .destroy(session)
        .timeout(time_max)
        .await
}

/// Destroys a session, and retries after transient errors for up to `RETRY_TIME_MAX`.
async fn destroy_with_retries(lock: Lock, session: String, key_cleanup: KeyCleanup) {
    let until = clock::now() + RETRY_TIME_MAX;
    let time_max = release_time_max(&lock);
    while clock::now() < until {
        let released = match key_cleanup {
            KeyCleanup::Release => release_key(&lock, &session, time_max).await.map(|_| ()),
            KeyCleanup::LeaveHeld => Ok(()),
        };
        // A release that may succeed later is retried first, because destroying a session that
        // still holds the key would trigger the lock-delay.
        let destroyed = match released {
            Err(error) if error.is_transient() => Err(error),
            _ => destroy(&lock, &session, time_max).await,
        };
        match destroyed {
            Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
            _ => return,
        }
    }
}

/// Waits until `session` no longer holds the key. Fails if reading the key fails permanently.
/// Transient errors are retried without a limit. That is safe, because a separate timer reports the
/// lock as lost if the session cannot be renewed in time.
async fn watch_until_lost(lock: Lock, session: String) -> Result<(), Error> {
    // While the index is 0, the read returns at once. Otherwise it waits for a change.
    let mut index = 0;
    loop {
        let mut read = Kv(&lock.transport)
            .get(&lock.key)
            .consistent()
            .timeout(REQUEST_TIME_MAX);
        if index > 0 {
            // The client adds `CHANGE_WAIT` to the timeout, so blocking does not use it up.
            read = read.after(index).wait(CHANGE_WAIT);
        }
        match read.answer().await {
            Ok(found) => {
                let is_held = found
                    .value
                    .as_ref()
                    .is_some_and(|pair| pair.session == session);
                if !is_held {
                    return Ok(());
                }
                index = next_index(index, found.meta.index);
            }
            Err(error) if error.is_transient() => {
                index = 0;
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}
