//! Decides when a name that the CA could not reach is tried before its pause has ended. The CA may
//! reach it now if a balancer has got port 80 or 443, or if a client has asked for the certificate.
//! Invariants: no number of restarts or clients exceeds the CA's limits on failed validations, and
//! clients never use up the validation that a move to one of these ports needs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::OrderKind;
use super::units::{HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::records::ChallengeKind;

/// The CA's limit is a leaky bucket. Each failed validation of a name adds this much debt, and the
/// debt drains in real time.
const DEBT_PER_FAILURE_MS: u64 = 12 * MINUTE_MS;
/// The CA allows five failed validations of a name at once.
const DEBT_MS_MAX: u64 = 5 * DEBT_PER_FAILURE_MS;
/// How soon a client's handshake may start a retry after the first, the second and each further
/// failure that the CA still counts.
const VISIT_PAUSES_MS: [u64; 4] = [3 * SECOND_MS, 3 * SECOND_MS, 20 * SECOND_MS, MINUTE_MS];
/// After this many refusals, which constant clients cause in a day, the pause is longer.
const FREQUENT_REFUSALS_MAX: usize = 120;
const LATE_VISIT_PAUSE_MS: u64 = HOUR_MS;
/// After this many refusals, which is a further month, clients start no retries. The CA blocks a
/// name after 1,152 failures in a row, and forgives only one a day.
const VISIT_REFUSALS_MAX: usize = 840;
/// The ports at which the CA validates, each with its challenge.
const VALIDATION_PORTS: [(u16, ChallengeKind); 2] =
    [(80, ChallengeKind::Http01), (443, ChallengeKind::TlsAlpn01)];

/// The failed validations of a name since its last certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct FailedValidations {
    /// When their debt has drained.
    #[serde(rename = "ForgivenMs")]
    forgiven_at_ms: u64,
    /// Which of the ports 80 and 443 a balancer was listening on during a failed validation.
    ports: BTreeSet<u16>,
    /// None unless the last attempt has ended with a failed validation.
    last: Option<LastFailure>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LastFailure {
    /// When the CA allows the next validation.
    #[serde(rename = "AllowedMs")]
    allowed_at_ms: u64,
    /// When a client may cause that validation. None if clients have no effect any more.
    #[serde(rename = "VisitMs")]
    visit_at_ms: Option<u64>,
    was_early: bool,
}

/// What one balancer has seen that may let the CA reach a name.
#[derive(Clone, Copy)]
pub(crate) struct Signs<'a> {
    /// The ports of its listeners for HTTP and HTTPS.
    pub ports: &'a BTreeSet<u16>,
    /// True if a client has asked for the certificate since the last attempt.
    pub is_visited: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EarlyRetry {
    pub at_ms: u64,
    /// The challenge on the port that seems to work now. None to take turns as usual.
    pub challenge: Option<ChallengeKind>,
    /// What its order counts as, instead of [`OrderKind::Retry`].
    pub order_kind: OrderKind,
}

/// The circumstances of an attempt that has failed.
pub(crate) struct AttemptContext<'a> {
    /// The ports of the balancer that has made it.
    pub ports: &'a BTreeSet<u16>,
    pub was_early: bool,
    /// The pause that the CA has asked for, or 0.
    pub retry_after_ms: u64,
}

impl FailedValidations {
    pub fn begin_attempt(&mut self) {
        self.last = None;
    }

    /// Returns the time at which the CA allows the next validation. `refusals` includes this one.
    pub fn add(&mut self, attempt: &AttemptContext<'_>, refusals: usize, now_ms: u64) -> u64 {
        // An earlier failure may have been recorded by a clock that was far ahead.
        let earlier_debt_ms = self.forgiven_at_ms.saturating_sub(now_ms).min(DEBT_MS_MAX);
        let debt_ms = earlier_debt_ms + DEBT_PER_FAILURE_MS;
        self.forgiven_at_ms = now_ms + debt_ms;
        self.ports
            .extend(validation_ports(attempt.ports).map(|(port, _)| port));

        let allowed_at_ms = now_ms + wait_for_room_ms(debt_ms, 1).max(attempt.retry_after_ms);
        // While a port may still move to the balancer, clients leave one validation for that move.
        let reserved_failures = u64::from(self.ports.len() < VALIDATION_PORTS.len());
        let room_at_ms = now_ms + wait_for_room_ms(debt_ms, 1 + reserved_failures);
        let visit_at_ms = visit_pause_ms(debt_ms, refusals)
            .map(|pause_ms| (now_ms + pause_ms).max(allowed_at_ms).max(room_at_ms));
        self.last = Some(LastFailure {
            allowed_at_ms,
            visit_at_ms,
            was_early: attempt.was_early,
        });
        allowed_at_ms
    }

    /// True if a client that asks for the certificate can cause an early retry.
    pub fn awaits_visit(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| last.visit_at_ms.is_some())
    }

    pub fn early_retry(&self, signs: Signs<'_>) -> Option<EarlyRetry> {
        let last = self.last.as_ref()?;
        let new_port = validation_ports(signs.ports).find(|(port, _)| !self.ports.contains(port));
        if let Some((_, challenge)) = new_port {
            return Some(EarlyRetry {
                at_ms: last.allowed_at_ms,
                challenge: Some(challenge),
                order_kind: OrderKind::First,
            });
        }
        if !signs.is_visited {
            return None;
        }
        // The client has reached the port for HTTPS. If that did not help, the other port is next.
        let challenge = if last.was_early {
            None
        } else {
            Some(ChallengeKind::TlsAlpn01)
        };
        Some(EarlyRetry {
            at_ms: last.visit_at_ms?,
            challenge,
            order_kind: OrderKind::RetryForClient,
        })
    }
}

/// How long it takes until the CA has room for this many further failures.
fn wait_for_room_ms(debt_ms: u64, failures: u64) -> u64 {
    (debt_ms + failures * DEBT_PER_FAILURE_MS).saturating_sub(DEBT_MS_MAX)
}

fn visit_pause_ms(debt_ms: u64, refusals: usize) -> Option<u64> {
    if refusals > VISIT_REFUSALS_MAX {
        return None;
    }
    if refusals > FREQUENT_REFUSALS_MAX {
        return Some(LATE_VISIT_PAUSE_MS);
    }
    let counted_failures = debt_ms.div_ceil(DEBT_PER_FAILURE_MS);
    let position = usize::try_from(counted_failures.saturating_sub(1)).ok()?;
    VISIT_PAUSES_MS
        .get(position)
        .or(VISIT_PAUSES_MS.last())
        .copied()
}

/// Selects the ports at which the CA validates, and pairs each with its challenge.
fn validation_ports(ports: &BTreeSet<u16>) -> impl Iterator<Item = (u16, ChallengeKind)> {
    VALIDATION_PORTS
        .into_iter()
        .filter(|(port, _)| ports.contains(port))
}
