//! Keeps the orders for certificates within the rate limits of the certificate authority (CA),
//! which all host names share. The names come from service tags, so a mistake in one service must
//! not use up everything that the CA allows.
//!
//! All orders count in one sliding window of three hours. The less important an order is, the lower
//! the count at which it must wait. New host names also count in a window of one week.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::early::EarlyRetry;
use super::units::{DAY_MS, HOUR_MS};
use crate::error::AcmeError;

/// A certificate is renewed only while the account has placed fewer orders than this in the last
/// three hours. The CA's own limit is 300.
pub(super) const ORDERS_MAX: usize = 250;
/// A host name's first certificate is ordered only while the account has placed fewer orders than
/// this in the last three hours. The remaining orders up to `ORDERS_MAX` are reserved for renewals.
/// Retries stop at lower limits, so that failing names cannot block new ones.
pub(super) const FIRST_ORDERS_MAX: usize = 200;
/// A client's TLS handshake can trigger a retry of a failed certificate order, but only while the
/// account has placed fewer orders than this in the last three hours. The limit is below
/// `FIRST_ORDERS_MAX`, so that these retries leave room for orders that are more likely to succeed.
pub(super) const CLIENT_RETRY_ORDERS_MAX: usize = 150;
/// When the backoff after a refused order for a host name's first certificate ends, the order is
/// repeated only if the account has placed fewer orders than this in the last three hours.
/// Otherwise it waits. Renewals and first attempts have higher limits, so new names that keep
/// failing cannot crowd them out.
pub(super) const RETRY_ORDERS_MAX: usize = 100;
pub(super) const ORDERS_WINDOW_MS: u64 = 3 * HOUR_MS;
pub(super) const NAMES_WINDOW_MS: u64 = 7 * DAY_MS;
/// The longest time for which the CA's `Retry-After` in a 503 response pauses all orders.
const PAUSE_MS_MAX: u64 = HOUR_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderKind {
    /// An order that replaces an existing or lost certificate.
    Renewal,
    /// The order for a host name's first certificate. Such orders have a more generous rate limit
    /// than retries.
    ///
    /// A retry also counts as `First` if the load balancer has started listening on port 80 or 443
    /// since the last failure. The CA has not tried that port yet, so the retry is as likely to
    /// succeed as a first order.
    First,
    /// A repeated order for a host name whose earlier orders the CA has all refused.
    Retry,
    /// A refused certificate order is repeated early, because a client has started a TLS handshake
    /// for the host name. That suggests that the CA can reach the name too.
    RetryForClient,
}

impl OrderKind {
    /// Returns the `OrderKind` whose rate limit applies to a certificate order.
    ///
    /// Ordinary retries (`Retry`) have the strictest limit, because they are likely to fail again.
    /// `early` is set if there are signs that the CA can now reach the host name. `Retry` is then
    /// replaced by `early.order_kind`, which has a more generous limit. Other kinds are returned
    /// unchanged.
    pub fn with_early_retry(self, early: Option<EarlyRetry>) -> OrderKind {
        match early {
            Some(early) if self == OrderKind::Retry => early.order_kind,
            _ => self,
        }
    }
}

/// Why and until when a certificate order must wait for a rate limit that applies to all host names
/// together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OrderDelay {
    pub until_ms: u64,
    pub reason: AcmeError,
}

/// Records how much of the CA's rate limits all balancers together have used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Ledger {
    /// When each recent order was placed.
    pub orders_ms: Vec<u64>,
    /// When each name began to count against the weekly limit on new names. A name counts if it has
    /// received its first certificate, or if its order may still succeed.
    pub new_names_ms: BTreeMap<String, u64>,
    /// No order is placed before this time, because the CA has asked for a pause.
    pub paused_until_ms: u64,
}

