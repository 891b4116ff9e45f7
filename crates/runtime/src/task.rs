//! Tasks without their own type.
//!
//! Tokio compiles its whole machinery again for each type of task, and each crate that awaits an
//! `async fn` compiles its body again. A box prevents both, so all but the hottest tasks have one.

use std::any::Any;

pub use futures_util::future::BoxFuture;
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
