//! A key that exists only while this balancer runs and has a value for it.
//!
//! The key is named after its session. When that ends, the servers delete the key, and every lock
//! that was taken with the same session.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tribune_api::duration::GoDuration;
use tribune_api::session::{SessionCreate, SessionCreated};
use tribune_base::task::boxed;
use tribune_client::raw::Fetched;
use tribune_client::txn;

use super::{Cluster, RETRY_PAUSE, decode, lock, to_json, unexpected};
use crate::error::AcmeError;

/// The shortest that servers accept by default. It decides how soon another balancer takes over.
const SESSION_TTL: Duration = Duration::from_secs(10);
const RENEWAL_PAUSE: Duration = Duration::from_secs(3);
/// An agent that starts needs a moment for its node, and the servers for an election.
const QUIET_FAILURES_MAX: u32 = 2;
/// Without servers, a balancer must still stop at once.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct HeldKey {
    cluster: Cluster,
    value: watch::Sender<Option<Vec<u8>>>,
    holding: watch::Sender<Holding>,
    task: JoinHandle<()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holding {
    session: Option<String>,
    is_current: bool,
    /// Why the key may not exist or be outdated, if that has lasted or needs an operator.
    pub error: Option<AcmeError>,
}

impl Holding {
    /// The session, as long as the cluster accepts it.
    pub fn session(&self) -> Option<&str> {
        self.session.as_deref().filter(|_| self.is_current)
    }
}

impl HeldKey {
    /// `purpose` continues "a load balancer cannot" in the log. While it fails, its pauses double
    /// up to `retry_pause_max`.
    pub fn start(
        cluster: Cluster,
        folder: String,
        purpose: &'static str,
        retry_pause_max: Duration,
    ) -> HeldKey {
        let (value, values) = watch::channel(None);
        let holding = watch::Sender::new(Holding::default());
        let holder = Holder {
            cluster: cluster.clone(),
            folder,
            purpose,
            retry_pause_max,
            holding: holding.clone(),
        };
        HeldKey {
            cluster,
            value,
            holding,
            task: tokio::spawn(boxed(holder.run(values))),
        }
    }

    pub fn set(&self, new: Option<Vec<u8>>) {
        if *self.value.borrow() != new {
            self.value.send_replace(new);
        }
    }

    pub fn holding(&self) -> watch::Receiver<Holding> {
        self.holding.subscribe()
    }

    pub async fn release(&self) {
        self.task.abort();
        if let Some(session) = self.holding.send_replace(Holding::default()).session {
            destroy(self.cluster.clone(), session).await;
        }
    }
}

impl Drop for HeldKey {
    fn drop(&mut self) {
        self.task.abort();
        let session = self.holding.borrow().session.clone();
        if let (Some(session), Ok(runtime)) = (session, Handle::try_current()) {
            runtime.spawn(boxed(destroy(self.cluster.clone(), session)));
        }
    }
}

struct Holder {
    cluster: Cluster,
    folder: String,
    purpose: &'static str,
    retry_pause_max: Duration,
    holding: watch::Sender<Holding>,
}

impl Holder {
    async fn run(self, mut values: watch::Receiver<Option<Vec<u8>>>) {
        let mut session = None;
        let mut written = None;
        let mut failures = 0_u32;
        loop {
            let value = values.borrow_and_update().clone();
            let Some(value) = value else {
                if let Some(session) = session.take() {
                    destroy(self.cluster.clone(), session).await;
                }
                self.publish(Holding::default());
                failures = 0;
                if values.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let is_written = session.is_some() && written.as_ref() == Some(&value);
            let error = self.hold(&mut session, &value, is_written).await.err();
            let is_current = error.is_none();
            written = is_current.then_some(value);
            failures = if is_current {
                0
            } else {
                failures.saturating_add(1)
            };
            let error = error.filter(|error| {
                failures > QUIET_FAILURES_MAX || matches!(error, AcmeError::Denied(_))
            });
            self.publish(Holding {
                session: session.clone(),
                is_current,
                error,
            });
            let factor = 2_u32.saturating_pow(failures.saturating_sub(QUIET_FAILURES_MAX));
            let retry_pause = RETRY_PAUSE.saturating_mul(factor).min(self.retry_pause_max);
            let pause = if is_current {
                RENEWAL_PAUSE
            } else {
                retry_pause
            };
            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = values.changed() => {}
            }
        }
    }

