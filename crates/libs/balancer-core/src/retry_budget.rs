//! Limits retries, so that they do not bring down instances that are already overloaded.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A token bucket for retries. Each request earns a fraction of a retry, up to a limit.
#[derive(Debug)]
pub struct RetryBudget {
    /// The available budget, in hundredths of a retry.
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
    /// Adds a fifth of a retry to the budget, unless the budget is full. Call this for each new
    /// request.
    pub fn earn(&self) {
        let saved = self.saved.load(Relaxed);
        if saved < SAVED_MAX {
            // The load and the store are not one atomic step, so a race between threads can lose a
            // small update to the budget.
            self.saved.store(saved + EARNED_PER_REQUEST, Relaxed);
        }
    }

    /// Takes one retry from the budget. Returns false if the budget is exhausted.
    pub fn spend(&self) -> bool {
        let pay = |saved: u64| saved.checked_sub(RETRY_COST);
        self.saved.try_update(Relaxed, Relaxed, pay).is_ok()
    }
}

/// The budget is counted in hundredths of a retry, so one retry costs this much.
const RETRY_COST: u64 = 100;
/// Each request earns this many hundredths of a retry, so one request in five may be retried.
const EARNED_PER_REQUEST: u64 = 20;
/// The maximum budget, in hundredths of a retry. It allows a burst of 1,000 retries, so that the
/// requests in progress at an instance can be retried if that instance dies.
const SAVED_MAX: u64 = 1000 * RETRY_COST;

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
