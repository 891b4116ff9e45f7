//! A distributed lock on a key. As with Consul's clients, so that they and this one exclude each
//! other, a flag value marks the key as a lock, and a session with a TTL holds it. Semaphores are
//! not supported. Points in time, such as deadlines, are `Duration`s on the clock of `clock::now`.
//!
//! `try_acquire` calls `compete` once for each session, which repeats `attempt` until it holds the
//! key.
//!
//! Invariant: a [`LockGuard`] reports the lock as lost before another program can acquire it, and
//! as soon as a response shows that its session no longer holds the key. Source: Consul 2.1
//! documentation, "Sessions and distributed locks" and "Sessions".

mod contest;
mod session;

use std::fmt;
use std::time::Duration;

use tokio::time::sleep;
use tribune_api::duration::GoDuration;
use tribune_api::session::SessionCreate;

use self::contest::{Failures, Holder, KeyQuery, LockWaiter};
use self::session::{LockSession, REQUEST_TIME_MAX, RETRY_PAUSE};
use crate::call::Transport;
use crate::error::Error;
use crate::kv::{Kv, Value, exact};
use crate::session::clock;

/// The value of a key's flags that marks it as a lock. All Consul clients use this value.
pub const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
/// The default TTL of a lock's session. It determines how long a crashed holder keeps the lock.
pub const LOCK_SESSION_TTL: Duration = Duration::from_secs(15);
/// The default name of a lock's session.
pub const LOCK_SESSION_NAME: &str = "Consul API Lock";

/// Stands for an unlimited wait, but is small enough not to overflow any clock.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The pause after the servers have refused to lock a key that seemed to be free.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// A lock that is not held yet; see [`crate::Client::lock`].
///
/// ```no_run
/// # async fn run(client: tribune_client::Client) -> Result<(), tribune_client::Error> {
/// loop {
///     let held = client.lock("service/web/leader").value("node1").acquire().await?;
///     tokio::select! {
///         () = held.lost() => eprintln!("another may lead soon: `lead` is dropped here"),
///         () = lead() => return held.release().await,
///     }
/// }
/// # }
/// # async fn lead() {}
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before it is acquired"]
pub struct Lock {
    transport: Transport,
    key: String,
    value: Value,
    session: SessionCreate,
    ttl: Duration,
}

impl Lock {
    pub(crate) fn new(transport: Transport, key: String) -> Self {
        Lock {
            transport,
            key,
            value: Value::default(),
            session: SessionCreate {
                name: LOCK_SESSION_NAME.into(),
                ..Default::default()
            },
            ttl: LOCK_SESSION_TTL,
        }
    }

