//! Keeps a failure that every request meets from flooding the log.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tribune_balancer::proxy::router::now;

const INTERVAL_S: u64 = 10;

#[derive(Default)]
pub(super) struct WarningPace {
    next_s: AtomicU64,
}

impl WarningPace {
    /// Returns true at most once in each interval, and then starts the next one.
    pub fn claim(&self) -> bool {
        let now_s = now().as_secs();
        let postpone_if_due = |next_s: u64| (now_s >= next_s).then_some(now_s + INTERVAL_S);
        self.next_s
            .fetch_update(Relaxed, Relaxed, postpone_if_due)
            .is_ok()
    }
}
