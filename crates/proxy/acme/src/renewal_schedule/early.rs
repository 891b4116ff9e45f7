//! Decides when to order a certificate again ahead of the normal backoff (an "early" retry), after
//! the CA has failed to reach the host name. The CA may reach it now if a balancer has started to
//! listen on port 80 or 443, or if a client has asked for the certificate in a handshake (a
//! "visit").
//!
//! Invariants: no number of restarts or clients exceeds the CA's limits on failed validations, and
//! clients never use up the validation that is needed after a move to one of these ports.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::OrderKind;
use super::units::{HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::records::ChallengeKind;

/// The CA limits the failed validations of a host name with a leaky bucket, whose level is called
/// the debt here. The debt is measured as the time that the bucket needs to drain, and each failure
/// adds this much.
const DEBT_PER_FAILURE_MS: u64 = 12 * MINUTE_MS;
/// The capacity of the leaky bucket with which the CA limits the failed validations of one host
/// name. The bucket holds five failures. Its level is measured as the time that it needs to drain,
/// so the capacity is a time too.
const DEBT_MS_MAX: u64 = 5 * DEBT_PER_FAILURE_MS;
/// After a failed validation, a client's TLS handshake for the host name may trigger a new
/// certificate order, but only after one of these pauses. The pause grows with the number of recent
/// failures that still count against the CA's rate limit.
const VISIT_PAUSES_MS: [u64; 4] = [3 * SECOND_MS, 3 * SECOND_MS, 20 * SECOND_MS, MINUTE_MS];
/// After a failed certificate order, a client's TLS handshake for the host name can trigger a new
/// order within seconds. Once the CA has refused more orders than this for the name, a handshake
/// triggers a new order only if `LATE_VISIT_PAUSE_MS` has passed since the last failure. If clients
/// connect constantly, it takes about a day to get this many refusals.
const FREQUENT_REFUSALS_MAX: usize = 120;
const LATE_VISIT_PAUSE_MS: u64 = HOUR_MS;
/// Once the CA has refused more certificate orders than this for a host name, clients' TLS
/// handshakes stop triggering new orders. At one retry per hour, that happens after about a month.
///
/// The reason is that the CA blocks a host name after 1,152 consecutive failed validations, and
/// lowers its count by only one per day. Stopping here keeps the name well below that limit.
const VISIT_REFUSALS_MAX: usize = 840;
/// The ports at which the CA validates, each with its challenge.
const VALIDATION_PORTS: [(u16, ChallengeKind); 2] =
    [(80, ChallengeKind::Http01), (443, ChallengeKind::TlsAlpn01)];

/// The failed validations of a name since its last certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct FailedValidations {
    /// The time at which all failed validations so far will have stopped counting against the CA's
    /// rate limit.
    #[serde(rename = "ForgivenMs")]
    forgiven_at_ms: u64,
    /// Which of the ports 80 and 443 the load balancer was listening on when the CA failed to
    /// validate the host name.
    ports: BTreeSet<u16>,
    /// Details of the last attempt if it ended with a failed validation, and `None` otherwise.
    last: Option<LastFailure>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LastFailure {
    /// When the CA allows the next validation.
    #[serde(rename = "AllowedMs")]
    allowed_at_ms: u64,
    /// The earliest time at which a client's TLS handshake may trigger a new certificate order, or
    /// `None` if the host name has failed too often for that.
    #[serde(rename = "VisitMs")]
    visit_at_ms: Option<u64>,
    /// True if the failed attempt was itself a retry ahead of the normal backoff.
    was_early: bool,
}

/// A balancer's local observations that suggest that the CA can reach a name now.
#[derive(Clone, Copy)]
pub(crate) struct ReachabilityHints<'a> {
    /// The ports of the balancer's HTTP and HTTPS listeners.
    pub ports: &'a BTreeSet<u16>,
    /// True if a client has asked for the certificate since the last attempt.
    pub is_visited: bool,
}

/// When and how to order a certificate again, ahead of the normal backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EarlyRetry {
    pub at_ms: u64,
    /// The ACME challenge type to use when retrying a failed certificate order. It is set if the CA
    /// can probably reach the port for that type (80 or 443), because the load balancer has started
    /// listening on it, or because a client has connected to it. With `None`, the retry avoids the
    /// type that failed in the last attempt.
    pub challenge: Option<ChallengeKind>,
    /// The retry is rate-limited as an order of this kind, which has a higher limit than
    /// [`OrderKind::Retry`].
    pub order_kind: OrderKind,
}

/// The circumstances of an attempt that has failed.
pub(crate) struct AttemptContext<'a> {
    /// The ports on which the load balancer was listening when it tried to order the certificate.
    pub ports: &'a BTreeSet<u16>,
    /// True if the attempt was a retry ahead of the normal backoff.
    pub was_early: bool,
    /// The pause that the CA has asked for, or 0.
    pub retry_after_ms: u64,
}

