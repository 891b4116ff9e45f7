//! Follows services and configurations for the clients that wait for changes. All clients with the
//! same token and subject share one task, which ends when the last of them is gone.
//!
//! Invariant: a value is replaced only by a newer one, and by "nothing" only if the leader says so.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tribune_base::task::{boxed, spawn};
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{Read, Wait};
use tribune_http_api::HttpError;
use tribune_registry::{Client, reads};
use tribune_state::query::TypedQuery;
use tribune_state::{Caller, Index, Query};

/// The longest wait of one blocking query. After it, a cluster that has lost its data is noticed.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a read that access control has refused.
const DENIED_PAUSE: Duration = Duration::from_secs(5);
/// The pause after each change. While a service keeps changing, its subscribers get at most one
/// list in this time.
const CHANGE_PAUSE: Duration = Duration::from_millis(20);
/// How long a task outlives its last client. A client of version 1 returns with its next request.
const LINGER_TIME: Duration = Duration::from_secs(5);

/// Something that clients can read and follow: a service or a configuration.
pub trait Subject: Clone + Eq + Hash + Send + Sync + 'static {
    type Rows: Send + Sync + 'static;
    type Value: PartialEq + Send + Sync + 'static;

    /// The query whose answer changes with the subject.
    fn query(&self) -> TypedQuery<Self::Rows, Query>;

    /// Reads the rows in a way that never reports their absence by mistake.
    fn read(
        &self,
        client: &Client,
    ) -> impl Future<Output = Result<Rows<Self::Rows>, HttpError>> + Send;

    fn is_absent(rows: &Self::Rows) -> bool;

    /// Converts the rows, which the subject has had since `index`.
    fn value(&self, rows: &Self::Rows, index: Index) -> Self::Value;
}

/// Returns the current value of a subject.
///
/// # Errors
/// If the read fails.
pub async fn current<S: Subject>(client: &Client, subject: &S) -> Result<S::Value, HttpError> {
    let rows = subject.read(client).await?;
    Ok(subject.value(&rows, index_of(&rows)))
}

/// The newest value of a subject. It is `None` until the first read has succeeded.
pub type Watch<V> = watch::Receiver<Option<Arc<V>>>;

type Senders<S, V> = HashMap<(Caller, S), watch::Sender<Option<Arc<V>>>>;

pub struct Watches<S, V>(Arc<Mutex<Senders<S, V>>>);

impl<S, V> Default for Watches<S, V> {
    fn default() -> Watches<S, V> {
        Watches(Arc::default())
    }
}

impl<S: Subject> Watches<S, S::Value> {
    /// Follows `subject` with the client's token, for as long as the result is kept.
    pub fn watch(&self, client: &Client, subject: &S) -> Watch<S::Value> {
        let key = (client.caller.clone(), subject.clone());
        let mut senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sender) = senders.get(&key) {
            return sender.subscribe();
        }
        let (sender, receiver) = watch::channel(None);
        senders.insert(key.clone(), sender.clone());

        let watches = Watches(self.0.clone());
        let client = client.clone();
        // The task is detached, because it belongs to all of its clients.
        spawn(boxed(async move {
            tokio::select! {
                () = follow(&client, &key.1, &sender) => {}
                () = watches.remove_when_unused(&key, &sender) => {}
                () = client.api.lifecycle.ending.cancelled() => {}
            }
        }));
        receiver
    }

    async fn remove_when_unused(
        &self,
        key: &(Caller, S),
        sender: &watch::Sender<Option<Arc<S::Value>>>,
    ) {
        loop {
            sender.closed().await;
            sleep(LINGER_TIME).await;
            // New clients subscribe under this lock, so none can arrive before the removal.
            let mut senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if sender.is_closed() {
                senders.remove(key);
                return;
            }
        }
    }
}

/// Publishes each new value of `subject`. Never returns.
async fn follow<S: Subject>(
    client: &Client,
    subject: &S,
    sender: &watch::Sender<Option<Arc<S::Value>>>,
) {
    let mut index = None;
    loop {
        let rows = match next_rows(client, subject, index).await {
            Ok(rows) => rows,
            Err(error) => {
                let is_denied = error.denial.is_some();
                sleep(if is_denied { DENIED_PAUSE } else { RETRY_PAUSE }).await;
                continue;
            }
        };
        index = Some(index_of(&rows));
        let value = subject.value(&rows, index_of(&rows));
        sender.send_if_modified(|current| {
            let is_new = current.as_deref() != Some(&value);
            if is_new {
                *current = Some(Arc::new(value));
            }
            is_new
        });
        sleep(CHANGE_PAUSE).await;
    }
}

/// Waits until the rows may have changed since `index`, and returns them.
async fn next_rows<S: Subject>(
    client: &Client,
    subject: &S,
    index: Option<Index>,
) -> Result<Rows<S::Rows>, HttpError> {
    let Some(index) = index else {
        return subject.read(client).await;
    };
    let blocking = Read {
        wait: Some(Wait {
            index,
            max: WAIT_MAX,
        }),
        ..Read::stale(&client.caller)
    };
    let mut rows = client.api.cluster.read(subject.query(), blocking).await?;
    if index_of(&rows) < index {
        // Either this server lags, or the cluster has lost data. Only the leader can tell.
        rows = reads::from_leader(client, subject.query()).await?;
    }
    if S::is_absent(&rows) {
        return subject.read(client).await;
    }
    Ok(rows)
}

fn index_of<T>(rows: &Rows<T>) -> Index {
    rows.shared().answer().index
}
