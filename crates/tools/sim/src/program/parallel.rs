//! Runs worlds on all cores.

use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::thread::{available_parallelism, scope};

/// Calls `next` with each result, and `work` with each job that it returns. Several jobs run at a
/// time. A thread ends when `next` has no job for it.
pub fn run_all<J, T>(
    next: impl FnMut(Option<T>) -> Option<J> + Send,
    work: impl Fn(J) -> T + Sync,
) {
    let next = Mutex::new(next);
    let worker = || {
        let mut done = None;
        loop {
            let job = (next.lock().unwrap_or_else(PoisonError::into_inner))(done);
            let Some(job) = job else { return };
            done = Some(work(job));
        }
    };
    scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(worker);
        }
    });
}
