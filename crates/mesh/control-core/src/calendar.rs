//! Relates an agent's steady clock, which measures how long something has lasted, to the machine's
//! clock, which an operator or NTP may set at any time.

use tribune_api::time::GoTime;

/// Turns a time of the steady clock into a date, for certificates and for messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calendar {
    /// How far the machine's clock is ahead of the steady one.
    pub offset_s: i64,
}

impl Calendar {
    /// Returns seconds since 1970.
    pub(crate) fn date_s(self, time_s: u64) -> u64 {
        time_s.saturating_add_signed(self.offset_s)
    }

    pub(crate) fn shown(self, time_s: u64) -> GoTime {
        GoTime::from_unix_ms(self.date_s(time_s) * 1000)
    }
}
