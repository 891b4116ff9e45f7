//! Runs independent jobs side by side.

use std::num::NonZero;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tribune_os::process::{Priority, lower_thread_priority};

/// The result for each item, in their order. At most `jobs` run at a time.
pub fn map<I: Sync, T: Send>(items: &[I], jobs: usize, work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let taken = AtomicUsize::new(0);
    let next = || {
        let at = taken.fetch_add(1, Ordering::Relaxed);
        Some((at, work(items.get(at)?)))
    };
    let mut results: Vec<_> = thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| std::iter::from_fn(next).collect::<Vec<_>>());
        let workers: Vec<_> = (0..jobs.max(1)).map(spawn).collect();
        let results = workers.into_iter().map(thread::ScopedJoinHandle::join);
        results
            .flat_map(|done| done.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs a job with the lowest priority. On Linux each thread has its own, and passes it on to the
/// processes that it starts.
pub fn in_background<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let lowered = || {
        lower_thread_priority(Priority::Lowest);
        work()
    };
    thread::scope(|scope| {
        scope
            .spawn(lowered)
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    })
}

pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}