    async fn hold(
        &self,
        session: &mut Option<String>,
        value: &[u8],
        mut is_written: bool,
    ) -> Result<(), AcmeError> {
        let id = match session.clone() {
            Some(id) if self.renew(&id).await? => id,
            _ => {
                *session = None;
                is_written = false;
                session.insert(self.create().await?).clone()
            }
        };
        let key = format!("{}{id}", self.folder);
        // Somebody may have deleted it. The check is a read, and so adds nothing to the log.
        if is_written
            && self
                .cluster
                .commit(&[txn::check_session(&key, &id)])
                .await
                .is_ok()
        {
            return Ok(());
        }
        self.cluster
            .commit(&[lock(&key, value.to_vec(), &id)])
            .await
    }

    async fn create(&self) -> Result<String, AcmeError> {
        let mut answer = self.request_session(SESSION_TTL).await?;
        if let Some(ttl) = shortest_ttl(&answer) {
            answer = self.request_session(ttl).await?;
        }
        match answer.status {
            200 => Ok(decode::<SessionCreated>(&answer)?.id),
            403 => Err(AcmeError::Denied(
                "session write permission for its node".to_owned(),
            )),
            _ => Err(unexpected(&answer)),
        }
    }

    /// The session depends on no check, since the balancer may outlive its agent's.
    async fn request_session(&self, ttl: Duration) -> Result<Fetched, AcmeError> {
        let session = SessionCreate {
            name: "load balancer".to_owned(),
            lock_delay: Some(Duration::ZERO.into()),
            node_checks: Some(Vec::new()),
            behavior: "delete".to_owned(),
            ..SessionCreate::with_ttl(ttl)
        };
        self.cluster
            .put("/v1/session/create".to_owned(), to_json(&session))
            .await
    }

    /// False if the session has ended, or the token may no longer use it.
    async fn renew(&self, id: &str) -> Result<bool, AcmeError> {
        let answer = self
            .cluster
            .put(format!("/v1/session/renew/{id}"), Vec::new())
            .await?;
        match answer.status {
            200 => Ok(true),
            403 | 404 => Ok(false),
            _ => Err(unexpected(&answer)),
        }
    }

    /// Logs each kind of error once, and each missing permission.
    fn publish(&self, new: Holding) {
        let old = self.holding.borrow().clone();
        let kind = |holding: &Holding| {
            let refusal = holding
                .error
                .clone()
                .filter(|it| matches!(it, AcmeError::Denied(_)));
            (holding.error.as_ref().map(std::mem::discriminant), refusal)
        };
        if let Some(error) = new.error.as_ref().filter(|_| kind(&old) != kind(&new)) {
            tracing::warn!(%error, "a load balancer cannot {}", self.purpose);
        }
        if old != new {
            self.holding.send_replace(new);
        }
    }
}

/// The value of `session_ttl_min`, if the answer refuses a TTL. To read the setting itself would
/// need another permission.
fn shortest_ttl(answer: &Fetched) -> Option<Duration> {
    let (_, refusal) = str::from_utf8(&answer.body)
        .ok()?
        .split_once("Invalid Session TTL")?;
    let (shortest, _) = refusal.split_once('[')?.1.split_once('=')?;
    shortest.parse().ok().map(GoDuration::to_std)
}

async fn destroy(cluster: Cluster, session: String) {
    let request = cluster.put(format!("/v1/session/destroy/{session}"), Vec::new());
    // Otherwise it expires.
    drop(timeout(RELEASE_TIME_MAX, request).await);
}
