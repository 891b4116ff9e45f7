//! Polls a future only after that future has asked for it.
//!
//! A task polls all the futures that it waits for, no matter which one woke it. Without this
//! wrapper, each request would poll its connection's timers again, although they rarely expire.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Wraps a long-lived future, and skips the polls that were caused by other parts of its task.
pub struct PollWhenWoken<F> {
    future: Pin<Box<F>>,
    relay: Arc<Relay>,
    /// A copy of the waker in `relay`, so that a poll by the same task needs no lock.
    task: Waker,
}

/// The waker of the wrapped future. It records each wakeup, and passes it on to the task.
struct Relay {
    needs_poll: AtomicBool,
    task: Mutex<Waker>,
}

impl<F: Future> PollWhenWoken<F> {
    pub fn new(future: F) -> PollWhenWoken<F> {
        let relay = Relay {
            needs_poll: AtomicBool::new(true),
            task: Mutex::new(Waker::noop().clone()),
        };
        PollWhenWoken {
            future: Box::pin(future),
            relay: Arc::new(relay),
            task: Waker::noop().clone(),
        }
    }

    #[cold]
    fn set_task(&mut self, task: &Waker) {
        self.task = task.clone();
        *self.relay.task() = task.clone();
    }

    #[cold]
    fn poll_future(&mut self) -> Poll<F::Output> {
        // A swap also acquires, so the future sees what was written before each wakeup.
        self.relay.needs_poll.swap(false, Ordering::AcqRel);
        let waker = Waker::from(self.relay.clone());
        let polled = self.future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_ready() {
            // Poll the future again next time, because one that has completed, such as an expired
            // timer, stays ready but does not call its waker again.
            self.relay.needs_poll.store(true, Ordering::Release);
        }
        polled
    }
}

impl<F: Future> Future for PollWhenWoken<F> {
    type Output = F::Output;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if !self.task.will_wake(context.waker()) {
            self.set_task(context.waker());
        }
        if !self.relay.needs_poll.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        self.poll_future()
    }
}

impl Relay {
    fn task(&self) -> MutexGuard<'_, Waker> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.needs_poll.store(true, Ordering::Release);
        let task = self.task().clone();
        task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;
    use tokio::time::{Instant, timeout};

    use super::*;

    #[test]
    fn the_future_is_polled_at_first_and_then_only_after_a_wakeup() {
        let (sender, mut receiver) = oneshot::channel();
        let polls = Cell::new(0);
        let mut future = PollWhenWoken::new(poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(context)
        }));
        for _ in 0..3 {
            assert_eq!((&mut future).now_or_never(), None);
        }
        assert_eq!(polls.get(), 1);

        sender.send("done").unwrap();
        assert_eq!(future.now_or_never(), Some(Ok("done")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_that_polled_last_is_woken() {
        let began = Instant::now();
        let mut future = PollWhenWoken::new(timeout(Duration::from_secs(1), pending::<()>()));
        assert_eq!((&mut future).now_or_never(), None);
        let expired = timeout(Duration::from_secs(60), &mut future).await.unwrap();
        assert!(expired.is_err());
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        assert!(future.now_or_never().is_some(), "the timer stays expired");
    }

    #[test]
    fn a_future_may_wake_itself_while_it_is_polled() {
        let mut future = PollWhenWoken::new(tokio::task::yield_now());
        assert_eq!((&mut future).now_or_never(), None);
        assert_eq!(future.now_or_never(), Some(()));
    }
}