impl Ledger {
    /// Returns why and until when a certificate order must wait, or `None` if it may be placed at
    /// once.
    ///
    /// To stay within the CA's rate limit, Tribune holds orders back when too many were placed
    /// recently. The threshold depends on `kind`: retries are held back first, then first orders,
    /// and renewals last.
    pub fn order_delay(&self, kind: OrderKind, now_ms: u64) -> Option<OrderDelay> {
        if is_running(self.paused_until_ms, PAUSE_MS_MAX, now_ms) {
            return Some(OrderDelay {
                until_ms: self.paused_until_ms,
                reason: AcmeError::Paused,
            });
        }
        let orders_max = match kind {
            OrderKind::Renewal => ORDERS_MAX,
            OrderKind::First => FIRST_ORDERS_MAX,
            OrderKind::RetryForClient => CLIENT_RETRY_ORDERS_MAX,
            OrderKind::Retry => RETRY_ORDERS_MAX,
        };
        let until_ms = full_until(self.orders_ms.iter(), orders_max, ORDERS_WINDOW_MS, now_ms)?;
        Some(OrderDelay {
            until_ms,
            reason: AcmeError::OrderLimit,
        })
    }

    /// Only `names_max` host names per week may get their first certificate. Returns until when
    /// `name` must wait because of this limit, or `None` if it need not wait.
    pub fn new_name_delay(&self, name: &str, names_max: usize, now_ms: u64) -> Option<OrderDelay> {
        if self.new_names_ms.contains_key(name) {
            return None;
        }
        let until_ms = full_until(
            self.new_names_ms.values(),
            names_max,
            NAMES_WINDOW_MS,
            now_ms,
        )?;
        Some(OrderDelay {
            until_ms,
            reason: AcmeError::NameLimit,
        })
    }

    pub fn add_order(&mut self, kind: OrderKind, now_ms: u64) -> Result<(), AcmeError> {
        if let Some(delay) = self.order_delay(kind, now_ms) {
            return Err(delay.reason);
        }
        self.orders_ms
            .retain(|time_ms| now_ms < time_ms.saturating_add(ORDERS_WINDOW_MS));
        self.orders_ms.push(now_ms);
        Ok(())
    }

    pub fn add_name(&mut self, name: &str, names_max: usize, now_ms: u64) -> Result<(), AcmeError> {
        if let Some(delay) = self.new_name_delay(name, names_max, now_ms) {
            return Err(delay.reason);
        }
        self.new_names_ms
            .retain(|_, time_ms| now_ms < time_ms.saturating_add(NAMES_WINDOW_MS));
        self.new_names_ms.entry(name.to_owned()).or_insert(now_ms);
        Ok(())
    }

    /// Pauses all orders for `pause_ms`, unless a longer pause is already running. Either pause is
    /// cut to `PAUSE_MS_MAX` from now.
    pub fn pause(&mut self, pause_ms: u64, now_ms: u64) {
        let current_end_ms = self.paused_until_ms.min(now_ms + PAUSE_MS_MAX);
        let requested_end_ms = now_ms + pause_ms.min(PAUSE_MS_MAX);
        self.paused_until_ms = current_end_ms.max(requested_end_ms);
    }
}

/// Returns true if a period has not ended yet. A period that ends more than twice its length from
/// now was recorded by a clock that was far ahead, and is ignored.
fn is_running(end_ms: u64, length_ms: u64, now_ms: u64) -> bool {
    now_ms < end_ms && end_ms - now_ms <= 2 * length_ms
}

/// Checks a rate limit of `count_max` events per `window_ms`, given the times of past events.
/// Returns `None` if another event is allowed now. Otherwise, returns the time at which the oldest
/// event stops counting.
fn full_until<'a>(
    times_ms: impl Iterator<Item = &'a u64>,
    count_max: usize,
    window_ms: u64,
    now_ms: u64,
) -> Option<u64> {
    let mut count = 0;
    let mut first_end_ms = now_ms + window_ms;
    for time_ms in times_ms {
        let end_ms = time_ms.saturating_add(window_ms);
        if is_running(end_ms, window_ms, now_ms) {
            count += 1;
            first_end_ms = first_end_ms.min(end_ms);
        }
    }
    if count >= count_max {
        Some(first_end_ms)
    } else {
        None
    }
}
