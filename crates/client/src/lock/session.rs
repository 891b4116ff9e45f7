//! The session of a program that wants or holds a lock.
//! Invariant: once it exists, it ends as soon as the agent answers, and its key is free: also if
//! the program gives up in the middle of a request, or drops the lock.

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

pub(super) struct LockSession {
    pub(super) lock: Lock,
    pub(super) alive: KeepAlive,
    runtime: Handle,
    has_ended: bool,
}

impl LockSession {
    /// Begins a session. An agent that hangs has until the deadline, and the time for one request.
    ///
    /// # Errors
    /// As the request.
    pub(super) async fn begin(lock: &Lock, deadline: Duration) -> Result<LockSession, Error> {
        let lock = lock.clone();
        let left = deadline.saturating_sub(clock::now()).max(REQUEST_TIME_MAX);
        let time_max = left.min(lock.transport.timeouts.answer);
        let (sender, begun) = oneshot::channel();
        // The task stays if the caller is dropped. Otherwise the id of the new session would be
        // lost, and nobody could end it. Then nobody receives the session, which ends it.
        let task = async move {
            let created = Sessions(&lock.transport)
                .create(&lock.session)
                .timeout(time_max)
                .await;
            let _ = sender.send(created.map(|id| LockSession::new(lock, id)));
        };
        tokio::spawn(task.boxed());
        let has_stopped = |_| {
            Err(Error::Invalid(
                "the program's async runtime has shut down".into(),
            ))
        };
        begun.await.unwrap_or_else(has_stopped)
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

    /// The session holds the key: an answer to a request that was sent at this time shows it. From
    /// now on, it also counts as lost if it does not hold the key any more. After a loss it
    /// ends even if the program keeps the lock. The program may not have stopped its work then, so
    /// nobody can take the key before the lock-delay has passed.
    pub(super) fn hold(&mut self, sent: Duration) {
        self.alive.confirm(sent);
        let lock = self.lock.clone();
        let id = self.id().to_owned();
        self.alive.lose_after(watch_until_lost(lock, id));
        let lock = self.lock.clone();
        let id = self.id().to_owned();
        self.alive.after_loss(async move {
            sleep(STOP_TIME).await;
            end_surely(lock, id, false).await;
        });
    }

    /// Frees the key and ends the session. Returns false if the session did not hold the key.
    ///
    /// # Errors
    /// If the key may still be held.
    pub(super) async fn release(self) -> Result<bool, Error> {
        // A lock is often lost because its agent hangs, and then the caller should not wait long.
        let is_lost = self.alive.is_lost();
        let time_max = if is_lost {
            REQUEST_TIME_MAX
        } else {
            release_time_max(&self.lock)
        };
        let was_held = if is_lost {
            free(&self.lock, self.id(), time_max).await?
        } else {
            free_patiently(&self.lock, self.id(), time_max).await?
        };
        // The key is free, so a session that lasts a little longer holds nobody up.
        let _ = self.end(time_max).await;
        Ok(was_held)
    }

    /// Ends the session. After an error, this goes on in the background.
    ///
    /// # Errors
    /// As the request.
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
        self.runtime
            .spawn(end_surely(self.lock.clone(), self.id().to_owned(), true).boxed());
    }
}

/// How long a write that gives up the lock may take. Slow disks delay writes without ending the
/// session, whereas an agent that hangs for the whole TTL has lost the session anyway.
fn release_time_max(lock: &Lock) -> Duration {
    lock.ttl
        .min(lock.transport.timeouts.answer)
        .max(REQUEST_TIME_MAX)
}

/// Gives up the key. Returns false if the session does not hold it.
async fn free(lock: &Lock, session: &str, time_max: Duration) -> Result<bool, Error> {
    let value = lock.value.clone().flags(LOCK_FLAGS);
    Kv(&lock.transport)
        .release(&lock.key, value, session)
        .timeout(time_max)
        .await
}

/// Gives up a key that the session still holds. A server stops waiting for a slow write that may
/// yet succeed, so after such an error the key itself shows the outcome. The write may also have
/// been dropped, as in an election, so it is repeated meanwhile.
async fn free_patiently(lock: &Lock, session: &str, time_max: Duration) -> Result<bool, Error> {
    match free(lock, session, time_max).await {
        Err(error @ Error::Status { .. }) if error.is_transient() => {
            tokio::select! {
                biased;
                () = watch_until_lost(lock.clone(), session.to_owned()) => Ok(true),
                repeated = timeout(time_max, repeat_free(lock, session, time_max)) => {
                    repeated.map(|()| true).or(Err(error))
                }
            }
        }
        result => result,
    }
}

/// Repeats the write that gives up the key until it succeeds. The caller limits the time.
async fn repeat_free(lock: &Lock, session: &str, time_max: Duration) {
    loop {
        sleep(RETRY_PAUSE).await;
        if free(lock, session, time_max).await.is_ok() {
            return;
        }
    }
}

async fn destroy(lock: &Lock, session: &str, time_max: Duration) -> Result<(), Error> {
    Sessions(&lock.transport)
        .destroy(session)
        .timeout(time_max)
        .await
}

/// Ends a session as soon as the agent answers. If the program does not use the lock any more, the
/// next one need not wait for the lock-delay.
async fn end_surely(lock: Lock, session: String, is_unused: bool) {
    let until = clock::now() + RETRY_TIME_MAX;
    let time_max = release_time_max(&lock);
    while clock::now() < until {
        let freed = if is_unused {
            free(&lock, &session, time_max).await.map(|_| ())
        } else {
            Ok(())
        };
        let ended = match freed {
            Err(error) if error.is_transient() => Err(error),
            _ => destroy(&lock, &session, time_max).await,
        };
        match ended {
            Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
            _ => return,
        }
    }
}

/// Returns when another session holds the key, or none. Errors that may pass do not count: the
/// lease has an end.
async fn watch_until_lost(lock: Lock, session: String) {
    let mut index = 0;
    loop {
        let mut read = Kv(&lock.transport)
            .get(&lock.key)
            .consistent()
            .timeout(REQUEST_TIME_MAX);
        if index > 0 {
            read = read.after(index).wait(CHANGE_WAIT);
        }
        match read.answer().await {
            Ok(found)
                if found
                    .value
                    .as_ref()
                    .is_some_and(|pair| pair.session == session) =>
            {
                index = next_index(index, found.meta.index);
            }
            Err(error) if error.is_transient() => {
                index = 0;
                sleep(RETRY_PAUSE).await;
            }
            _ => return,
        }
    }
}

/// Longer than an election. A request that hangs is sent again.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The time between the return of an agent and the next request.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// By then the servers have ended the session, unless they are away as well.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60 * 60);
/// Most programs drop a lost lock within this time, and the next one can have it at once.
///
/// It must exceed the second after which `tribune lock` kills its program: if the key was deleted,
/// the next holder starts as soon as this session has ended.
const STOP_TIME: Duration = Duration::from_secs(2);
/// Short, so that a lost connection is noticed soon.
const CHANGE_WAIT: Duration = Duration::from_secs(5);
