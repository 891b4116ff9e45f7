//! The clocks: monotonic time that includes suspend, and wall time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::ClockId;

/// Time since the node started, on a clock that also runs during suspend.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock { start: boot_time() }
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        boot_time().saturating_sub(self.start)
    }
}

/// Milliseconds since 1970.
pub fn wall_ms() -> u64 {
    whole_ms(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// A time in whole milliseconds.
pub fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Through the C library: rustix would call the vDSO, which Valgrind unmaps.
#[expect(clippy::expect_used, reason = "Linux has had this clock since 2.6.39")]
fn boot_time() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().expect("the boot clock").into()
}
