//! Polls a future again immediately if it wakes itself. hyper does so for each request with a body,
//! and tokio would react by waking another thread, which then finds nothing to do.
//!
//! The future gets a waker that only sets `is_woken` while `is_polling` is true. No wake-up is
//! lost: the waker sets `is_woken` before it reads `is_polling`, and `run` clears `is_polling`
//! before it reads `is_woken`, so at least one of them sees the other's write.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};

/// A busy connection lets other tasks run after this many polls.
pub const POLLS_MAX: usize = 3;

/// The waker that `run` passes to its future. If the future wakes itself during a poll, this waker
/// only sets `is_woken`. `run` then sees the flag and polls again at once, which is cheaper than
/// going through tokio's scheduler. At any other time, this waker wakes the task as usual.
struct Wakeups {
    /// The real waker of the tokio task.
    task_waker: Waker,
    is_polling: AtomicBool,
    /// True if the future has been woken since its latest poll began.
    is_woken: AtomicBool,
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task_waker.wake_by_ref();
        }
    }
}

/// Awaits `future`, but polls it again immediately if it wakes itself during a poll. With a plain
/// `await`, tokio would reschedule the task and needlessly wake another thread.
///
/// The task's waker is saved at the first poll, so the returned future must not move to another
/// task afterwards.
pub async fn run<F: Future + Unpin>(mut future: F) -> F::Output {
    let task_waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let wakeups = Arc::new(Wakeups {
        task_waker,
        is_polling: AtomicBool::new(false),
        is_woken: AtomicBool::new(false),
    });
    let waker = Waker::from(wakeups.clone());
    poll_fn(|_| {
        for _ in 0..POLLS_MAX {
            wakeups.is_woken.store(false, SeqCst);
            wakeups.is_polling.store(true, SeqCst);
            let polled = Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
            wakeups.is_polling.store(false, SeqCst);
            if polled.is_ready() || !wakeups.is_woken.load(SeqCst) {
                return polled;
            }
        }
        // The future still has work to do. Let other tasks run, and have this one polled again.
        wakeups.task_waker.wake_by_ref();
        Poll::Pending
    })
    .await
}
