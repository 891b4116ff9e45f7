//! Low-priority threads for long-running work that must not slow down requests.

use tribune_os::process::{Priority, lower_thread_priority};

use crate::task::spawn_thread;

/// Runs long work on a new thread, with a lower priority than the threads that serve requests.
///
/// # Errors
/// If the thread cannot start.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let run = || {
        lower_thread_priority(Priority::Low);
        work();
    };
    spawn_thread(name, run).map(drop)
}
