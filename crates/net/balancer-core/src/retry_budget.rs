//! Limits repeated requests, so that they do not bring down instances that are overloaded already.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Each request earns a part of a repetition, up to a limit.
#[derive(Debug)]
pub struct RetryBudget {
    /// In hundredths of a repetition.
    saved: AtomicU64,
}

impl Default for RetryBudget {
    fn default() -> RetryBudget {
        RetryBudget {
            saved: AtomicU64::new(SAVED_MAX),
        }
    }
}

impl RetryBudget {
    /// Counts a new request.
    pub fn earn(&self) {
        let saved = self.saved.load(Relaxed);
        if saved < SAVED_MAX {
            // A race between threads loses a part of a repetition.
            self.saved.store(saved + EARNED, Relaxed);
        }
    }

    /// True if a request may be repeated now.
    pub fn spend(&self) -> bool {
        let spent = |saved: u64| saved.checked_sub(100);
        self.saved.fetch_update(Relaxed, Relaxed, spent).is_ok()
    }
}

/// One of five requests may be repeated.
const EARNED: u64 = 20;
/// So many requests can be repeated at once: those that an instance had when it died.
const SAVED_MAX: u64 = 100 * 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_five_requests_may_be_repeated_after_the_first_burst() {
        let budget = RetryBudget::default();
        assert_eq!((0..10_000).filter(|_| budget.spend()).count(), 1000);
        for _ in 0..50 {
            budget.earn();
        }
        assert_eq!((0..100).filter(|_| budget.spend()).count(), 10);
    }
}
