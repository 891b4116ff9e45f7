//! Starts background tasks. They share one boxed type, because tokio's task is compiled again for
//! each type of future (ADR 42).

use std::pin::Pin;

use tokio::task::JoinHandle;

pub(super) fn spawn_boxed(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    tokio::spawn(task)
}
