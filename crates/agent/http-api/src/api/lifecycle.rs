//! How a request reloads or stops the agent, and how long requests end when it stops. Also has
//! `LongWork`, which runs slow work on other threads.
//! Invariant: at most `STREAMS_MAX` responses are streams that do not end by themselves.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tribune_base::client_slots::{ClientSlot, ClientSlots};
use tribune_base::task::{Task, boxed};

use crate::error::HttpError;

/// The most log and metrics streams that may be open at a time. At the limit, a new stream replaces
/// the oldest stream of the client address that has the most streams. This way, no client can block
/// an operator's access to the log.
pub const STREAMS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Lifecycle {
    pub reload: mpsc::Sender<ReloadRequest>,
    /// Cancelled by `agent/leave`, which stops the agent.
    pub leave: CancellationToken,
    /// Cancelled when the agent stops: streams end, and waiting requests are answered.
    pub ending: CancellationToken,
    /// The log and metrics streams that are open.
    streams: Arc<ClientSlots>,
}

impl Lifecycle {
    pub fn new(reload: mpsc::Sender<ReloadRequest>) -> Lifecycle {
        // When `STREAMS_MAX` log or metrics streams are open, the agent closes an older stream to
        // make room for a new one. `protected_time` is how long a stream must have been open before
        // it can be closed in this way. With zero, any stream can be closed, so a new one is not
        // refused just because the others are recent.
        let protected_time = Duration::ZERO;
        Lifecycle {
            reload,
            leave: CancellationToken::new(),
            ending: CancellationToken::new(),
            streams: ClientSlots::new(STREAMS_MAX, protected_time),
        }
    }

    /// Registers a new log or metrics stream. The returned slot is cancelled when the stream must
    /// end: either the agent is stopping, or a newer stream has replaced it because `STREAMS_MAX`
    /// was reached.
    pub fn open_stream(&self, client: IpAddr) -> ClientSlot {
        self.streams.take(client, self.ending.child_token())
    }

    /// Waits until the data or the caller's permissions change. Returns false if the deadline
    /// passes or the agent stops first.
    pub async fn changed<T>(
        &self,
        deadline: Instant,
        changes: &mut watch::Receiver<T>,
        permissions_change: impl Future<Output = ()>,
    ) -> bool {
        tokio::select! {
            changed = changes.changed() => changed.is_ok(),
            () = permissions_change => true,
            () = tokio::time::sleep_until(deadline) => false,
            () = self.ending.cancelled() => false,
        }
    }
}

/// A separate runtime for work that may take long, so that it does not delay other requests.
#[derive(Clone, Debug)]
pub struct LongWork(pub Handle);

impl LongWork {
    /// Runs work that may take long on separate threads, so that other requests do not wait for it.
    /// The work is cancelled when the request is dropped.
    ///
    /// # Errors
    /// 500 if the work panicked, or the agent is stopping.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Result<T, HttpError>> + Send {
        self.run_boxed(boxed(work))
    }

    /// Like [`Self::run`], for work that is already boxed. The box lets this function be compiled
    /// once for each result type, instead of once for each future.
    pub(crate) async fn run_boxed<T: Send + 'static>(&self, work: Task<T>) -> Result<T, HttpError> {
        // The result comes back through a channel, so that every spawned task has the same type.
        let (sender, mut receiver) = oneshot::channel();
        let task = self
            .0
            .spawn(boxed(async move { drop(sender.send(work.await)) }));
        let ended = AbortOnDropHandle::new(task).await;
        ended.map_err(|error| HttpError::internal(error.to_string()))?;
        receiver
            .try_recv()
            .map_err(|error| HttpError::internal(error.to_string()))
    }
}

/// A request to reload the configuration. It consists only of the channel on which the result is
/// sent back. If the reload fails, the old configuration stays active.
pub type ReloadRequest = oneshot::Sender<Result<ReloadOutcome, ReloadError>>;

/// What remains to be done after a successful reload.
#[derive(Debug, Default)]
pub struct ReloadOutcome {
    /// The configuration keys whose new value takes effect only after a restart.
    pub restart_keys: Vec<&'static str>,
}

/// Why a reload has failed. Any part of the agent may be the cause.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ReloadError(#[from] tribune_base::Failure);

/// The capacity of the queue of requests to reload the configuration. It can be small, because
/// every reload reads the same configuration files, so a long queue would only repeat the same
/// work.
pub const RELOADS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_beyond_the_limit_ends_the_oldest_of_the_busiest_address() {
        let lifecycle = Lifecycle::new(mpsc::channel(1).0);
        let [few, many, new] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut open = vec![lifecycle.open_stream(few)];
        open.extend((1..STREAMS_MAX).map(|_| lifecycle.open_stream(many)));
        let ended = |open: &[ClientSlot]| -> Vec<usize> {
            (0..open.len())
                .filter(|at| open[*at].ended.is_cancelled())
                .collect()
        };
        assert!(ended(&open).is_empty());
        open.push(lifecycle.open_stream(new));
        open.push(lifecycle.open_stream(many));
        assert_eq!(ended(&open), [1, 2]);
        lifecycle.ending.cancel();
        assert!(lifecycle.open_stream(few).ended.is_cancelled());
    }

    #[tokio::test]
    async fn long_work_runs_on_separate_threads() {
        let threads = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("long-work")
            .build()
            .unwrap();
        let long_work = LongWork(threads.handle().clone());
        let name = || std::thread::current().name().unwrap_or_default().to_owned();
        let work = long_work.run(async move { name() });
        assert_eq!(work.await.unwrap(), "long-work");
        threads.shutdown_background();
    }
}
