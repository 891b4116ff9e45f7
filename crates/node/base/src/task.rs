//! Starts and joins tasks through boxes that hide their types, to keep the program small.
//!
//! Tokio compiles its whole machinery again for each type of task, and each crate that awaits an
//! `async fn` compiles its body again. A box prevents both, so all but the hottest tasks have one.
//! The generic functions here only box their arguments, and leave the rest to ordinary functions.

use std::any::Any;
use std::marker::PhantomData;
use std::{io, thread};

use futures_util::StreamExt as _;
pub use futures_util::future::BoxFuture;
use futures_util::future::MaybeDone;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinHandle, JoinSet};

use crate::runtimes;

/// Work that can be spawned.
pub type Task<T = ()> = BoxFuture<'static, T>;

pub fn boxed<T>(work: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Box::pin(work)
}

/// Starts a task on the current runtime, or on the one that this thread has chosen for its
/// background tasks. The task keeps running if the handle is dropped.
pub fn spawn(work: Task) -> JoinHandle<()> {
    runtimes::for_background_tasks().spawn(work)
}

/// Starts a thread with a name.
///
/// # Errors
/// If the system cannot start the thread.
pub fn spawn_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    spawn_boxed_thread(name, Box::new(work))
}

fn spawn_boxed_thread(
    name: &str,
    work: Box<dyn FnOnce() + Send>,
) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(work)
}

/// Starts work on a thread that may block. The work continues if the returned future is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let erased: BlockingWork = Box::new(|| Box::new(work()));
    let running = spawn_erased(erased);
    async { running.await.map(downcast) }
}

/// The result of a task, with its type hidden. `downcast` recovers the type.
type AnyResult = Box<dyn Any + Send>;
type BlockingWork = Box<dyn FnOnce() -> AnyResult + Send>;

fn spawn_erased(work: BlockingWork) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

#[expect(clippy::expect_used, reason = "the box holds what the work returned")]
fn downcast<T: 'static>(result: AnyResult) -> T {
    *result.downcast().expect("the type of the result")
}

/// A [`JoinSet`] whose results are boxed, so that all types of results share its code. Dropping it
/// aborts its tasks.
#[derive(Debug)]
pub struct TaskSet<T> {
    tasks: JoinSet<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T> Default for TaskSet<T> {
    fn default() -> TaskSet<T> {
        TaskSet {
            tasks: JoinSet::new(),
            result: PhantomData,
        }
    }
}

impl<T: Send + 'static> TaskSet<T> {
    pub fn spawn(&mut self, work: Task<T>) {
        let erased: Task<AnyResult> = Box::pin(async { Box::new(work.await) as AnyResult });
        spawn_into(&mut self.tasks, erased);
    }

    /// Starts work on a thread that may block. Once the work has begun, it cannot be aborted.
    pub fn spawn_blocking(&mut self, work: impl FnOnce() -> T + Send + 'static) {
        let erased: BlockingWork = Box::new(|| Box::new(work()));
        spawn_blocking_into(&mut self.tasks, erased);
    }

    /// True if the results of all tasks have been taken.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Waits for a task to finish, or returns `None` if the set is empty. Cancelling the wait loses
    /// no result.
    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        let result = self.tasks.join_next().await?;
        Some(result.map(downcast))
    }

    /// Takes the result of a finished task, if there is one, without waiting.
    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        let result = self.tasks.try_join_next()?;
        Some(result.map(downcast))
    }

    /// Aborts all tasks. They stay in the set until their results are taken.
    pub fn abort_all(&mut self) {
        self.tasks.abort_all();
    }

    /// Aborts all tasks, and waits until they have ended.
    pub async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }
}

fn spawn_into(tasks: &mut JoinSet<AnyResult>, work: Task<AnyResult>) {
    tasks.spawn(work);
}

fn spawn_blocking_into(tasks: &mut JoinSet<AnyResult>, work: BlockingWork) {
    tasks.spawn_blocking(work);
}

/// Runs futures concurrently in the caller's task, and returns their outputs in the same order.
/// Each future is dropped as soon as it ends.
///
/// Unlike `futures_util::future::join_all`, this function boxes the futures. The code that polls
/// them is therefore compiled once, and not for each type of future, which keeps the binary small.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    // A slot runs its future and then stores the output. As a future, a slot yields only `()`, so
    // `run_all` need not be generic over `T`.
    let mut slots = Vec::new();
    for future in futures {
        let future: BoxFuture<'a, T> = Box::pin(future);
        slots.push(MaybeDone::Future(future));
    }
    Box::pin(async move {
        let mut slot_futures: Vec<BoxFuture<'_, ()>> = Vec::new();
        for slot in &mut slots {
            slot_futures.push(Box::pin(slot));
        }
        run_all(slot_futures).await;
        let mut outputs = Vec::with_capacity(slots.len());
        for slot in slots {
            if let MaybeDone::Done(output) = slot {
                outputs.push(output);
            }
        }
        outputs
    })
}

/// Runs futures concurrently until all have ended.
fn run_all<'a>(futures: Vec<BoxFuture<'a, ()>>) -> BoxFuture<'a, ()> {
    let mut running: FuturesUnordered<_> = futures.into_iter().collect();
    Box::pin(async move { while running.next().await.is_some() {} })
}

/// Sends a request to a task, and waits for its answer. Returns `None` if the task has ended.
pub async fn ask<M, T>(
    task: &mpsc::Sender<M>,
    request: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Option<T> {
    let (sender, mut receiver) = oneshot::channel();
    task.send(request(sender)).await.ok()?;
    tokio::select! {
        biased;
        answer = &mut receiver => answer.ok(),
        // If the task ends, it normally drops its queued requests with their `oneshot` senders, and
        // `receiver` returns an error. But a request that is sent just as the channel closes can
        // stay in the queue, and `receiver` would wait forever. So also stop waiting when the
        // channel has closed.
        () = task.closed() => receiver.try_recv().ok(),
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn joined_futures_run_concurrently_and_keep_their_order() {
        let (sender, received) = oneshot::channel();
        let first = boxed(async { received.await.unwrap() });
        let second = boxed(async {
            sender.send("first").unwrap();
            "second"
        });
        assert_eq!(join_all([first, second]).await, ["first", "second"]);
    }

    #[test]
    fn a_joined_future_is_dropped_as_soon_as_it_ends() {
        let (sender, received) = oneshot::channel::<()>();
        // Like a timeout that has elapsed, it owns the sender even after it has ended.
        let first = boxed(poll_fn(move |_| Poll::Ready(!sender.is_closed())));
        let second = boxed(async { received.await.is_err() });
        assert_eq!(
            join_all([first, second]).now_or_never(),
            Some(vec![true, true])
        );
    }

    #[tokio::test]
    async fn a_set_returns_the_results_of_both_kinds_of_tasks() {
        let mut tasks = TaskSet::<u8>::default();
        tasks.spawn(boxed(async { 1 }));
        tasks.spawn_blocking(|| 2);
        let mut sum = 0;
        while let Some(result) = tasks.join_next().await {
            sum += result.unwrap();
        }
        assert_eq!(sum, 3);
    }

    #[test]
    fn a_request_that_stays_in_a_closed_channel_does_not_wait_forever() {
        let (task, mut requests) = mpsc::channel::<oneshot::Sender<()>>(1);
        let mut asked = Box::pin(ask(&task, |answer| answer));
        assert_eq!(asked.as_mut().now_or_never(), None);
        requests.close();
        assert_eq!(asked.now_or_never(), Some(None));
    }
}
