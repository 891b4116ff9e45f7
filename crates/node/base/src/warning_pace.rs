//! Limits how often a warning is logged, so that a repeated failure does not flood the log.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Allows one warning in each interval.
pub struct WarningPace {
    interval: Duration,
    warned_at: Mutex<Option<Instant>>,
}

impl WarningPace {
    pub fn new(interval: Duration) -> WarningPace {
        WarningPace {
            interval,
            warned_at: Mutex::new(None),
        }
    }

    /// Returns true if a warning is allowed now. If so, the next interval starts.
    pub fn claim(&self) -> bool {
        let mut warned_at = self
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let is_due = warned_at.is_none_or(|time| time.elapsed() >= self.interval);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_warning_of_each_interval_is_allowed() {
        let interval = Duration::from_secs(10);
        let pace = WarningPace::new(interval);
        for _ in 0..2 {
            assert_eq!([pace.claim(), pace.claim()], [true, false]);
            tokio::time::advance(interval).await;
        }
    }
}
