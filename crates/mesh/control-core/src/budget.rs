//! The memory that all proxies and xDS clients of an agent share.
//!
//! Invariant: newcomers cannot take the last part of it. That is kept for those that are running,
//! so that they get their next intention or instance. Large plans cannot take the spare part, in
//! which proxies connect again and acknowledge updates. When that is full too, a proxy that
//! reconnects is refused, and its check reports it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    used_bytes: AtomicUsize,
    /// In use of the spare part, which comes on top of `bytes_max`.
    spare_bytes: AtomicUsize,
}

/// The budget divided by these is its spare part, and the most that one holder gets of that.
const SPARE_DIVISOR: usize = 10;
const SPARE_SHARE_DIVISOR: usize = 256;

/// Who needs memory. The first is the first to be refused.
#[derive(Clone, Copy, Debug)]
pub enum Holder {
    /// A service that a client without a sidecar follows.
    Client,
    /// A connection or a stream, which may turn out to be that of a proxy.
    Connection,
    Proxy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the proxies and xDS clients of this agent would need more than {mib_max} MiB, the limit for \
     an agent with this much memory: give it more, or use more agents"
)]
pub struct OverBudget {
    mib_max: usize,
}

/// A part of the budget, until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    holder: Holder,
    bytes: usize,
    /// The most that it has had without the part for those that are running.
    granted_bytes: usize,
    /// What it has of the spare part, in addition to `bytes`.
    spare_bytes: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Arc<Budget> {
        Arc::new(Budget {
            bytes_max,
            used_bytes: 0.into(),
            spare_bytes: 0.into(),
        })
    }

    /// It begins without any memory.
    pub fn reservation(self: &Arc<Self>, holder: Holder) -> Reservation {
        Reservation {
            budget: self.clone(),
            holder,
            bytes: 0,
            granted_bytes: 0,
            spare_bytes: 0,
        }
    }

    /// False if more than `bytes_max` would be in use.
    fn take(&self, bytes: usize, bytes_max: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= bytes_max);
        self.used_bytes.fetch_update(Relaxed, Relaxed, add).is_ok()
    }
}

impl Reservation {
    /// It can always shrink. From the part for those that are running, it can double.
    ///
    /// # Errors
    /// If there is no room. It then keeps its size.
    pub fn resize(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let result = self.resize_main_part(bytes);
        let lacking_bytes = bytes - self.bytes;
        let is_small = !matches!(self.holder, Holder::Client)
            && lacking_bytes <= self.budget.bytes_max / SPARE_SHARE_DIVISOR;
        if (result.is_ok() || is_small) && self.resize_spare_part(lacking_bytes) {
            return Ok(());
        }
        result
    }

    /// It can always shrink.
    fn resize_spare_part(&mut self, bytes: usize) -> bool {
        let Budget {
            bytes_max,
            spare_bytes,
            ..
        } = &*self.budget;
        let fits = |sum: &usize| bytes <= self.spare_bytes || *sum <= bytes_max / SPARE_DIVISOR;
        let replace = |used: usize| Some(used - self.spare_bytes + bytes).filter(fits);
        let has_room = spare_bytes.fetch_update(Relaxed, Relaxed, replace).is_ok();
        if has_room {
            self.spare_bytes = bytes;
        }
        has_room
    }

    fn resize_main_part(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let budget = &self.budget;
        let more = bytes.saturating_sub(self.bytes);
        let tenths = match self.holder {
            Holder::Client => 7,
            Holder::Connection => 8,
            Holder::Proxy => 9,
        };
        if more == 0 {
            budget.used_bytes.fetch_sub(self.bytes - bytes, Relaxed);
        } else if budget.take(more, budget.bytes_max / 10 * tenths) {
            self.granted_bytes = self.granted_bytes.max(bytes);
        } else if bytes / 2 > self.granted_bytes || !budget.take(more, budget.bytes_max) {
            return Err(OverBudget {
                mib_max: budget.bytes_max >> 20,
            });
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Counts the memory for a running proxy's intentions, which may exceed the budget by a
    /// quarter. False beyond that: the caller must then do with less.
    #[must_use]
    pub fn overdraw(&mut self, bytes: usize) -> bool {
        self.resize_spare_part(0);
        let Budget {
            bytes_max,
            used_bytes,
            ..
        } = &*self.budget;
        let with_both = used_bytes.fetch_add(bytes, Relaxed) + bytes;
        used_bytes.fetch_sub(self.bytes, Relaxed);
        let earlier = std::mem::replace(&mut self.bytes, bytes);
        with_both - earlier <= bytes_max.saturating_add(bytes_max / 4)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.spare_bytes.fetch_sub(self.spare_bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_needs_of_proxies_are_met_although_others_have_overdrawn() {
        let budget = Budget::new(256_000);
        let mut large = budget.reservation(Holder::Proxy);
        assert!(large.overdraw(300_000));
        let reserve = |holder, bytes| {
            let mut reservation = budget.reservation(holder);
            reservation.resize(bytes).map(|()| reservation)
        };
        assert!(reserve(Holder::Client, 1).is_err() && reserve(Holder::Proxy, 1001).is_err());
        let mut small: Vec<_> = (0..99)
            .map_while(|_| reserve(Holder::Connection, 1000).ok())
            .collect();
        assert_eq!(small.len(), 25);
        assert!(
            large.overdraw(320_000),
            "they take nothing from the intentions"
        );
        small[0].resize(600).unwrap();
        assert!(reserve(Holder::Proxy, 1000).is_ok());
        drop(large);
        small
            .iter_mut()
            .for_each(|reservation| reservation.resize(1000).unwrap());
        assert_eq!(budget.spare_bytes.load(Relaxed), 0);
    }

    #[test]
    fn clients_leave_room_for_proxies_and_newcomers_for_those_that_run() {
        let budget = Budget::new(1000);
        let reserve = |holder, bytes| {
            let mut reservation = budget.reservation(holder);
            reservation.resize(bytes).map(|()| reservation)
        };
        let clients = reserve(Holder::Client, 700).unwrap();
        assert!(reserve(Holder::Client, 10).is_err());
        let _connections = reserve(Holder::Connection, 100).unwrap();
        let [mut small, mut large] = [20, 80].map(|bytes| reserve(Holder::Proxy, bytes).unwrap());
        assert!(reserve(Holder::Proxy, 10).is_err());
        assert_eq!(
            [40, 50].map(|bytes| small.resize(bytes).is_ok()),
            [true, false]
        );
        assert_eq!(
            [161, 160, 1].map(|bytes| large.resize(bytes).is_ok()),
            [false, true, true]
        );
        drop(clients);
        assert!(reserve(Holder::Client, 559).is_ok() && reserve(Holder::Client, 560).is_err());
    }
}
