//! A lock on a key, by the convention of Consul's clients, so that ours and theirs exclude one
//! another: a flag value marks the key, a session with a TTL holds it. Not a semaphore.
//! Invariant: a [`LockGuard`] is `lost` before another program can hold the lock, and as soon as an
//! answer shows that another session holds the key, or none.
//!
//! Source: Consul 2.1 documentation, "Sessions and distributed locks"; Consul 2.1 documentation,
//! "Sessions".

mod contest;
mod session;

use std::fmt;
use std::time::Duration;

use tokio::time::sleep;
use tribune_api::duration::GoDuration;
use tribune_api::session::SessionCreate;

use self::contest::{Contest, Failures, Holder, Look};
use self::session::{LockSession, REQUEST_TIME_MAX, RETRY_PAUSE};
use crate::call::Transport;
use crate::error::Error;
use crate::kv::{Kv, Value, exact};
use crate::session::clock;

/// Marks a key as a lock, for all clients of Consul.
pub const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
/// The session's default TTL: a dead holder holds the lock about that long.
pub const LOCK_SESSION_TTL: Duration = Duration::from_secs(15);
/// The session's default name.
pub const LOCK_SESSION_NAME: &str = "Consul API Lock";

/// Longer than any wait, and short enough for every clock.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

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

    /// The value of the key while the lock is held, such as the name of the holder.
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

    /// The session that holds the lock: name, behaviour, lock-delay. [`Lock::ttl`] sets its TTL.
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

    /// The time to live of the session: the servers wait twice as long before they end that of a
    /// program that was killed.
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

    /// How long nobody can take the lock after the session of its holder has ended: 15 seconds by
    /// default, and at most one minute. A holder that is cut off has this time to notice it, so
    /// [`LockGuard::lost`] returns a little earlier. It must be longer than the outages that a
    /// holder should survive. Zero protects from nothing.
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

    /// Waits until the lock is held. If this is dropped before, nothing stays behind.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").acquire().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::LockConflict`]: the key holds something else. Any other error of the requests
    /// that is not transient, or that stays for half a minute.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let held = self.try_acquire(FOREVER).await?;
        held.ok_or_else(|| Error::Invalid("the wait for the lock ended".to_string()))
    }

    /// Waits at most this long; `None`: another still holds the lock.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let held = client.lock("leader").try_acquire(Duration::from_secs(1)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    pub async fn try_acquire(mut self, patience: Duration) -> Result<Option<LockGuard>, Error> {
        // No request can wait for a change of such a key, so the holder would not notice a loss.
        let waiting = Kv(&self.transport).get(&self.key).after(1).call;
        if !exact::is_clean(&waiting.path) {
            exact::transaction(&waiting)?;
        }
        let deadline = clock::now() + patience.min(FOREVER);
        self.session.ttl = GoDuration::from(self.ttl).to_string();
        let mut failures = Failures::default();
        loop {
            match self.compete(deadline, &mut failures).await {
                // The session was lost, or could not begin.
                Err(error) if failures.allow_retry(clock::now(), deadline, &error) => {
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Waits for the lock with one session.
    async fn compete(
        &self,
        deadline: Duration,
        failures: &mut Failures,
    ) -> Result<Option<LockGuard>, Error> {
        let mut session = LockSession::begin(self, deadline).await?;
        let won = tokio::select! {
            won = self.wait_until_held(session.id(), deadline, failures) => won?,
            () = session.alive.lost() => return Err(Error::SessionLost(session.id().to_owned())),
        };
        if let Some(sent) = won {
            session.hold(sent);
            return Ok(Some(LockGuard { session }));
        }
        // If this fails, it goes on in the background.
        let _ = session.end(REQUEST_TIME_MAX).await;
        Ok(None)
    }

    /// Returns once the session holds the key, with the time before the request that showed it.
    /// None at the deadline.
    async fn wait_until_held(
        &self,
        session: &str,
        deadline: Duration,
        failures: &mut Failures,
    ) -> Result<Option<Duration>, Error> {
        let mut contest = Contest::default();
        while let Some(look) = contest.next_look(deadline.saturating_sub(clock::now())) {
            match self.attempt(session, &mut contest, look).await {
                Ok(None) => failures.end(),
                Ok(won) => return Ok(won),
                Err(error @ Error::SessionLost(_)) => return Err(error),
                Err(error) if failures.allow_retry(clock::now(), deadline, &error) => {
                    contest.failed();
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Looks at the key, and takes it if it is free.
    async fn attempt(
        &self,
        session: &str,
        contest: &mut Contest,
        look: Look,
    ) -> Result<Option<Duration>, Error> {
        let kv = Kv(&self.transport);
        let mut sent = clock::now();
        let mut read = kv.get(&self.key).consistent().timeout(REQUEST_TIME_MAX);
        if look.index > 0 {
            read = read.after(look.index).wait(look.wait);
        }
        let answer = read.answer().await?;
        if answer
            .value
            .as_ref()
            .is_some_and(|pair| pair.flags != LOCK_FLAGS)
        {
            return Err(Error::LockConflict(self.key.clone()));
        }
        match contest.see(answer.value.as_ref(), answer.meta.index, session) {
            Holder::This => return Ok(Some(sent)),
            Holder::Other => return Ok(None),
            Holder::Nobody => {}
        }
        sent = clock::now();
        let value = self.value.clone().flags(LOCK_FLAGS);
        let taking = kv
            .acquire(&self.key, value, session)
            .timeout(REQUEST_TIME_MAX);
        let is_held = taking.await.map_err(|error| of_session(error, session))?;
        if !is_held {
            contest.refused();
            // The index of an absent key may rise with each write of others.
            sleep(REFUSED_PAUSE).await;
        }
        Ok(is_held.then_some(sent))
    }
}

/// The error of a session that has ended. Another one may get the lock.
///
/// Source: transcripts/cli/kv.txt.
fn of_session(error: Error, session: &str) -> Error {
    match error {
        Error::Status { body, .. } if body.contains("invalid session") => {
            Error::SessionLost(session.to_owned())
        }
        _ => error,
    }
}

const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// A held lock. Dropping it frees the lock, as long as the runtime of the program runs. At the end
/// of a program use [`LockGuard::release`]: otherwise the lock is free once the session's TTL has
/// passed twice, and its lock-delay.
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
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// let session = client.session().info(held.session_id()).await?;
    /// # Ok(()) }
    /// ```
    pub fn session_id(&self) -> &str {
        self.session.id()
    }

    /// Whether another may hold the lock. This is right also just after a pause of the program or
    /// its machine, when [`LockGuard::lost`] is a moment late: ask before a change that only the
    /// holder may make.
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

    /// Returns when another may soon hold the lock: its session has ended, or the agent could not
    /// confirm it for almost the lock-delay. The holder must stop its work then, and drop this, so
    /// that the next one can begin.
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

    /// Releases the lock and ends its session. The key stays, so that others need not create it.
    /// If the agent cannot be reached, this goes on in the background.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, held: LockGuard) -> anyhow::Result<()> {
    /// held.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::SessionLost`]: the lock was not held any more. Or the agent could not be reached.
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
