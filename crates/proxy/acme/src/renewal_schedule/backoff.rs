//! Decides how long to pause between attempts to order a certificate for a host name.
//!
//! An attempt fails as a *refusal* if the certificate authority (CA) rejects it, and as an *outage*
//! otherwise. Each kind has its own count, and its own list of growing pauses.

use serde::{Deserialize, Serialize};
use tribune_ordering::Order as _;

use super::early::{AttemptContext, FailedValidations};
use super::ledger::OrderKind;
use super::renewal::IssuedCertificate;
use super::units::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::error::AcmeError;
use crate::records::ChallengeKind;

/// The pauses after successive certificate orders that the CA has refused for one host name.
///
/// Let's Encrypt allows five failed validations of a name per hour. It also blocks a name that
/// keeps failing more than once a day for a long time, so the pauses grow to one day. The first
/// pause is short, because the second attempt switches between HTTP-01 and TLS-ALPN-01, and so may
/// well succeed.
const REFUSAL_PAUSES_MS: &[u64] = &[
    3 * SECOND_MS,
    2 * MINUTE_MS,
    10 * MINUTE_MS,
    30 * MINUTE_MS,
    HOUR_MS,
    2 * HOUR_MS,
    4 * HOUR_MS,
    6 * HOUR_MS,
    6 * HOUR_MS,
    6 * HOUR_MS,
    12 * HOUR_MS,
    DAY_MS,
];
/// The pauses after successive attempts that the CA neither grants nor refuses, for example because
/// it is unreachable. They can be short, because the next attempt resumes the unfinished
/// certificate order, and so does not count against the CA's rate limits.
const OUTAGE_PAUSES_MS: &[u64] = &[
    SECOND_MS,
    5 * SECOND_MS,
    15 * SECOND_MS,
    MINUTE_MS,
    3 * MINUTE_MS,
    10 * MINUTE_MS,
];
/// A failed certificate order is reported to operators only once the pause before its retry is
/// longer than this.
const QUICK_PAUSE_MS_MAX: u64 = 10 * SECOND_MS;
/// The longest `Retry-After` from the CA that is honoured. None of the CA's rate limits lasts
/// longer than a week.
const RETRY_AFTER_MS_MAX: u64 = 7 * DAY_MS;

/// The state of one host name, which all load balancers share through the KV store. It describes
/// the name's certificate, and the attempts to order a new one since that certificate was issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NameRecord {
    pub certificate: Option<IssuedCertificate>,
    /// True if the name had a certificate, but the KV key that stored it is missing or damaged.
    pub has_lost_key: bool,
    /// The number of attempts that the CA has refused. Refusals count against its rate limits.
    pub refusals: usize,
    /// The number of consecutive attempts to order a certificate that got no decision from the CA,
    /// for example because it was unreachable. An attempt is counted as soon as it starts. The
    /// count returns to 0 when the CA issues or refuses the certificate.
    pub outages: usize,
    pub last_attempt_ms: u64,
    /// The point in time at which the pause after the last attempt ends, in milliseconds since
    /// 1970.
    pub retry_ms: u64,
    /// The error of the last failed attempt to order a certificate, for display to operators. A
    /// brief outage is not worth reporting, so this stays empty until a failure delays the next
    /// attempt by more than `QUICK_PAUSE_MS_MAX`.
    pub error: String,
    /// The ACME challenge type that the next certificate order normally tries first. After a
    /// successful order, this is the type that worked. After a failed validation, it is a different
    /// type from the one that failed.
    pub challenge: Option<ChallengeKind>,
    pub validations: FailedValidations,
}

impl NameRecord {
    /// Returns when the next certificate order for this host name is due.
    ///
    /// After a failed order, this record stores when the backoff ends. That time is too late if it
    /// came from a machine whose clock was ahead. So the backoff also ends once the record has been
    /// unchanged for the backoff's full length. `age_ms` is how long the caller has seen the record
    /// unchanged.
    pub fn due_ms(&self, age_ms: u64, now_ms: u64) -> u64 {
        // The load balancer that made the last attempt wrote both timestamps. So their difference
        // is the time from the start of that attempt to the end of the backoff, even if that
        // balancer's clock was wrong.
        let pause_length_ms = self.retry_ms.saturating_sub(self.last_attempt_ms);
        let remaining_ms = pause_length_ms.saturating_sub(age_ms);
        let end_by_own_clock_ms = now_ms.saturating_add(remaining_ms);
        let pause_end_ms = self.retry_ms.min(end_by_own_clock_ms);
        match &self.certificate {
            Some(issued) => issued.due_ms(now_ms).max(pause_end_ms),
            None => pause_end_ms,
        }
    }

