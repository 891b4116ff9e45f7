//! The threads that serve connections. Each has a runtime of its own, and keeps a connection until
//! it closes.
//!
//! A runtime with work stealing would move a connection to another core on about half of its
//! requests, and the connection's state and buffers would have to follow (ADR 33). Without work
//! stealing, a slow handler delays the other connections of its thread. A handler must therefore
//! pass long work to another runtime, for example with `tribune_base::task::spawn`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};
use tribune_base::runtimes::{count_tasks_of, send_background_tasks_to};

/// Limits the threads on a large machine, because each takes memory.
const THREADS_MAX: usize = 16;

/// A set of threads for connections. They end when the last clone is dropped, and their tasks are
/// then cancelled.
#[derive(Clone, Debug)]
pub struct ConnectionThreads(Arc<Threads>);

#[derive(Debug)]
struct Threads {
    runtimes: Vec<Handle>,
    /// How many connections have been assigned to a thread.
    assigned_count: AtomicUsize,
    _stop: Option<DropGuard>,
}

impl ConnectionThreads {
    /// Starts `count` threads, up to a limit. Their background tasks run on `background`, which
    /// also serves the connections if `count` is 0.
    ///
    /// # Errors
    /// If the system runs out of threads or file descriptors.
    pub fn start(count: usize, background: &Handle) -> io::Result<ConnectionThreads> {
        if count == 0 {
            return Ok(ConnectionThreads::of_runtime(background.clone()));
        }
        let stop = CancellationToken::new();
        // If a thread fails to start, this guard stops the earlier ones.
        let stop_guard = stop.clone().drop_guard();
        let runtimes = (0..count.min(THREADS_MAX))
            .map(|number| start_thread(number, background.clone(), stop.clone()))
            .collect::<io::Result<_>>()?;
        Ok(ConnectionThreads::new(runtimes, Some(stop_guard)))
    }

    /// Starts no thread, and leaves all connections to an existing runtime.
    pub(crate) fn of_runtime(runtime: Handle) -> ConnectionThreads {
        ConnectionThreads::new(vec![runtime], None)
    }

    fn new(runtimes: Vec<Handle>, stop: Option<DropGuard>) -> ConnectionThreads {
        ConnectionThreads(Arc::new(Threads {
            runtimes,
            assigned_count: AtomicUsize::new(0),
            _stop: stop,
        }))
    }

    /// Returns the runtime that should serve a new connection. The threads take turns.
    #[expect(clippy::indexing_slicing, reason = "there is at least one runtime")]
    pub(crate) fn assign(&self) -> &Handle {
        let runtimes = &self.0.runtimes;
        let turn = self.0.assigned_count.fetch_add(1, Ordering::Relaxed);
        &runtimes[turn % runtimes.len()]
    }
}

/// Starts a thread that runs the tasks of a new runtime until `stop` is cancelled.
fn start_thread(number: usize, background: Handle, stop: CancellationToken) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    count_tasks_of(handle.clone());
    let run = move || {
        send_background_tasks_to(background);
        runtime.block_on(stop.cancelled());
        // Do not wait for blocking tasks, such as a name lookup that gets no answer.
        runtime.shutdown_background();
    };
    std::thread::Builder::new()
        .name(format!("http{number}"))
        .spawn(run)?;
    Ok(handle)
}
