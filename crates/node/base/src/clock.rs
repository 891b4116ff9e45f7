//! The clocks: monotonic time that includes suspend, and wall time.

use std::time::Duration;

use tribune_os::clock::{since_boot, unix_time};

/// Time since the node started, on a clock that also runs during suspend.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock { start: since_boot() }
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }
}

/// Milliseconds since 1970.
pub fn wall_ms() -> u64 {
    whole_ms(unix_time())
}

/// Seconds since 1970, as in the validity of a certificate.
pub fn now_s() -> i64 {
    i64::try_from(unix_time().as_secs()).unwrap_or(i64::MAX)
}

/// A time in whole milliseconds.
pub fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
