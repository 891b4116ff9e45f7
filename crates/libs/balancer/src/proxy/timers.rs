//! Reuses timers for the timeouts that nearly always get cancelled, such as the one for a response.
//!
//! Starting and cancelling a timer each take the runtime's lock and update its timer wheel. So a
//! cancelled timer keeps running here, and the next caller takes it over. A spare timer that is due
//! too early is reset when it fires, and one that is due too late is dropped.
//!
//! Invariant: a wait ends at its own deadline, whatever the timer was used for before.

use std::cell::RefCell;
use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// The most unused timers that are kept for reuse. This limits the memory that a burst of requests
/// leaves behind until the next `Timers::clear`.
const SPARE_TIMERS_MAX: usize = 1024;

/// A pool of timers that nobody is waiting for, kept so that later waits can reuse them.
#[derive(Default)]
pub struct Timers {
    spare: RefCell<Vec<Pin<Box<Sleep>>>>,
}

/// Returns a timer to its owner when the wait ends or is cancelled.
struct BorrowedTimer<'a> {
    owner: &'a Timers,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Timers {
    /// Waits until `time` has passed since `start`.
    pub async fn wait(&self, start: Instant, time: Duration) {
        let Some(deadline) = start.checked_add(time) else {
            return pending().await;
        };
        let spare = self.spare.borrow_mut().pop();
        let mut borrowed = BorrowedTimer {
            owner: self,
            timer: spare.filter(|timer| timer.deadline() <= deadline),
        };
        let timer = borrowed
            .timer
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().await;
        if timer.deadline() < deadline {
            timer.as_mut().reset(deadline);
            timer.as_mut().await;
        }
    }

    /// Drops the spare timers. Call this regularly, because each of them holds on to the memory of
    /// the last task that used it.
    pub fn clear(&self) {
        self.spare.take();
    }
}

impl Drop for BorrowedTimer<'_> {
    fn drop(&mut self) {
        let mut spare = self.owner.spare.borrow_mut();
        if let Some(timer) = self.timer.take()
            && spare.len() < SPARE_TIMERS_MAX
        {
            spare.push(timer);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_own_deadline_whenever_the_spare_timer_expires() {
        let wait = Duration::from_secs(10);
        for cancelled_wait_s in [1, 5, 12, 60] {
            let timers = Timers::default();
            let cancelled = timers.wait(Instant::now(), Duration::from_secs(cancelled_wait_s));
            assert_eq!(cancelled.now_or_never(), None);
            assert_eq!(timers.spare.borrow().len(), 1);
            advance(Duration::from_secs(2)).await;

            let began = Instant::now();
            timers.wait(began, wait).await;
            assert_eq!(began.elapsed(), wait, "after {cancelled_wait_s} s");
            assert_eq!(timers.spare.borrow().len(), 1);
        }
    }
}
