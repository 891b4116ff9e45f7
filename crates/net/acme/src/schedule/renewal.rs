//! When a certificate is renewed. All times are shares of its life, which may be hours or a year.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::units::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::records::short_hash;

/// The CA's own pause between questions counts within these bounds. Source: RFC 9773, 4.3.2.
const ASK_PAUSE_MS_MIN: u64 = MINUTE_MS;
const ASK_PAUSE_MS_MAX: u64 = DAY_MS;
const ASK_PAUSE_MS: u64 = 6 * HOUR_MS;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Issued {
    pub serial: String,
    pub not_before_ms: u64,
    pub not_after_ms: u64,
    /// By the clock of the balancer.
    pub received_ms: u64,
    pub renew_ms: u64,
    /// Its identifier for the CA's renewal information. Source: RFC 9773, section 4.1.
    pub renewal_id: Option<String>,
    /// When to ask for that information next.
    pub ask_ms: u64,
}

impl Issued {
    /// It is renewed with a third of its life left. If this machine's clock is far ahead, every
    /// certificate looks old, so a third of its life must also have passed since it arrived.
    pub fn new(
        serial: String,
        validity_ms: Range<u64>,
        renewal_id: Option<String>,
        now_ms: u64,
    ) -> Issued {
        let Range {
            start: not_before_ms,
            end: not_after_ms,
        } = validity_ms;
        // Some CAs backdate even a short certificate by an hour.
        let left_ms = not_after_ms.saturating_sub(now_ms);
        let life_ms = not_after_ms.saturating_sub(not_before_ms);
        let is_backdated = left_ms > 0 && life_ms.saturating_sub(left_ms) <= 2 * HOUR_MS;
        let life_ms = if is_backdated {
            life_ms.min(left_ms)
        } else {
            life_ms
        };
        Issued {
            serial,
            not_before_ms,
            not_after_ms,
            received_ms: now_ms,
            renew_ms: (not_after_ms - life_ms / 3).max(now_ms + life_ms / 3),
            renewal_id,
            ask_ms: now_ms + ASK_PAUSE_MS.min(life_ms / 10),
        }
    }

    /// When to renew. A certificate that seems to have arrived in the future was recorded by a
    /// clock that was ahead, so only the times that the CA has signed count for it.
    pub fn due_ms(&self, now_ms: u64) -> u64 {
        if self.received_ms <= now_ms {
            return self.renew_ms;
        }
        let life_ms = self.not_after_ms.saturating_sub(self.not_before_ms);
        self.renew_ms.min(self.not_after_ms - life_ms / 3)
    }

    /// Half of the time from its renewal to its end has passed.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        now_ms
            >= self
                .renew_ms
                .midpoint(self.not_after_ms)
                .min(self.not_after_ms)
    }

    /// Renews at a point of the CA's window that depends only on the certificate. The window can
    /// neither cause a stream of orders, nor leave less than a tenth of the life for retries.
    pub fn follow_window(&mut self, window_ms: Range<u64>) {
        let Some(offset_ms) = u64::from(short_hash(&self.serial))
            .checked_rem(window_ms.end.saturating_sub(window_ms.start))
        else {
            return;
        };
        let tenth_ms = self.not_after_ms.saturating_sub(self.not_before_ms) / 10;
        let latest_ms = self.not_after_ms - tenth_ms;
        let earliest_ms = self.received_ms.saturating_add(tenth_ms.min(HOUR_MS));
        if earliest_ms <= latest_ms {
            self.renew_ms = (window_ms.start + offset_ms).clamp(earliest_ms, latest_ms);
        }
    }

    pub fn note_question(&mut self, retry_after_ms: Option<u64>, now_ms: u64) {
        let pause_ms = retry_after_ms.unwrap_or(ASK_PAUSE_MS);
        self.ask_ms = now_ms + pause_ms.clamp(ASK_PAUSE_MS_MIN, ASK_PAUSE_MS_MAX);
    }
}
