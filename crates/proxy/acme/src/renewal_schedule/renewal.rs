//! Decides when a certificate is renewed. Times are fractions of the certificate's lifetime, which
//! may be anything from hours to a year.
//!
//! The CA may also suggest a time window for the renewal (*renewal information*, RFC 9773), and is
//! asked for it at intervals. All points in time are in milliseconds since 1970.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::units::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::records::short_hash;

/// The CA's `Retry-After` between requests for renewal information is clamped to the following
/// minimum and maximum. Source: RFC 9773, 4.3.2.
const ASK_PAUSE_MS_MIN: u64 = MINUTE_MS;
const ASK_PAUSE_MS_MAX: u64 = DAY_MS;
/// The pause between requests for renewal information, if the CA sends no `Retry-After`.
const ASK_PAUSE_MS: u64 = 6 * HOUR_MS;
/// The longest time by which a CA is assumed to backdate a new certificate.
const BACKDATING_MS_MAX: u64 = 2 * HOUR_MS;

/// The public facts about an issued certificate, and the plan for its renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct IssuedCertificate {
    pub serial: String,
    pub not_before_ms: u64,
    pub not_after_ms: u64,
    /// When the certificate arrived, by the clock of the balancer that ordered it.
    pub received_ms: u64,
    /// When the renewal is planned.
    pub renew_ms: u64,
    /// Identifies the certificate in requests for renewal information.
    /// Source: RFC 9773, section 4.1.
    pub renewal_id: Option<String>,
    /// When to request renewal information from the CA next.
    pub ask_ms: u64,
}

impl IssuedCertificate {
    /// Plans the renewal for when a third of the certificate's lifetime is left. If this machine's
    /// clock is far ahead, every certificate looks old, so a third of the lifetime must also have
    /// passed since the certificate arrived.
    pub fn new(
        serial: String,
        validity_ms: Range<u64>,
        renewal_id: Option<String>,
        now_ms: u64,
    ) -> IssuedCertificate {
        let Range {
            start: not_before_ms,
            end: not_after_ms,
        } = validity_ms;
        // The renewal is scheduled at a fraction of the certificate's lifetime. Some CAs backdate
        // the start of the validity period by an hour, which would make a short-lived certificate
        // seem much older than it is. So if the certificate has just been issued, measure its
        // lifetime from now instead of from `not_before_ms`.
        let remaining_ms = not_after_ms.saturating_sub(now_ms);
        let stated_life_ms = not_after_ms.saturating_sub(not_before_ms);
        let elapsed_ms = stated_life_ms.saturating_sub(remaining_ms);
        let is_fresh = remaining_ms > 0 && elapsed_ms <= BACKDATING_MS_MAX;
        let life_ms = if is_fresh {
            // A certificate that is not valid yet has more time remaining than its stated lifetime.
            // Take the minimum, so that the time before it becomes valid does not count.
            stated_life_ms.min(remaining_ms)
        } else {
            stated_life_ms
        };
        IssuedCertificate {
            serial,
            not_before_ms,
            not_after_ms,
            received_ms: now_ms,
            renew_ms: (not_after_ms - life_ms / 3).max(now_ms + life_ms / 3),
            renewal_id,
            ask_ms: now_ms + ASK_PAUSE_MS.min(life_ms / 10),
        }
    }

    /// Returns when to renew the certificate, which is normally `renew_ms`.
    ///
    /// If `received_ms` is in the future, the certificate was recorded by a machine whose clock was
    /// ahead, so `renew_ms` may be too late. In that case, renew no later than two thirds into the
    /// validity period.
    pub fn due_ms(&self, now_ms: u64) -> u64 {
        if self.received_ms <= now_ms {
            return self.renew_ms;
        }
        // The certificate seems to have been received in the future, so the load balancer that
        // ordered it had a clock that was ahead. The planned time of renewal, `renew_ms`, came from
        // the same clock, and may be too late. Renew at the latest when two thirds of the
        // certificate's validity period have passed.
        let life_ms = self.not_after_ms.saturating_sub(self.not_before_ms);
        self.renew_ms.min(self.not_after_ms - life_ms / 3)
    }

    /// Returns the validity period in seconds since 1970.
    pub fn validity_s(&self) -> Range<i64> {
        let to_s = |time_ms: u64| i64::try_from(time_ms / 1000).unwrap_or(i64::MAX);
        to_s(self.not_before_ms)..to_s(self.not_after_ms)
    }

    /// Returns true once half of the time between the planned renewal and the expiry has passed.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        let halfway_ms = self.renew_ms.midpoint(self.not_after_ms);
        // If `renew_ms` was computed with a wrong clock, it can be later than the expiry, and then
        // so is `halfway_ms`. The renewal of an expired certificate must always count as overdue,
        // so cap the time at the expiry.
        now_ms >= halfway_ms.min(self.not_after_ms)
    }

    /// Moves the renewal into the time window that the CA suggests. The point within the window is
    /// derived from the certificate's serial number.
    ///
    /// The result is clamped in case the window is bad. A time that is too early would cause one
    /// renewal after another, and a time in the last tenth of the lifetime would leave too little
    /// room for retries.
    pub fn follow_window(&mut self, window_ms: Range<u64>) {
        let window_length_ms = window_ms.end.saturating_sub(window_ms.start);
        if window_length_ms == 0 {
            return;
        }
        let offset_ms = u64::from(short_hash(&self.serial)) % window_length_ms;
        // The CA suggests a window for the renewal, but the window may be unreasonable. Compute the
        // limits to which the renewal time is clamped: not right after the certificate was
        // received, and not in the last tenth of its lifetime.
        let tenth_of_life_ms = self.not_after_ms.saturating_sub(self.not_before_ms) / 10;
        let latest_ms = self.not_after_ms - tenth_of_life_ms;
        let earliest_ms = self
            .received_ms
            .saturating_add(tenth_of_life_ms.min(HOUR_MS));
        if earliest_ms <= latest_ms {
            self.renew_ms = (window_ms.start + offset_ms).clamp(earliest_ms, latest_ms);
        }
    }

    /// Plans the next request for renewal information, honouring the CA's `Retry-After`.
    pub fn schedule_renewal_info(&mut self, retry_after_ms: Option<u64>, now_ms: u64) {
        let pause_ms = retry_after_ms.unwrap_or(ASK_PAUSE_MS);
        self.ask_ms = now_ms + pause_ms.clamp(ASK_PAUSE_MS_MIN, ASK_PAUSE_MS_MAX);
    }
}
