//! The memory budget that all proxies and xDS clients of an agent share. A reservation gets its
//! memory from three places, in this order:
//! 1. The first 70 to 90 percent of the budget, depending on its `Holder`.
//! 2. The headroom, which is the rest. It is kept for the updates of reservations that exist
//!    already.
//! 3. The spare pool, a small reserve on top of the budget, with which proxies can still reconnect.
//!
//! When the spare pool is full too, a proxy that reconnects is refused, and its health check
//! reports that. A running proxy may still exceed the budget with `overdraw`, to get its
//! intentions.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The spare pool, which lets proxies reconnect when the memory budget is used up, has the size of
/// the budget divided by this number.
const SPARE_DIVISOR: usize = 10;
/// When the agent's memory budget for proxies is used up, a small reserve (the spare pool) still
/// lets them reconnect. One proxy or connection may take at most the budget divided by this number
/// from that reserve.
const SPARE_SHARE_DIVISOR: usize = 256;
const BYTES_PER_MIB: usize = 1024 * 1024;

#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    used_bytes: AtomicUsize,
    /// The bytes in use from the spare pool, a small reserve on top of `bytes_max`.
    spare_bytes: AtomicUsize,
}

/// The kind of consumer for which memory is reserved. It sets the consumer's priority when the
/// agent's memory budget runs low. Proxyless xDS clients are refused first, then unidentified
/// connections, and mesh proxies last.
#[derive(Clone, Copy, Debug)]
pub enum Holder {
    /// An xDS client that calls services directly, without a sidecar. The agent reserves memory for
    /// the routes and endpoints of each service that the client calls.
    Client,
    /// The memory is for an incoming connection or stream that has not been identified as a proxy's
    /// yet.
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

/// A share of the memory budget, which is released when this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    holder: Holder,
    bytes: usize,
    /// The largest size that this reservation has had while the memory budget still had plenty of
    /// room. It limits the reservation's growth once the budget is nearly full.
    peak_bytes: usize,
    /// The bytes that did not fit into the memory budget, and were taken from the spare pool. They
    /// are not included in `bytes`.
    spare_part_bytes: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Arc<Budget> {
        Arc::new(Budget {
            bytes_max,
            used_bytes: 0.into(),
            spare_bytes: 0.into(),
        })
    }

    /// Creates an empty reservation, which `Reservation::resize` can then grow.
    pub fn reservation(self: &Arc<Self>, holder: Holder) -> Reservation {
        Reservation {
            budget: self.clone(),
            holder,
            bytes: 0,
            peak_bytes: 0,
            spare_part_bytes: 0,
        }
    }

    /// Returns the total use in bytes up to which reservations of this `holder` may grow freely.
    fn headroom_start(&self, holder: Holder) -> usize {
        let limit_tenths = match holder {
            Holder::Client => 7,
            Holder::Connection => 8,
            Holder::Proxy => 9,
        };
        self.bytes_max / 10 * limit_tenths
    }

    /// Marks `bytes` as used. Returns false, and changes nothing, if the total would exceed
    /// `limit`.
    fn take(&self, bytes: usize, limit: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= limit);
        self.used_bytes.try_update(Relaxed, Relaxed, add).is_ok()
    }
}

impl Reservation {
    /// Changes the size of this memory reservation. Shrinking always succeeds. Growth comes from
    /// the agent's memory budget if possible. Otherwise, it may come from the spare pool, a small
    /// reserve that lets proxies reconnect. Proxyless xDS clients may not use that reserve.
    ///
    /// # Errors
    /// Fails if there is not enough memory. The reservation then keeps its size.
    pub fn resize(&mut self, new_bytes: usize) -> Result<(), OverBudget> {
        let Err(error) = self.resize_main_part(new_bytes) else {
            // The new size fits into the regular memory budget, so release any memory from the
            // spare pool.
            self.resize_spare_part(0);
            return Ok(());
        };
        // Only growth can fail, so `new_bytes` is above `self.bytes`. Keep what the reservation has
        // from the regular memory budget, and try to take the rest from the spare pool.
        let lacking_bytes = new_bytes - self.bytes;
        let may_use_spare = !matches!(self.holder, Holder::Client)
            && lacking_bytes <= self.budget.bytes_max / SPARE_SHARE_DIVISOR;
        if may_use_spare && self.resize_spare_part(lacking_bytes) {
            Ok(())
        } else {
            Err(error)
        }
    }

