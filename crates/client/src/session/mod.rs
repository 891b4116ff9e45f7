//! The API for sessions, and the tasks that renew a session. A *lease* (see `lease.rs`) is the
//! time for which a session counts as alive after a renewal. The *lock-delay* is the time for which
//! the servers let nobody else take the locks of a session that has ended.
//!
//! Invariant: whatever the agent does, a [`KeepAlive`] reports its session as lost no later than
//! the lock-delay, and no later than the TTL, after the last successful renewal.

pub(crate) mod clock;
pub(crate) mod lease;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_api::session::{Session, SessionCreate, SessionCreated};

use self::lease::{Lease, RENEWALS};
use crate::call::{Call, NO_NAME, Read, Transport, Write, first, json, list, nothing};
use crate::error::Error;

/// The timeout of one request to renew a session. It is longer than a leader election takes.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(5);

/// The API for sessions. Get it from [`crate::Client::session`].
#[derive(Debug)]
pub struct Sessions<'a>(pub(crate) &'a Transport);

impl Sessions<'_> {
    /// Creates a session and returns its id. By default, a session has no TTL and depends on the
    /// health of its node.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let session = api::session::SessionCreate { ttl: "15s".into(), ..Default::default() };
    /// let id = client.session().create(&session).await?;
    /// # Ok(()) }
    /// ```
    pub fn create(&self, session: &SessionCreate) -> Write<String> {
        let call = Call::new("PUT", "/v1/session/create", NO_NAME).with_json(session);
        Write::new(self.0, call, |reply| Ok(json::<SessionCreated>(reply)?.id))
    }

    /// Restarts the TTL of a session. Returns `None` if the session does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let exists = client.session().renew(&id).await?.is_some();
    /// # Ok(()) }
    /// ```
    pub fn renew(&self, id: &str) -> Write<Option<Session>> {
        Write::new(self.0, Call::new("PUT", "/v1/session/renew/", id), first)
    }

    /// Destroys a session. An unknown id is not an error.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// client.session().destroy(&id).await?;
    /// # Ok(()) }
    /// ```
    pub fn destroy(&self, id: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/session/destroy/", id),
            nothing,
        )
    }

    /// Reads a session, or returns `None` if it does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let session = client.session().info(&id).await?;
    /// # Ok(()) }
    /// ```
    pub fn info(&self, id: &str) -> Read<Option<Session>> {
        Read::new(self.0, Call::new("GET", "/v1/session/info/", id), first)
    }

    /// Lists all sessions.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let count = client.session().list().await?.len();
    /// # Ok(()) }
    /// ```
    pub fn list(&self) -> Read<Vec<Session>> {
        Read::new(self.0, Call::new("GET", "/v1/session/list", NO_NAME), list)
    }

    /// The sessions of one node.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let sessions = client.session().node("node1").await?;
    /// # Ok(()) }
    /// ```
    pub fn node(&self, node: &str) -> Read<Vec<Session>> {
        Read::new(self.0, Call::new("GET", "/v1/session/node/", node), list)
    }

    /// Renews a session in the background until the returned value is dropped. `ttl` must be the
    /// TTL that the session was created with.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let alive = client.session().keep_alive(&id, Duration::from_secs(15));
    /// # Ok(()) }
    /// ```
    pub fn keep_alive(&self, id: &str, ttl: Duration) -> KeepAlive {
        // The lease depends on the session's lock-delay, which is unknown here. The default is
        // assumed until the first renewal reports the real one.
        let lease = Lease::of_unknown(clock::now(), ttl);
        KeepAlive::start(self.0.clone(), id.to_string(), lease)
    }
}

/// Keeps a session alive by renewing it in the background. Dropping this value stops the renewals,
/// and the session then expires by its TTL. [`KeepAlive::destroy`] ends the session at once.
///
/// ```no_run
/// # use {std::time::Duration, tribune_client::*};
/// # async fn run(client: Client, id: String) -> anyhow::Result<()> {
/// client.session().keep_alive(&id, Duration::from_secs(15)).lost().await;
/// # Ok(()) }
/// ```
pub struct KeepAlive {
    transport: Transport,
    id: String,
    lease: SharedLease,
    /// Becomes true when a background task finds that the session has ended, or must be assumed to
    /// have ended.
    lost: watch::Sender<bool>,
    /// The background tasks. Dropping the set cancels them.
    tasks: JoinSet<()>,
}

impl KeepAlive {
    pub(crate) fn start(transport: Transport, id: String, lease: Lease) -> Self {
        let lease = SharedLease(Arc::new(Mutex::new(lease)));
        let lost = watch::Sender::new(false);
        let tasks = JoinSet::new();
        let mut session = KeepAlive {
            transport,
            id,
            lease,
            lost,
            tasks,
        };
        // The session is lost when its lease runs out, or when renewing it fails for good.
        session.lose_after(session.lease.clone().wait_for_end());
        let renewing = renew(
            session.transport.clone(),
            session.id.clone(),
            session.lease.clone(),
        );
        session.lose_after(renewing);
        session
    }

