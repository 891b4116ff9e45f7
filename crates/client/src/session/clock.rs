//! The clock for session leases. Unlike timers, it keeps running while the machine is suspended.

use std::time::Duration;

pub(crate) use tribune_os::clock::since_boot as now;

/// Sleeps until the clock reaches `time`. If the machine is suspended meanwhile, this may return up
/// to [`POLL_INTERVAL`] late.
pub(crate) async fn sleep_until(time: Duration) {
    loop {
        let left = time.saturating_sub(now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(POLL_INTERVAL)).await;
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
