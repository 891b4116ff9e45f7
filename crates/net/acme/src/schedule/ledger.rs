//! The limits that all names share. Tags choose the names, so a mistake in one service must not
//! use up what the CA allows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::early::EarlyRetry;
use super::units::{DAY_MS, HOUR_MS};
use crate::error::AcmeError;

/// The CA allows an account 300 orders in three hours.
pub(super) const ORDERS_MAX: usize = 250;
/// Names without a certificate leave room for renewals, and refused names leave room for new ones.
pub(super) const FIRST_ORDERS_MAX: usize = 200;
/// Retries that clients cause leave room for the retries after a move of the ports.
pub(super) const CLIENT_RETRY_ORDERS_MAX: usize = 150;
pub(super) const RETRY_ORDERS_MAX: usize = 100;
pub(super) const ORDERS_WINDOW_MS: u64 = 3 * HOUR_MS;
pub(super) const NAMES_WINDOW_MS: u64 = 7 * DAY_MS;
/// One response of the CA stops all orders for at most this long.
const PAUSE_MS_MAX: u64 = HOUR_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderKind {
    /// The name has had a certificate.
    Renewal,
    First,
    /// The CA has refused every order for the name so far.
    Retry,
    /// A retry that a client has caused by asking for the certificate.
    RetryForClient,
}

impl OrderKind {
    /// An early retry is likely to succeed, so it does not wait behind the names that keep failing.
    pub fn with_early_retry(self, early: Option<EarlyRetry>) -> OrderKind {
        match early {
            Some(early) if self == OrderKind::Retry => early.order_kind,
            _ => self,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub until_ms: u64,
    pub reason: AcmeError,
}

/// What all balancers have used of the CA's limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Ledger {
    pub orders_ms: Vec<u64>,
    /// The names that have got their first certificate, or whose order may still succeed.
    pub new_names_ms: BTreeMap<String, u64>,
    pub paused_until_ms: u64,
}

impl Ledger {
    pub fn hold_of_order(&self, kind: OrderKind, now_ms: u64) -> Option<Hold> {
        if is_running(self.paused_until_ms, PAUSE_MS_MAX, now_ms) {
            return Some(Hold {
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
        Some(Hold {
            until_ms,
            reason: AcmeError::OrderLimit,
        })
    }

    pub fn hold_of_new_name(&self, name: &str, names_max: usize, now_ms: u64) -> Option<Hold> {
        if self.new_names_ms.contains_key(name) {
            return None;
        }
        let until_ms = full_until(
            self.new_names_ms.values(),
            names_max,
            NAMES_WINDOW_MS,
            now_ms,
        )?;
        Some(Hold {
            until_ms,
            reason: AcmeError::NameLimit,
        })
    }

    pub fn add_order(&mut self, kind: OrderKind, now_ms: u64) -> Result<(), AcmeError> {
        self.hold_of_order(kind, now_ms)
            .map_or(Ok(()), |hold| Err(hold.reason))?;
        self.orders_ms
            .retain(|time_ms| now_ms < time_ms.saturating_add(ORDERS_WINDOW_MS));
        self.orders_ms.push(now_ms);
        Ok(())
    }

    pub fn add_name(&mut self, name: &str, names_max: usize, now_ms: u64) -> Result<(), AcmeError> {
        self.hold_of_new_name(name, names_max, now_ms)
            .map_or(Ok(()), |hold| Err(hold.reason))?;
        self.new_names_ms
            .retain(|_, time_ms| now_ms < time_ms.saturating_add(NAMES_WINDOW_MS));
        self.new_names_ms.entry(name.to_owned()).or_insert(now_ms);
        Ok(())
    }

    pub fn pause(&mut self, pause_ms: u64, now_ms: u64) {
        let earlier_ms = self.paused_until_ms.min(now_ms + PAUSE_MS_MAX);
        self.paused_until_ms = earlier_ms.max(now_ms + pause_ms.min(PAUSE_MS_MAX));
    }
}

/// True if a period has not ended. One that ends more than twice its length from now was recorded
/// by a clock that was far ahead, and does not count.
fn is_running(end_ms: u64, length_ms: u64, now_ms: u64) -> bool {
    now_ms < end_ms && end_ms - now_ms <= 2 * length_ms
}

/// The earliest time at which a sliding window may have room again; none if it has room now.
fn full_until<'a>(
    times_ms: impl Iterator<Item = &'a u64>,
    count_max: usize,
    window_ms: u64,
    now_ms: u64,
) -> Option<u64> {
    let ends_ms = times_ms.map(|time_ms| time_ms.saturating_add(window_ms));
    let (count, first_ms) = ends_ms
        .filter(|end_ms| is_running(*end_ms, window_ms, now_ms))
        .fold((0, now_ms + window_ms), |(count, first_ms), end| {
            (count + 1, end.min(first_ms))
        });
    (count >= count_max).then_some(first_ms)
}