    /// Runs `watched` in a background task, and marks the session as lost when it completes. It
    /// must complete only when the session or its lock cannot be relied on anymore.
    pub(crate) fn lose_after(&mut self, watched: impl Future<Output = ()> + Send + 'static) {
        let guard = LossGuard(self.lost.clone());
        let task = async move {
            let _guard = guard;
            watched.await;
        };
        self.tasks.spawn(task.boxed());
    }

    /// Records that a request, which was sent at `sent`, has proved the session to be alive.
    pub(crate) fn confirm(&self, sent: Duration) {
        self.lease.lock().confirmed(clock::now(), sent);
    }

    /// Runs `next` in the background once the session is lost, unless this `KeepAlive` is dropped
    /// first.
    pub(crate) fn after_loss(&mut self, next: impl Future<Output = ()> + Send + 'static) {
        let mut lost = self.lost.subscribe();
        let task = async move {
            if lost.wait_for(|lost| *lost).await.is_ok() {
                next.await;
            }
        };
        self.tasks.spawn(task.boxed());
    }

    /// Returns the id of the session.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// client.kv().acquire("leader", "node1", alive.id()).await?;
    /// # Ok(()) }
    /// ```
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns true if the session has ended, or has gone without a successful renewal for so long
    /// that it may have ended.
    ///
    /// This method reads the clock itself, so it is accurate even right after the program was
    /// suspended. [`KeepAlive::lost`] depends on a background task, which needs a moment to wake
    /// up.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// anyhow::ensure!(!alive.is_lost(), "the session may have ended");
    /// # Ok(()) }
    /// ```
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow() || self.lease.lock().is_over(clock::now())
    }

    /// The time since the machine's boot at which the session counts as lost, unless it is renewed.
    #[doc(hidden)]
    pub fn lease_end(&self) -> Duration {
        self.lease.lock().end()
    }

    /// Waits until the session counts as lost, which means that the program must stop relying on
    /// the session's locks.
    ///
    /// That happens when the session ends. It also happens when no renewal has succeeded for almost
    /// the lock-delay, or for the TTL if that is shorter. The session could have ended unnoticed in
    /// that time, and another program could be about to take its locks. For a session without a
    /// lock-delay, the limit is its TTL.
    ///
    /// A session that counts as lost may still exist on the servers, for example if the agent was
    /// only unreachable for a while. Renewals normally continue until this value is dropped, and
    /// keep such a session from expiring.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// alive.lost().await;
    /// # Ok(()) }
    /// ```
    pub async fn lost(&self) {
        // `wait_for` cannot fail, because `self` owns the sender and keeps the channel open.
        let _ = self.lost.subscribe().wait_for(|lost| *lost).await;
    }

    /// Stops the renewals and destroys the session.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// alive.destroy().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The agent could not be reached. The session then expires by its TTL.
    pub async fn destroy(self) -> Result<(), Error> {
        let KeepAlive {
            transport,
            id,
            tasks,
            ..
        } = self;
        drop(tasks);
        Sessions(&transport).destroy(&id).await
    }
}

impl fmt::Debug for KeepAlive {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "KeepAlive {{ id: {:?}, is_lost: {}, .. }}",
            self.id,
            self.is_lost()
        )
    }
}

/// Marks the session as lost when dropped, so that a task reports the loss even if it panics.
struct LossGuard(watch::Sender<bool>);

impl Drop for LossGuard {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// A session's lease, shared between its `KeepAlive` and the background tasks.
#[derive(Clone)]
struct SharedLease(Arc<Mutex<Lease>>);

impl SharedLease {
    fn lock(&self) -> MutexGuard<'_, Lease> {
        // A poisoned lock is safe to use, because no method of `Lease` can fail halfway.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_for_end(self) {
        while !self.lock().is_over(clock::now()) {
            let end = self.lock().end();
            clock::sleep_until(end).await;
        }
    }
}

/// Renews a session until a response shows that it has ended, or that renewing is not allowed. A
/// renewal that hangs does not delay the next one, which uses another connection.
async fn renew(transport: Transport, id: String, lease: SharedLease) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let due_at = lease.lock().next_renewal();
        // Unanswered renewals must not pile up while the agent hangs. After `RENEWALS` of them, the
        // session is about to be reported as lost anyway.
        let may_send_another = in_flight.len() < RENEWALS as usize;
        // Send a renewal when it is due, or handle the response to an earlier one.
        tokio::select! {
            () = clock::sleep_until(due_at), if may_send_another => {
                let sent_at = clock::now();
                lease.lock().sent(sent_at);
                let renewal = Sessions(&transport).renew(&id).timeout(RENEWAL_TIME_MAX);
                in_flight.push(async move { (sent_at, renewal.await) });
            }
            Some((sent_at, response)) = in_flight.next() => match response {
                Ok(Some(session)) => {
                    lease.lock().renewed(clock::now(), sent_at, session.lock_delay.to_std());
                }
                Err(error) if may_still_be_alive(&error) => lease.lock().failed(clock::now()),
                Ok(None) | Err(_) => return,
            }
        }
    }
}

/// Returns true if a session may still exist although its renewal failed with `error`. Assuming so
/// is safe, because the lease expires unless a later renewal succeeds.
fn may_still_be_alive(error: &Error) -> bool {
    error.is_transient() || error.status().is_some_and(|status| status >= 500)
}
