//! How the record of a name changes with each attempt.

use serde::{Deserialize, Serialize};
use tribune_ordering::Order as _;

use super::early::{AttemptContext, FailedValidations};
use super::ledger::OrderKind;
use super::renewal::Issued;
use super::units::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::error::AcmeError;
use crate::records::ChallengeKind;

/// The CA allows five failed validations of a name in an hour, and one a day for ever. The first
/// pause is short, because the next attempt uses the other challenge.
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
/// The next attempt continues the same order, so these use up no limit.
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
/// No limit of the CA lasts longer.
const RETRY_AFTER_MS_MAX: u64 = 7 * DAY_MS;

/// The certificate of a name, and the attempts since that was issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NameRecord {
    pub certificate: Option<Issued>,
    /// True if it had a certificate whose key is gone.
    pub has_lost_key: bool,
    /// The attempts that the CA has refused. They count against its limits.
    pub refusals: usize,
    /// The attempts since then that got no verdict, including the one under way.
    pub outages: usize,
    pub last_attempt_ms: u64,
    pub retry_ms: u64,
    /// Empty while failures are followed by a quick retry.
    pub error: String,
    /// The one that has worked, or is tried next.
    pub challenge: Option<ChallengeKind>,
    pub validations: FailedValidations,
}

impl NameRecord {
    /// When the next order is due. `age_ms` is how long the record is known to be unchanged. So a
    /// pause ends after its length, even if the balancer that began it had a clock that was ahead.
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
        match self.refusals {
            _ if self.certificate.is_some() || self.has_lost_key => OrderKind::Renewal,
            0 => OrderKind::First,
            _ => OrderKind::Retry,
        }
    }

    /// Counts the attempt as lost until it ends, so that restarts do not shorten the pauses.
    pub fn begin(&mut self, now_ms: u64) {
        self.last_attempt_ms = now_ms;
        self.validations.begin_attempt();
        self.retry_ms = now_ms + pause_ms(OUTAGE_PAUSES_MS, self.outages);
        self.outages = self.outages.saturating_add(1);
    }

    pub fn fail(&mut self, error: &AcmeError, mut attempt: AttemptContext<'_>, now_ms: u64) {
        attempt.retry_after_ms = attempt.retry_after_ms.min(RETRY_AFTER_MS_MAX);
        let own_pause_ms = match error {
            AcmeError::Refusal(_) | AcmeError::Validation { .. } => {
                let earlier = self.refusals;
                self.refusals = earlier.saturating_add(1);
                self.outages = 0;
                pause_ms(REFUSAL_PAUSES_MS, earlier)
            }
            _ => pause_ms(OUTAGE_PAUSES_MS, self.outages.saturating_sub(1)),
        };
        let mut pause_ms = own_pause_ms.max(attempt.retry_after_ms);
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

    pub fn succeed(&mut self, issued: Issued) {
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

    /// The challenges of a balancer in the order in which to use them.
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