    /// Sets the value that the key has while the lock is held, such as the name of the holder.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").value("node1").acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn value(mut self, value: impl Into<Value>) -> Self {
        self.value = value.into();
        self
    }

    /// Sets the options of the session that holds the lock, such as its name, behaviour and
    /// lock-delay. The session's TTL is always taken from [`Lock::ttl`].
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let session = api::session::SessionCreate { name: "web".into(), ..Default::default() };
    /// let held = client.lock("leader").session(session).acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn session(mut self, session: SessionCreate) -> Self {
        self.session = session;
        self
    }

    /// Sets the TTL of the lock's session. If the program is killed, the servers wait twice the TTL
    /// before they invalidate the session.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").ttl(Duration::from_secs(30)).acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long nobody can acquire the lock after its holder's session has been invalidated.
    /// The default is 15 seconds, and the maximum is one minute.
    ///
    /// A holder that is cut off from the cluster must stop its work within this delay, so
    /// [`LockGuard::lost`] returns shortly before the delay ends. Choose a delay longer than the
    /// outages that a holder should survive. A delay of zero gives no protection.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").lock_delay(Duration::from_secs(5)).acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.session.lock_delay = Some(delay.into());
        self
    }

    /// Waits until the lock is acquired. Dropping the future leaves no session or lock behind.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").acquire().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::LockConflict`] if the key exists but is not a lock. Any other error is
    /// returned if it is not transient, or if requests keep failing for 30 seconds.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let held = self.try_acquire(FOREVER).await?;
        held.ok_or_else(|| Error::Invalid("the wait for the lock ended".to_string()))
    }

    /// Waits up to `patience` for the lock. Returns `None` if it could not be acquired in time.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").try_acquire(Duration::from_secs(1)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lock::acquire`].
    pub async fn try_acquire(mut self, patience: Duration) -> Result<Option<LockGuard>, Error> {
        self.require_watchable_key()?;

        let deadline = clock::now() + patience.min(FOREVER);
        self.session.ttl = GoDuration::from(self.ttl).to_string();
        let mut failures = Failures::default();
        loop {
            match self.compete(deadline, &mut failures).await {
                // The session was lost or could not be created, so a new one is tried.
                Err(error) if failures.allow_retry(clock::now(), deadline, &error) => {
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Refuses a key that a URL path cannot express, such as `a//b`. It cannot be watched with a
    /// blocking query, so the holder would not notice losing the lock.
    fn require_watchable_key(&self) -> Result<(), Error> {
        let any_index = 1;
        let blocking_query = Kv(&self.transport).get(&self.key).after(any_index).call;
        if exact::is_clean(&blocking_query.path) {
            return Ok(());
        }
        // The agent would normalise this path, and so read a different key. The only alternative is
        // `/v1/txn`, which has no blocking queries. So the conversion below fails, and we call it
        // just for its error, which explains the problem to the user.
        exact::transaction(&blocking_query).map(drop)
    }

    /// Creates a session, and competes for the lock with it until the deadline.
    /// Returns `None` if the deadline passes first.
    async fn compete(
        &self,
        deadline: Duration,
        failures: &mut Failures,
    ) -> Result<Option<LockGuard>, Error> {
        let mut session = LockSession::begin(self, deadline).await?;
        let confirmed_at = tokio::select! {
            result = self.wait_until_held(session.id(), deadline, failures) => result?,
            () = session.alive.lost() => return Err(Error::SessionLost(session.id().to_owned())),
        };
        if let Some(sent_at) = confirmed_at {
            session.hold(sent_at);
            return Ok(Some(LockGuard { session }));
        }
        // If the session cannot be destroyed now, a background task keeps trying.
        let _ = session.end(REQUEST_TIME_MAX).await;
        Ok(None)
    }

    /// Waits until the session holds the lock's key, and returns the time at which the request that
    /// proved this was sent. Returns `None` if the deadline passes first.
    ///
    /// Failed requests are retried here, but a lost session is left to `try_acquire`. Both share
    /// `failures`, so that one time limit covers both kinds of retry. `failures` only remembers
    /// when the errors began, so it does no harm if both functions pass it the same error.
    async fn wait_until_held(
        &self,
        session: &str,
        deadline: Duration,
        failures: &mut Failures,
    ) -> Result<Option<Duration>, Error> {
        let mut waiter = LockWaiter::default();
        while let Some(query) = waiter.next_query(deadline.saturating_sub(clock::now())) {
            match self.attempt(session, &mut waiter, query).await {
                Ok(Attempt::NotHeld) => failures.reset(),
                Ok(Attempt::Held { sent_at }) => return Ok(Some(sent_at)),
                Err(error @ Error::SessionLost(_)) => return Err(error),
                Err(error) if failures.allow_retry(clock::now(), deadline, &error) => {
                    waiter.failed();
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads the key, and tries to acquire it if it is free.
    async fn attempt(
        &self,
        session: &str,
        waiter: &mut LockWaiter,
        query: KeyQuery,
    ) -> Result<Attempt, Error> {
        let kv = Kv(&self.transport);
        let sent_at = clock::now();
        let mut read = kv.get(&self.key).consistent().timeout(REQUEST_TIME_MAX);
        if query.index > 0 {
            read = read.after(query.index).wait(query.wait);
        }
        let answer = read.answer().await?;
        let pair = answer.value.as_ref();
        let is_ordinary_key = pair.is_some_and(|pair| pair.flags != LOCK_FLAGS);
        if is_ordinary_key {
            return Err(Error::LockConflict(self.key.clone()));
        }
        match waiter.see(pair, answer.meta.index, session) {
            Holder::This => return Ok(Attempt::Held { sent_at }),
            Holder::Other => return Ok(Attempt::NotHeld),
            Holder::Nobody => {}
        }

        let sent_at = clock::now();
        let value = self.value.clone().flags(LOCK_FLAGS);
        let is_held = kv
            .acquire(&self.key, value, session)
            .timeout(REQUEST_TIME_MAX)
            .await
            .map_err(|error| detect_lost_session(error, session))?;
        if is_held {
            return Ok(Attempt::Held { sent_at });
        }
        waiter.refused();
        // The key looked free but was refused, for example during the previous holder's lock-delay.
        // Pause to avoid a busy loop: the next blocking query can return early if the key is
        // absent.
        sleep(REFUSED_PAUSE).await;
        Ok(Attempt::NotHeld)
    }
}

/// The result of one attempt to acquire a lock's key.
enum Attempt {
    /// The session holds the key. `sent_at` is when the request that proved this was sent.
    Held {
        sent_at: Duration,
    },
    NotHeld,
}

/// Converts the agent's error about an invalid session into `Error::SessionLost`, so that the
/// caller can retry with a new session. Any other error is returned unchanged.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
fn detect_lost_session(error: Error, session: &str) -> Error {
    match error {
        Error::Status { body, .. } if body.contains("invalid session") => {
            Error::SessionLost(session.to_owned())
        }
        _ => error,
    }
}

/// A held lock. Dropping the guard releases the lock in the background, which works only while the
/// tokio runtime is running. Call [`LockGuard::release`] before the program exits. Otherwise the
/// lock stays unavailable for twice the session's TTL plus its lock-delay.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let held = client.lock("leader").acquire().await?;
/// held.release().await?;
/// # Ok(()) }
/// ```
#[must_use = "the lock is free when this is dropped"]
pub struct LockGuard {
    session: LockSession,
}

impl LockGuard {
    /// Returns the id of the session that holds the lock.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// let session = client.session().info(held.session_id()).await?;
    /// # Ok(()) }
    /// ```
    pub fn session_id(&self) -> &str {
        self.session.id()
    }

    /// Returns true if another program may hold the lock by now. Check this before a change that
    /// only the holder may make.
    ///
    /// This method reads the clock, so it is accurate even right after the program or its machine
    /// was suspended. In contrast, [`LockGuard::lost`] depends on a timer, which may fire a moment
    /// after the program has resumed.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// anyhow::ensure!(!held.is_lost(), "another may hold the lock");
    /// # Ok(()) }
    /// ```
    pub fn is_lost(&self) -> bool {
        self.session.alive.is_lost()
    }

    /// The time since the machine's boot at which the lock counts as lost, unless it is renewed.
    #[doc(hidden)]
    pub fn lease_end(&self) -> Duration {
        self.session.alive.lease_end()
    }

    /// Waits until the lock must be considered lost. The holder must then stop its work and drop
    /// the guard, so that the next holder can start.
    ///
    /// The lock is lost when its session ends or stops holding the key. It also counts as lost if
    /// no renewal has succeeded for some time, normally a little less than the session's
    /// lock-delay. The session could have ended unnoticed right after the last renewal, and another
    /// program could then take the lock once the lock-delay has passed.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// held.lost().await;
    /// # Ok(()) }
    /// ```
    pub async fn lost(&self) {
        self.session.alive.lost().await;
    }

    /// Releases the lock and destroys its session. The key is kept, so that others need not create
    /// it again. If the agent is unreachable, a background task keeps trying.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// held.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::SessionLost`] if the lock was no longer held. Also fails if the agent is
    /// unreachable.
    pub async fn release(self) -> Result<(), Error> {
        let LockGuard { session } = self;
        let id = session.id().to_owned();
        let was_held = session.release().await?;
        if was_held {
            Ok(())
        } else {
            Err(Error::SessionLost(id))
        }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LockSession { lock, alive, .. } = &self.session;
        write!(
            out,
            "LockGuard {{ key: {:?}, session: {alive:?}, .. }}",
            lock.key
        )
    }
}
