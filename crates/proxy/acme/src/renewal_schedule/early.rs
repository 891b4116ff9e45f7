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
/// The CA allows a host name a burst of five failed validations, and then forgives one failure
/// every `DEBT_PER_FAILURE_MS`. We track the failures as a "debt": the time until all of them are
/// forgiven. This is the largest debt that the CA allows.
const DEBT_MS_MAX: u64 = 5 * DEBT_PER_FAILURE_MS;
/// After a failed validation, a client's TLS handshake for the host name may trigger a new
/// certificate order, but only after one of these pauses. The pause grows with the number of recent
/// failures that still count against the CA's rate limit.
const VISIT_PAUSES_MS: [u64; 4] = [3 * SECOND_MS, 3 * SECOND_MS, 20 * SECOND_MS, MINUTE_MS];
/// A client's TLS handshake for a host name suggests that the CA can reach the name too, so it can
/// trigger a quick retry of a failed certificate order. Once the CA has refused more orders than
/// this for the name, such a retry must wait for `LATE_VISIT_PAUSE_MS` after the last failure.
/// Slowing down matters because the CA blocks a name that fails too many times in a row.
const FREQUENT_REFUSALS_MAX: usize = 120;
const LATE_VISIT_PAUSE_MS: u64 = HOUR_MS;
/// When a client connects under a host name, the CA can probably reach that name too, so a failed
/// certificate order is retried early. Once the CA has refused more orders than this for the name,
/// those early retries stop, and only the normal backoff applies.
///
/// Let's Encrypt blocks a host name after 1,152 consecutive failed validations, and forgives only
/// one per day. Stopping here keeps the name well below that limit.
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
    /// The ports, out of 80 and 443, on which the load balancer was already listening when the CA
    /// failed to validate the host name. If the balancer later listens on a port that is not in
    /// this set, the CA may succeed there, so the certificate order is retried early.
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
    /// A client's TLS handshake for the host name suggests that the CA can reach the name too, so
    /// it triggers a retry of the failed certificate order. This is the earliest time for such a
    /// retry. It is `None` if the CA has refused so many orders that handshakes trigger no more.
    #[serde(rename = "VisitMs")]
    visit_at_ms: Option<u64>,
    /// True if the failed certificate order had been started before its backoff ended, because a
    /// new listener or a client's connection suggested that the CA could reach the load balancer.
    was_early: bool,
}

/// Signs that the CA can connect to this load balancer under a host name, although an earlier
/// validation has failed: a new listener on port 80 or 443, or a client that got through. Either is
/// a reason to order the certificate again before the backoff ends.
#[derive(Clone, Copy)]
pub(crate) struct ReachabilityHints<'a> {
    /// The ports of the balancer's HTTP and HTTPS listeners.
    pub ports: &'a BTreeSet<u16>,
    /// True if, since the last attempt to order the host name's certificate, a TLS client has asked
    /// this load balancer for that name and found no valid certificate.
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
    /// Selects the rate limit for repeating the failed certificate order early. There are signs
    /// that the order will succeed this time, so it gets a more generous limit than
    /// [`OrderKind::Retry`], which is for orders that will probably fail again.
    pub order_kind: OrderKind,
}

/// The circumstances of an attempt that has failed.
pub(crate) struct AttemptContext<'a> {
    /// The ports on which the load balancer was listening when it tried to order the certificate.
    pub ports: &'a BTreeSet<u16>,
    /// True if this certificate order was started before the backoff from an earlier failure had
    /// ended. That happens when a client connects under the host name, or when the load balancer
    /// opens port 80 or 443. If such an order fails validation too, the next one normally tries a
    /// different challenge type.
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
        // Each failed validation counts against the CA's rate limit for a while, and
        // `forgiven_at_ms` is when the earlier failures stop counting. Compute the time until then.
        // Cap it, because all load balancers share this value through the KV store, and one of them
        // may have a clock that is far ahead.
        let earlier_debt_ms = self.forgiven_at_ms.saturating_sub(now_ms).min(DEBT_MS_MAX);
        let debt_ms = earlier_debt_ms + DEBT_PER_FAILURE_MS;
        self.forgiven_at_ms = now_ms + debt_ms;
        self.ports
            .extend(validation_ports(attempt.ports).map(|(port, _)| port));

        let next_failure = 1;
        let rate_limit_wait_ms = wait_for_room_ms(debt_ms, next_failure);
        let allowed_at_ms = now_ms + rate_limit_wait_ms.max(attempt.retry_after_ms);
        // The CA validates a host name by connecting to port 80 or 443, and has just failed to do
        // so. If the load balancer has not listened on both ports yet, the operator may fix this by
        // opening the other one. We then want to order the certificate again at once.
        //
        // But the CA allows only a few failed validations per hour. We also retry whenever a client
        // connects under the host name, and those retries could use up the allowance. So they must
        // leave one validation unused.
        let has_untried_port = self.ports.len() < VALIDATION_PORTS.len();
        let reserved_failures = u64::from(has_untried_port);
        let reserve_kept_at_ms =
            now_ms + wait_for_room_ms(debt_ms, next_failure + reserved_failures);
        // A client's TLS handshake for the host name can trigger a retry of the failed certificate
        // order. That retry must wait for all of these:
        // - the end of `pause_ms`, the minimum pause after a failure;
        // - `allowed_at_ms`, when the CA's rate limit allows another attempt;
        // - `reserve_kept_at_ms`, when the rate limit also has room for an attempt that we may have
        //   set aside. That attempt lets us order at once if the operator fixes the failure by
        //   opening port 80 or 443.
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

    /// Returns true if the last certificate order failed validation, and a client's TLS handshake
    /// for the host name would trigger a retry before the backoff ends. Such a handshake suggests
    /// that the CA can reach the name too.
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
                // The CA validates a host name by connecting to port 80 or 443. Since the last
                // order failed, the load balancer has opened one of these ports, so the old failure
                // says nothing about the next order. Tribune throttles retries more strictly than
                // first orders, so treat this order as a first one.
                order_kind: OrderKind::First,
            });
        }
        if !hints.is_visited {
            return None;
        }
        // We are retrying a failed certificate order early, because a client has reached the HTTPS
        // port. The CA can probably reach that port too, so prefer the TLS-ALPN-01 challenge, which
        // uses it.
        //
        // But if the failed order was itself an early retry (`was_early`), such a guess has already
        // been wrong once. Pass `None` in that case, which makes the new order avoid the challenge
        // type that failed last time.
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

/// After the CA has failed to reach a host name, a client's TLS handshake for that name suggests
/// that a new certificate order would succeed. Returns the minimum pause between the failure and
/// such a retry. Returns `None` if the CA has refused the name so often that handshakes must not
/// trigger retries anymore.
///
/// `debt_ms` is how long the recent failures still count against the CA's rate limit. The pause
/// grows with it.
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