    pub fn order_kind(&self) -> OrderKind {
        if self.certificate.is_some() || self.has_lost_key {
            OrderKind::Renewal
        } else if self.refusals == 0 {
            OrderKind::First
        } else {
            OrderKind::Retry
        }
    }

    /// Records the start of an attempt to order a certificate. The attempt is counted in advance as
    /// one that the CA did not answer (`outages`), and the next attempt is scheduled accordingly.
    /// Otherwise, restarting a load balancer during an attempt would skip the backoff.
    pub fn begin(&mut self, now_ms: u64) {
        self.last_attempt_ms = now_ms;
        self.validations.begin_attempt();
        self.retry_ms = now_ms + pause_after_ms(OUTAGE_PAUSES_MS, self.outages);
        self.outages = self.outages.saturating_add(1);
    }

    /// Records that the attempt in progress has failed, and schedules the next one.
    pub fn fail(&mut self, error: &AcmeError, mut attempt: AttemptContext<'_>, now_ms: u64) {
        attempt.retry_after_ms = attempt.retry_after_ms.min(RETRY_AFTER_MS_MAX);
        let backoff_ms = if error.is_refusal() {
            let earlier_refusals = self.refusals;
            self.refusals = earlier_refusals.saturating_add(1);
            self.outages = 0;
            pause_after_ms(REFUSAL_PAUSES_MS, earlier_refusals)
        } else {
            // `outages` counts the attempts that got no decision from the CA. `begin` has
            // counted the current attempt in advance, so that a restart of the load balancer
            // cannot skip the backoff. Subtract that attempt to get the number of earlier ones.
            let earlier_outages = self.outages.saturating_sub(1);
            pause_after_ms(OUTAGE_PAUSES_MS, earlier_outages)
        };
        let pause_asked_by_ca_ms = attempt.retry_after_ms;
        let mut pause_ms = backoff_ms.max(pause_asked_by_ca_ms);
        // Only validations through a listener are tracked, because only they are retried early. For
        // DNS-01, the pauses alone keep the failed validations within the CA's limit.
        if let AcmeError::Validation { challenge, .. } = error {
            let allowed_at_ms = self.validations.add(&attempt, self.refusals, now_ms);
            // Pause at least until the CA's rate limit allows another validation. The subtraction
            // cannot underflow, because `allowed_at_ms` is never before `now_ms`.
            pause_ms = pause_ms.max(allowed_at_ms - now_ms);
            self.challenge = Some(match challenge {
                ChallengeKind::Http01 => ChallengeKind::TlsAlpn01,
                ChallengeKind::TlsAlpn01 => ChallengeKind::Http01,
            });
        }
        self.retry_ms = now_ms + pause_ms;
        let is_already_reported = !self.error.is_empty();
        if pause_ms > QUICK_PAUSE_MS_MAX || is_already_reported {
            self.error = error.to_string();
        }
    }

    /// Records a new certificate, and forgets the earlier failures.
    pub fn succeed(&mut self, issued: IssuedCertificate) {
        let NameRecord {
            last_attempt_ms,
            challenge,
            ..
        } = *self;
        let certificate = Some(issued);
        *self = NameRecord {
            certificate,
            last_attempt_ms,
            challenge,
            ..NameRecord::default()
        };
    }

    /// Returns the allowed challenge types in the order in which to try them for this name.
    pub fn order_challenges(&self, allowed: &[ChallengeKind]) -> Vec<ChallengeKind> {
        let mut challenges = allowed.to_vec();
        // `self.challenge` is the type that is most likely to work, judging by earlier orders. Move
        // it to the front: its sort key is `false`, which sorts first.
        challenges.order_by_key(|kind| Some(*kind) != self.challenge);
        challenges
    }
}

/// Picks the pause for a failure from `pauses_ms`. The last one repeats indefinitely.
fn pause_after_ms(pauses_ms: &[u64], earlier_failures: usize) -> u64 {
    pauses_ms
        .get(earlier_failures)
        .or(pauses_ms.last())
        .copied()
        .unwrap_or_default()
}