impl FailedValidations {
    pub fn begin_attempt(&mut self) {
        self.last = None;
    }

    /// Records that the CA has failed to validate a host name, and returns the time at which the CA
    /// allows the next validation.
    ///
    /// `refusals` is the number of orders for this host name that the CA has refused for any
    /// reason, including the order that has just failed.
    pub fn add(&mut self, attempt: &AttemptContext<'_>, refusals: usize, now_ms: u64) -> u64 {
        // Compute how long the earlier failures still count against the CA's rate limit. Cap that
        // time, because a machine whose clock was far ahead may have set `forgiven_at_ms`.
        let earlier_debt_ms = self.forgiven_at_ms.saturating_sub(now_ms).min(DEBT_MS_MAX);
        let debt_ms = earlier_debt_ms + DEBT_PER_FAILURE_MS;
        self.forgiven_at_ms = now_ms + debt_ms;
        self.ports
            .extend(validation_ports(attempt.ports).map(|(port, _)| port));

        let next_failure = 1;
        let rate_limit_wait_ms = wait_for_room_ms(debt_ms, next_failure);
        let allowed_at_ms = now_ms + rate_limit_wait_ms.max(attempt.retry_after_ms);
        // The CA has just failed to validate the host name, which it does by connecting to port 80
        // or 443. If the load balancer has not listened on both ports yet, the operator may fix
        // this by adding a listener. We then want to order again at once, but the CA allows only a
        // few failed validations per hour. So keep one attempt in reserve. Retries that are
        // triggered by a client's TLS handshake must not use it.
        let has_untried_port = self.ports.len() < VALIDATION_PORTS.len();
        let reserved_failures = u64::from(has_untried_port);
        let reserve_kept_at_ms =
            now_ms + wait_for_room_ms(debt_ms, next_failure + reserved_failures);
        // A client's TLS handshake can trigger a retry of the failed certificate order. Compute the
        // earliest time for that, which is the latest of three times:
        // - the end of `pause_ms`, the minimum pause after a failure;
        // - `allowed_at_ms`, when the CA allows another validation;
        // - `reserve_kept_at_ms`, when another failure would still leave one attempt for a port
        //   that has not been tried yet.
        let visit_at_ms = visit_pause_ms(debt_ms, refusals).map(|pause_ms| {
            (now_ms + pause_ms)
                .max(allowed_at_ms)
                .max(reserve_kept_at_ms)
        });
        self.last = Some(LastFailure {
            allowed_at_ms,
            visit_at_ms,
            was_early: attempt.was_early,
        });
        allowed_at_ms
    }

    /// Returns true if a client's TLS handshake for this host name can trigger a new certificate
    /// order before the normal backoff has ended.
    pub fn awaits_visit(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| last.visit_at_ms.is_some())
    }

    /// Decides whether to repeat a failed certificate order before its backoff ends. Returns `Some`
    /// if `hints` suggest that the CA can now reach the host name: a port has been opened, or a
    /// client has connected.
    pub fn early_retry(&self, hints: ReachabilityHints<'_>) -> Option<EarlyRetry> {
        let last = self.last.as_ref()?;
        let new_port = validation_ports(hints.ports).find(|(port, _)| !self.ports.contains(port));
        if let Some((_, challenge)) = new_port {
            return Some(EarlyRetry {
                at_ms: last.allowed_at_ms,
                challenge: Some(challenge),
                // The last certificate order failed, but the load balancer has since started
                // listening on a new port (80 or 443). Ordering again is as likely to succeed as a
                // first order. So apply the rate limit for first orders, which allows more orders
                // than the limit for retries.
                order_kind: OrderKind::First,
            });
        }
        if !hints.is_visited {
            return None;
        }
        // A client has reached the HTTPS port, so the CA probably can too. Therefore prefer the
        // TLS-ALPN-01 challenge, which uses that port.
        //
        // But `was_early` means that the last attempt was also started because a port seemed
        // reachable, and it failed anyway. Do not guess again in that case. `None` makes the order
        // avoid the challenge type that failed last time.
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

/// Returns how long it takes until the CA allows `failures` more failed validations.
fn wait_for_room_ms(debt_ms: u64, failures: u64) -> u64 {
    (debt_ms + failures * DEBT_PER_FAILURE_MS).saturating_sub(DEBT_MS_MAX)
}

/// Returns the minimum pause between a failed validation and a retry that a client's TLS handshake
/// triggers. Returns `None` if the CA has refused the host name so often that handshakes must not
/// trigger retries anymore.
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
