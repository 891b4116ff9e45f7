//! Polls a future again immediately if it wakes itself. hyper does so for each request with a body,
//! and tokio would react by waking another thread, which then finds nothing to do.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};

/// A busy connection lets other tasks run after this many polls.
pub const POLLS_MAX: usize = 3;

/// A waker that wakes the task, except while the future is being polled. During a poll, it sets a
/// flag instead.
struct Wakeups {
    task: Waker,
    is_polling: AtomicBool,
    is_woken: AtomicBool,
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake_by_ref();
        }
    }
}

/// Runs a future to completion. The returned future must stay in the task that first polls it.
pub async fn run<F: Future + Unpin>(mut future: F) -> F::Output {
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let wakeups = Arc::new(Wakeups {
        task,
        is_polling: false.into(),
        is_woken: false.into(),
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
        wakeups.task.wake_by_ref();
        Poll::Pending
    })
    .await
}
