//! The clocks: monotonic time that includes suspend, and wall time.

use std::ops::Range;
use std::time::Duration;

use tokio::time::sleep;
use tribune_os::clock::{since_boot, unix_time};

/// How often `sleep_during` reads the wall clock, which may be adjusted during the sleep.
const WALL_CLOCK_INTERVAL: Duration = Duration::from_secs(5);

/// Time since the node started, on a clock that also runs during suspend.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    /// Creates a clock that counts from now.
    pub fn start() -> Clock {
        Clock {
            start: since_boot(),
        }
    }

    /// Returns the time since this clock was started.
    pub fn now(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }
}

/// Returns the wall time in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    whole_ms(unix_time())
}

/// Returns the wall time in seconds since 1970, the unit of a certificate's validity.
pub fn now_s() -> i64 {
    i64::try_from(unix_time().as_secs()).unwrap_or(i64::MAX)
}

/// Waits for as long as the wall clock is within `period_ms`, a range of milliseconds since 1970.
/// So the wait ends when the clock reaches the end of the range, or when somebody sets the clock
/// back to before its start.
pub async fn sleep_during(period_ms: Range<u64>) {
    loop {
        let now_ms = wall_ms();
        if !period_ms.contains(&now_ms) {
            return;
        }
        let time_left = Duration::from_millis(period_ms.end - now_ms);
        sleep(time_left.min(WALL_CLOCK_INTERVAL)).await;
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    async fn ends_soon(period_ms: Range<u64>) -> bool {
        timeout(2 * WALL_CLOCK_INTERVAL, sleep_during(period_ms))
            .await
            .is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_sleep_lasts_only_while_the_wall_clock_is_within_its_period() {
        let now_ms = wall_ms();
        assert!(!ends_soon(now_ms - DAY_MS..now_ms + DAY_MS).await);
        assert!(ends_soon(now_ms - 2 * DAY_MS..now_ms - DAY_MS).await);
        assert!(ends_soon(now_ms + DAY_MS..now_ms + 2 * DAY_MS).await);
    }
}
