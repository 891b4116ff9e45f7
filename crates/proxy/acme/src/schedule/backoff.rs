//! How the record of a name changes with each attempt.

use serde::{Deserialize, Serialize};
use tribune_ordering::Order as _;

use super::early::{AttemptContext, FailedValidations};
use super::ledger::OrderKind;
use super::renewal::IssuedCertificate;
use super::units::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::error::AcmeError;
use crate::records::ChallengeKind;

/// The pauses after successive refusals. The CA allows five failed validations of a name per hour,
/// and one per day indefinitely. The first pause is short, because the next attempt uses the other
/// challenge type.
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
/// The pauses after successive outages. They can be short, because the next attempt continues the
/// same order and so does not count against the CA's rate limits.
const OUTAGE_PAUSES_MS: &[u64] = &[
    SECOND_MS,
    5 * SECOND_MS,
    15 * SECOND_MS,
    MINUTE_MS,
    3 * MINUTE_MS,
    10 * MINUTE_MS,
];
/// A failure is reported once the pause after it is longer than this.
const QUICK_PAUSE_MS_MAX: u64 = 10 * SECOND_MS;
/// Caps the CA's `Retry-After`, since none of its rate limits lasts longer than a week.
const RETRY_AFTER_MS_MAX: u64 = 7 * DAY_MS;

/// The shared record of one host name: its certificate, and the attempts since that was issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NameRecord {
    pub certificate: Option<IssuedCertificate>,
    /// True if the name had a certificate, but the KV key that stored it is missing or damaged.
    pub has_lost_key: bool,
    /// The number of attempts that the CA has refused. Refusals count against its rate limits.
    pub refusals: usize,
    /// The number of attempts since the last refusal that the CA has neither granted nor refused,
    /// including the attempt in progress.
    pub outages: usize,
    pub last_attempt_ms: u64,
    pub retry_ms: u64,
    /// The last error to report. The string stays empty as long as failures are retried quickly.
    pub error: String,
    /// The challenge type that has worked last, or that is to be tried next.
    pub challenge: Option<ChallengeKind>,
    pub validations: FailedValidations,
}

impl NameRecord {
    /// Returns when the next order is due. `age_ms` is how long the record is known to have been
    /// unchanged. That lets a pause end on time even if it was set by a clock that was ahead.
    pub fn due_ms(&self, age_ms: u64, now_ms: u64) -> u64 {
        let pause_length_ms = self.retry_ms.saturating_sub(self.last_attempt_ms);
        let remaining_ms = pause_length_ms.saturating_sub(age_ms);
        let pause_end_ms = self.retry_ms.min(now_ms.saturating_add(remaining_ms));
        self.certificate
            .as_ref()
            .map_or(0, |issued| issued.due_ms(now_ms))
            .max(pause_end_ms)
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

    /// Records the start of an attempt. The attempt counts as an outage until it finishes, so that
    /// restarting a balancer does not shorten the pauses.
    pub fn begin(&mut self, now_ms: u64) {
        self.last_attempt_ms = now_ms;
        self.validations.begin_attempt();
        self.retry_ms = now_ms + pause_ms(OUTAGE_PAUSES_MS, self.outages);
        self.outages = self.outages.saturating_add(1);
    }

    pub fn fail(&mut self, error: &AcmeError, mut attempt: AttemptContext<'_>, now_ms: u64) {
        attempt.retry_after_ms = attempt.retry_after_ms.min(RETRY_AFTER_MS_MAX);
        let backoff_ms = match error {
            AcmeError::Refusal(_) | AcmeError::Validation { .. } => {
                let earlier = self.refusals;
                self.refusals = earlier.saturating_add(1);
                self.outages = 0;
                pause_ms(REFUSAL_PAUSES_MS, earlier)
            }
            _ => pause_ms(OUTAGE_PAUSES_MS, self.outages.saturating_sub(1)),
        };
        let mut pause_ms = backoff_ms.max(attempt.retry_after_ms);
        if let AcmeError::Validation { challenge, .. } = error {
            let allowed_at_ms = self.validations.add(&attempt, self.refusals, now_ms);
            pause_ms = pause_ms.max(allowed_at_ms - now_ms);
            self.challenge = Some(match challenge {
                ChallengeKind::Http01 => ChallengeKind::TlsAlpn01,
                ChallengeKind::TlsAlpn01 => ChallengeKind::Http01,
            });
        }
        self.retry_ms = now_ms + pause_ms;
        if pause_ms > QUICK_PAUSE_MS_MAX || !self.error.is_empty() {
            self.error = error.to_string();
        }
    }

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
        challenges.order_by_key(|kind| Some(*kind) != self.challenge);
        challenges
    }
}

fn pause_ms(pauses_ms: &[u64], earlier_failures: usize) -> u64 {
    pauses_ms
        .get(earlier_failures)
        .or(pauses_ms.last())
        .copied()
        .unwrap_or_default()
}