    /// Sets how many bytes this reservation takes from the spare pool, a small reserve that lets
    /// proxies reconnect when the agent's regular memory budget is used up. Returns false if the
    /// pool has no room. Shrinking always succeeds.
    fn resize_spare_part(&mut self, new_bytes: usize) -> bool {
        let Budget {
            bytes_max,
            spare_bytes,
            ..
        } = &*self.budget;
        let new_total = |used: usize| {
            let total = used - self.spare_part_bytes + new_bytes;
            let fits = new_bytes <= self.spare_part_bytes || total <= bytes_max / SPARE_DIVISOR;
            fits.then_some(total)
        };
        let has_room = spare_bytes.try_update(Relaxed, Relaxed, new_total).is_ok();
        if has_room {
            self.spare_part_bytes = new_bytes;
        }
        has_room
    }

    /// Sets how many bytes this reservation takes from the agent's memory budget, without using the
    /// spare pool (a small reserve on top of the budget). Fails if the budget has no room.
    fn resize_main_part(&mut self, new_bytes: usize) -> Result<(), OverBudget> {
        let budget = &self.budget;
        let growth_bytes = new_bytes.saturating_sub(self.bytes);
        let headroom_start = budget.headroom_start(self.holder);
        if growth_bytes == 0 {
            budget.used_bytes.fetch_sub(self.bytes - new_bytes, Relaxed);
        } else if budget.take(growth_bytes, headroom_start) {
            self.peak_bytes = self.peak_bytes.max(new_bytes);
        } else {
            // The memory budget is nearly used up, so allow only twice the size that this
            // reservation had before memory became scarce. That leaves room for an update, but
            // keeps one reservation from taking all that is left. A new reservation gets nothing,
            // because its `peak_bytes` is zero.
            let may_use_headroom = new_bytes / 2 <= self.peak_bytes;
            let has_room = may_use_headroom && budget.take(growth_bytes, budget.bytes_max);
            if !has_room {
                return Err(OverBudget {
                    mib_max: budget.bytes_max / BYTES_PER_MIB,
                });
            }
        }
        self.bytes = new_bytes;
        Ok(())
    }

    /// Changes the size of this memory reservation, even if that exceeds the budget. This is for
    /// the memory that holds a running proxy's intentions. Refusing it would leave the proxy
    /// enforcing outdated access rules.
    ///
    /// Returns false if the total is then more than a quarter over the budget. The new size applies
    /// anyway, but the caller must reduce its memory use.
    #[must_use]
    pub fn overdraw(&mut self, bytes: usize) -> bool {
        self.resize_spare_part(0);
        let Budget {
            bytes_max,
            used_bytes,
            ..
        } = &*self.budget;
        let old_bytes = self.bytes;
        // Add the new size to the shared counter before subtracting the old size. Otherwise,
        // another thread could briefly see this reservation's memory as free, and take it.
        let used_before = used_bytes.fetch_add(bytes, Relaxed);
        used_bytes.fetch_sub(old_bytes, Relaxed);
        // Grant the memory even beyond the budget, or the proxy would keep enforcing outdated
        // intentions. But do not raise `peak_bytes`. When memory is scarce, a reservation may grow
        // to twice its `peak_bytes`, so exceeding the budget once would entitle it to even more
        // memory.
        self.bytes = bytes;
        let used_after = used_before + bytes - old_bytes;
        used_after <= bytes_max.saturating_add(bytes_max / 4)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.bytes, Relaxed);
        self.budget
            .spare_bytes
            .fetch_sub(self.spare_part_bytes, Relaxed);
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
