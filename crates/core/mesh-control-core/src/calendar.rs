//! Relates an agent's monotonic clock, which measures how long something has lasted, to the wall
//! clock, which an operator or NTP may set at any time.

use tribune_api::time::GoTime;

/// Converts a monotonic time to wall-clock time, for certificates and for messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calendar {
    /// How far the wall clock is ahead of the monotonic clock.
    pub offset_s: i64,
}

impl Calendar {
    /// Converts a monotonic time to seconds since 1970.
    pub(crate) fn date_s(self, time_s: u64) -> u64 {
        time_s.saturating_add_signed(self.offset_s)
    }

    pub(crate) fn timestamp(self, time_s: u64) -> GoTime {
        GoTime::from_unix_ms(self.date_s(time_s) * 1000)
    }
}
