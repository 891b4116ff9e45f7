//! Tasks without their own type.
//!
//! Tokio compiles its whole machinery again for each type of task, and each crate that awaits an
//! `async fn` compiles its body again. A box prevents both, so all but the hottest tasks have one.

use std::any::Any;

pub use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinHandle};

/// Work that can be spawned.
pub type Task<T = ()> = BoxFuture<'static, T>;

pub fn boxed<T>(work: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Box::pin(work)
}

/// Starts work on a thread that may block. It goes on if the result is dropped.
#[expect(clippy::expect_used, reason = "the box holds what the work returned")]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let running = spawn_erased(Box::new(|| Box::new(work())));
    async { Ok(*running.await?.downcast().expect("the type of the result")) }
}

type AnyResult = Box<dyn Any + Send>;

fn spawn_erased(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// Sends a request to a task, and waits for its answer. None if the task has ended.
pub async fn ask<M, T>(
    task: &mpsc::Sender<M>,
    request: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Option<T> {
    let (answer, mut answered) = oneshot::channel();
    task.send(request(answer)).await.ok()?;
    tokio::select! {
        biased;
        answer = &mut answered => answer.ok(),
        // A request that is sent just as the channel closes stays in it, and is not dropped.
        () = task.closed() => answered.try_recv().ok(),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_that_stays_in_a_closed_channel_does_not_wait_forever() {
        let (task, mut requests) = mpsc::channel::<oneshot::Sender<()>>(1);
        let mut asked = Box::pin(ask(&task, |answer| answer));
        assert_eq!(asked.as_mut().now_or_never(), None);
        requests.close();
        assert_eq!(asked.now_or_never(), Some(None));
    }
}
