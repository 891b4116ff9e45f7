//! Decides when to order a certificate again ahead of the normal backoff (an *early retry*), after
//! the CA has failed to reach the host name. The CA may reach it now if a balancer has started to
//! listen on port 80 or 443, or if a client has asked for the name in a TLS handshake (a *visit*).
//!
//! The CA allows a burst of five failed validations for a host name, and then forgives them at a
//! fixed rate. The *debt* is the time until all failures so far are forgiven.
//!
//! Invariants: no number of restarts or clients exceeds the CA's limits on failed validations, and
//! clients never use up the validation that is needed after a move to one of these ports.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::OrderKind;
use super::units::{HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::records::ChallengeKind;

/// How long the CA takes to forgive one failed validation of a host name.
const DEBT_PER_FAILURE_MS: u64 = 12 * MINUTE_MS;
/// Models the CA's rate limit on failed validations of a host name. Each failure adds
/// `DEBT_PER_FAILURE_MS` to the name's *debt*, a duration that shrinks as time passes. A validation
/// must wait if its failure would raise the debt above this limit.
const DEBT_MS_MAX: u64 = 5 * DEBT_PER_FAILURE_MS;
/// After a failed validation, a client's TLS handshake for the host name can trigger a new
/// certificate order. These are the minimum pauses between the failure and that order, when one,
/// two, three, and four or more failures still count against the CA's rate limit.
const VISIT_PAUSES_MS: [u64; 4] = [3 * SECOND_MS, 3 * SECOND_MS, 20 * SECOND_MS, MINUTE_MS];
/// A client's TLS handshake suggests that a host name has become reachable, so it can trigger the
/// retry of a failed order. Once the CA has refused more orders than this for the name, such a
/// retry waits for `LATE_VISIT_PAUSE_MS`, because the CA blocks a name that fails too many times in
/// a row.
const FREQUENT_REFUSALS_MAX: usize = 120;
const LATE_VISIT_PAUSE_MS: u64 = HOUR_MS;
/// A client's TLS handshake for a host name can trigger the retry of a failed order, but only until
/// the CA has refused more orders than this for the name. The limit stays well below the 1,152
/// consecutive failed validations after which Let's Encrypt blocks a name. Let's Encrypt lowers its
/// count of those failures by only one per day.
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
    /// The ports, out of 80 and 443, on which the load balancer was listening when a validation
    /// failed. Opening one of the two that is not in this set can trigger an early retry.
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
    /// The earliest time at which a client's TLS handshake for the host name may trigger a new
    /// certificate order. `None` if the CA has refused so many orders that handshakes trigger no
    /// more.
    #[serde(rename = "VisitMs")]
    visit_at_ms: Option<u64>,
    /// True if the failed certificate order was itself an early retry, started before its backoff
    /// had ended.
    was_early: bool,
}

/// Signs that the CA can now reach this load balancer under a host name, although an earlier
/// validation has failed.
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
    /// The ACME challenge type with which to order the certificate again. Its port has just been
    /// opened or has been reached by a client, so the CA can probably reach it too. `None` means to
    /// prefer another type than the one that failed in the last attempt.
    pub challenge: Option<ChallengeKind>,
    /// Selects the order's rate limit. An early retry is likely to succeed, so it gets a more
    /// generous limit than [`OrderKind::Retry`].
    pub order_kind: OrderKind,
}

/// Facts about a failed attempt to order a certificate, which help to decide when and how to retry.
pub(crate) struct AttemptContext<'a> {
    /// The ports on which the load balancer was listening when it tried to order the certificate.
    pub ports: &'a BTreeSet<u16>,
    /// True if this certificate order was started before its backoff had ended, because the host
    /// name seemed to have become reachable. Such an order guesses which challenge type will work.
    /// If its validation fails, the next order normally tries the other type.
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
    /// `refusals` counts the orders for this host name that the CA has refused for any reason,
    /// including the order that has just failed.
    pub fn add(&mut self, attempt: &AttemptContext<'_>, refusals: usize, now_ms: u64) -> u64 {
        // The CA limits failed validations, and forgives them at a fixed rate. The debt is the time
        // until it has forgiven all earlier ones. Cap that time, because `forgiven_at_ms` may have
        // been stored by another load balancer whose clock is far ahead.
        let earlier_debt_ms = self.forgiven_at_ms.saturating_sub(now_ms).min(DEBT_MS_MAX);
        let debt_ms = earlier_debt_ms + DEBT_PER_FAILURE_MS;
        self.forgiven_at_ms = now_ms + debt_ms;
        self.ports
            .extend(validation_ports(attempt.ports).map(|(port, _)| port));

        let rate_limit_wait_ms = wait_for_room_ms(debt_ms, 1);
        let allowed_at_ms = now_ms + rate_limit_wait_ms.max(attempt.retry_after_ms);
        let reserve_kept_at_ms = now_ms + self.wait_to_keep_reserve_ms(debt_ms);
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

    /// After a failed validation, a client's TLS handshake can trigger a new certificate order.
    /// Returns how long that order must wait to stay within the CA's limit on failed validations.
    ///
    /// If the load balancer has not yet listened on both port 80 and port 443, the operator may fix
    /// the validation by opening the missing port. We then want to order again at once, so an order
    /// that a client triggers must leave room for one more failure.
    fn wait_to_keep_reserve_ms(&self, debt_ms: u64) -> u64 {
        let has_untried_port = self.ports.len() < VALIDATION_PORTS.len();
        let reserved_failures = u64::from(has_untried_port);
        wait_for_room_ms(debt_ms, 1 + reserved_failures)
    }

    /// Returns true if the last certificate order failed validation, and would be retried before
    /// its backoff ends if a client asked for the host name in a TLS handshake. Such a handshake
    /// suggests that the CA can reach the name too.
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
                // The load balancer has opened port 80 or 443 since validation last failed, so the
                // next order may well succeed. Use the rate limit of a first order, which is more
                // generous than that of a retry.
                order_kind: OrderKind::First,
            });
        }
        if !hints.is_visited {
            return None;
        }
        // A client has reached the HTTPS port, so prefer TLS-ALPN-01, the challenge that uses that
        // port. But if the failed order was itself an early retry, such a guess has already been
        // wrong once. `None` then avoids the challenge type that failed.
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

/// Returns the minimum pause between a failed validation and a retry that a client's visit
/// triggers. Returns `None` if the CA has refused the name so often that visits must trigger no
/// more retries.
fn visit_pause_ms(debt_ms: u64, refusals: usize) -> Option<u64> {
    if refusals > VISIT_REFUSALS_MAX {
        return None;
    }
    if refusals > FREQUENT_REFUSALS_MAX {
        return Some(LATE_VISIT_PAUSE_MS);
    }
    let unforgiven_failures = debt_ms.div_ceil(DEBT_PER_FAILURE_MS);
    let position = usize::try_from(unforgiven_failures.saturating_sub(1)).ok()?;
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
