//! Sessions, and the tasks that keep one alive. `lease.rs` decides until when it counts as alive.
//! Invariant: a [`KeepAlive`] reports its session lost no later than the lock-delay, and no later
//! than the TTL, after the last renewal that worked, whatever the agent does.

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
use crate::call::{Call, Read, Transport, Write, first, json, list, nothing};
use crate::error::Error;

/// See [`crate::Client::session`].
#[derive(Debug)]
pub struct Sessions<'a>(pub(crate) &'a Transport);

impl Sessions<'_> {
    /// Makes a session and returns its id. By default a session has no TTL and depends on the
    /// health of its node.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let session = api::session::SessionCreate { ttl: "15s".into(), ..Default::default() };
    /// let id = client.session().create(&session).await?;
    /// # Ok(()) }
    /// ```
    pub fn create(&self, session: &SessionCreate) -> Write<String> {
        let call = Call::new("PUT", "/v1/session/create", "").with_json(session);
        Write::new(self.0, call, |reply| Ok(json::<SessionCreated>(reply)?.id))
    }

    /// Starts the TTL of a session again. None: the session does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let exists = client.session().renew(&id).await?.is_some();
    /// # Ok(()) }
    /// ```
    pub fn renew(&self, id: &str) -> Write<Option<Session>> {
        Write::new(self.0, Call::new("PUT", "/v1/session/renew/", id), first)
    }

    /// Ends a session. An unknown id is not an error.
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

    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let session = client.session().info(&id).await?;
    /// # Ok(()) }
    /// ```
    pub fn info(&self, id: &str) -> Read<Option<Session>> {
        Read::new(self.0, Call::new("GET", "/v1/session/info/", id), first)
    }

    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let count = client.session().list().await?.len();
    /// # Ok(()) }
    /// ```
    pub fn list(&self) -> Read<Vec<Session>> {
        Read::new(self.0, Call::new("GET", "/v1/session/list", ""), list)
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

    /// Renews a session until the result is dropped. `ttl` is that of the session.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client, id: String) -> anyhow::Result<()> {
    /// let alive = client.session().keep_alive(&id, Duration::from_secs(15));
    /// # Ok(()) }
    /// ```
    pub fn keep_alive(&self, id: &str, ttl: Duration) -> KeepAlive {
        let lease = Lease::of_unknown(clock::now(), ttl);
        KeepAlive::start(self.0.clone(), id.to_string(), lease)
    }
}

/// The tasks that renew a session. Dropping it stops the renewals, so the session then ends by its
/// TTL; [`KeepAlive::destroy`] ends it at once.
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
    lost: watch::Sender<bool>,
    /// They stop with the set.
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
        session.lose_after(session.lease.clone().wait_for_end());
        let renewing = renew(
            session.transport.clone(),
            session.id.clone(),
            session.lease.clone(),
        );
        session.lose_after(renewing);
        session
    }

    /// Counts the session as lost when the future ends.
    pub(crate) fn lose_after(&mut self, watched: impl Future<Output = ()> + Send + 'static) {
        let lost = Loss(self.lost.clone());
        let task = async move {
            let _lost = lost;
            watched.await;
        };
        self.tasks.spawn(task.boxed());
    }

    /// Notes an answer that only a living session gets.
    pub(crate) fn confirm(&self, sent: Duration) {
        self.lease.get().confirmed(clock::now(), sent);
    }

    /// Carries out what follows a loss, unless this is dropped before.
    pub(crate) fn after_loss(&mut self, next: impl Future<Output = ()> + Send + 'static) {
        let mut lost = self.lost.subscribe();
        let task = async move {
            if lost.wait_for(|lost| *lost).await.is_ok() {
                next.await;
            }
        };
        self.tasks.spawn(task.boxed());
    }

    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// client.kv().acquire("leader", "node1", alive.id()).await?;
    /// # Ok(()) }
    /// ```
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the session counts as lost. After a pause of the whole program, this is right at
    /// once, and [`KeepAlive::lost`] a moment later.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// anyhow::ensure!(!alive.is_lost(), "the session may have ended");
    /// # Ok(()) }
    /// ```
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow() || self.lease.get().is_over(clock::now())
    }

    /// The time since the machine's boot at which the session counts as lost, unless it is renewed.
    #[doc(hidden)]
    pub fn lease_end(&self) -> Duration {
        self.lease.get().end()
    }

    /// Returns when the session counts as lost: it has ended, or could not be confirmed for almost
    /// its lock-delay or its TTL. Until this is dropped, the renewals go on: if the session still
    /// exists when the agent is back, it stays.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// alive.lost().await;
    /// # Ok(()) }
    /// ```
    pub async fn lost(&self) {
        // The sender is here, so the channel stays open.
        let _ = self.lost.subscribe().wait_for(|lost| *lost).await;
    }

    /// Stops renewing and ends the session.
    ///
    /// ```no_run
    /// # use tribune_client::*;
    /// # async fn run(client: Client, alive: KeepAlive) -> anyhow::Result<()> {
    /// alive.destroy().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The agent could not be reached; the session then ends by its TTL.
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

/// Reports the loss when it is dropped, so also when its task panics.
struct Loss(watch::Sender<bool>);

impl Drop for Loss {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

#[derive(Clone)]
struct SharedLease(Arc<Mutex<Lease>>);

impl SharedLease {
    fn get(&self) -> MutexGuard<'_, Lease> {
        // A panic leaves it whole: no method fails half-way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_for_end(self) {
        while !self.get().is_over(clock::now()) {
            let end = self.get().end();
            clock::sleep_until(end).await;
        }
    }
}

/// Renews a session until an answer shows that it has ended, or that this is not allowed. An agent
/// that hangs does not stop further attempts, each on another connection.
async fn renew(transport: Transport, id: String, lease: SharedLease) {
    let mut under_way = FuturesUnordered::new();
    loop {
        let next = lease.get().next_renewal();
        tokio::select! {
            () = clock::sleep_until(next), if under_way.len() < RENEWALS as usize => {
                let sent = clock::now();
                lease.get().sent(sent);
                let renewal = Sessions(&transport).renew(&id).timeout(RENEWAL_TIME_MAX);
                under_way.push(async move { (sent, renewal.await) });
            }
            Some((sent, renewed)) = under_way.next() => match renewed {
                Ok(Some(session)) => {
                    lease.get().renewed(clock::now(), sent, session.lock_delay.to_std());
                }
                Err(error) if is_open(&error) => lease.get().failed(clock::now()),
                _ => return,
            }
        }
    }
}

/// Whether the session may live on after this error. The lease has an end, so the doubt does no
/// harm.
fn is_open(error: &Error) -> bool {
    error.is_transient() || error.status().is_some_and(|status| status >= 500)
}

/// Longer than an election. Several renewals are under way at a time.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(5);
