//! Lets stopped balancers and replaced listeners complete their requests in the background.

use std::thread::JoinHandle;

use tribune_base::task::{spawn_blocking, spawn_thread};

/// The threads on which stopped listeners are completing their last requests.
#[derive(Default)]
pub(super) struct Draining {
    threads: Vec<JoinHandle<()>>,
}

impl Draining {
    /// Drops `listeners` on a separate thread, because the drop waits for their requests.
    pub fn add(&mut self, listeners: impl Send + 'static) {
        // If no thread can be started, the listeners are dropped on this thread. This call then
        // blocks until their requests are complete.
        if let Ok(thread) = spawn_thread("balancer end", move || drop(listeners)) {
            self.threads.push(thread);
        }
    }

    pub fn append(&mut self, other: Draining) {
        self.threads.extend(other.threads);
    }

    pub fn forget_finished(&mut self) {
        self.threads.retain(|thread| !thread.is_finished());
    }

    pub fn is_finished(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }

    /// Waits until all requests are complete.
    pub async fn wait(self) {
        let join_all = move || {
            for thread in self.threads {
                let _ = thread.join();
            }
        };
        // The blocking task fails only if the runtime is shutting down.
        let _ = spawn_blocking(join_all).await;
    }
}
