//! Starts the tasks that belong to a thread or a connection. They share one boxed type, because
//! tokio's task is compiled again for each type of future (ADR 42). The tasks that ordinary
//! requests start call `spawn_local` themselves, which saves an allocation.

use std::pin::Pin;

use tokio::task::{JoinHandle, spawn_local};

pub(super) fn spawn_boxed<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T>>> = Box::pin(task);
    spawn_local(task)
}
