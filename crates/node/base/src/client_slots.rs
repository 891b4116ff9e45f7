//! Limits how much clients can have open at a time, such as connections. No client can lock out the
//! others: once all slots are occupied, a newcomer evicts the oldest occupant of the client that
//! holds the most slots.
//!
//! Invariant: no more than `slots_max` slots are occupied; dropping a [`ClientSlot`] frees it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Selects the first 64 bits of an IPv6 address, which identify its network.
const IPV6_NETWORK_MASK: u128 = u128::MAX << 64;

/// A limit on how many things, such as connections or streams, all clients together can have open.
/// Each open thing occupies one slot.
#[derive(Debug)]
pub struct ClientSlots {
    slots_max: usize,
    /// Each open connection or stream takes one slot. When all `slots_max` slots are taken, an old
    /// connection may be closed to make room for a new one. A connection that is younger than this
    /// time is normally spared.
    ///
    /// The exception is for fairness. If client A holds at least two more slots than client B, a
    /// new connection from B can displace even a young connection of A.
    protection_time: Duration,
    occupants: Mutex<Occupants>,
}

#[derive(Debug, Default)]
struct Occupants {
    /// The occupied slots, each with the client that holds it. The keys count up as slots are
    /// taken, so the oldest slot has the lowest key.
    by_number: foldhash::HashMap<u64, Occupant>,
    next_number: u64,
}

#[derive(Debug)]
struct Occupant {
    client: IpAddr,
    taken_at: Instant,
    ended: CancellationToken,
}

/// A guard that counts one open connection, stream or request against the limit of a `ClientSlots`,
/// until it is dropped.
#[derive(Debug)]
pub struct ClientSlot {
    /// Cancelled when the holder must close its connection, stream or request, because the limit on
    /// open ones has been reached and a newer one takes its place. It is cancelled from the start
    /// if the limit was reached and nothing could be displaced.
    pub ended: CancellationToken,
    slots: Arc<ClientSlots>,
    /// The key of this slot in `Occupants::by_number`.
    number: u64,
}

impl ClientSlots {
    pub fn new(slots_max: usize, time_min: Duration) -> Arc<ClientSlots> {
        Arc::new(ClientSlots {
            slots_max,
            protection_time: time_min,
            occupants: Mutex::default(),
        })
    }

    /// Takes a slot for a new connection, stream or request of `client`. The caller must close that
    /// connection, stream or request when `ended` is cancelled, which means that it has no slot any
    /// more.
    ///
    /// If all slots are taken, this finds the client that holds the most slots, and evicts that
    /// client's oldest occupant. There is an exception, so that clients with about equal shares do
    /// not keep evicting each other. If the occupant is younger than `protection_time`, and its
    /// client holds at most one slot more than `client`, the newcomer is refused: `ended` is
    /// cancelled at once.
    pub fn take(self: &Arc<Self>, client: IpAddr, ended: CancellationToken) -> ClientSlot {
        let client = counted_address(client);
        let mut occupants = self.lock();
        let number = occupants.next_number;
        occupants.next_number += 1;
        let mut has_slot = occupants.by_number.len() < self.slots_max;
        if !has_slot {
            has_slot = occupants.evict(client, self.protection_time);
        }

        if has_slot {
            let occupant = Occupant {
                client,
                taken_at: Instant::now(),
                ended: ended.clone(),
            };
            occupants.by_number.insert(number, occupant);
        } else {
            ended.cancel();
        }
        ClientSlot {
            ended,
            slots: self.clone(),
            number,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Occupants> {
        self.occupants
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Maps all addresses that one client can use to a single address. A host owns a whole 64-bit IPv6
/// network (RFC 4291, 2.5.1), and local processes can use all of 127.0.0.0/8.
pub fn counted_address(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(v4) if v4.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & IPV6_NETWORK_MASK).into(),
    }
}

impl Occupants {
    /// Tries to free a slot for `client`, and returns true on success. Each slot is an open
    /// connection or request. This function cancels the oldest slot of the client that holds the
    /// most slots.
    ///
    /// If that client holds at most one slot more than `client`, taking one away would not make the
    /// shares any fairer. The slot is then cancelled only if it is at least `protection_time` old.
    fn evict(&mut self, client: IpAddr, protection_time: Duration) -> bool {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for occupant in self.by_number.values() {
            *counts.entry(occupant.client).or_default() += 1;
        }
        let client_count = counts.get(&client).copied().unwrap_or_default();
        let highest_count = counts.values().max().copied().unwrap_or_default();

        let oldest = self
            .by_number
            .iter()
            .filter(|(_, occupant)| counts.get(&occupant.client) == Some(&highest_count))
            .min_by_key(|(number, _)| **number);
        let Some((&number, oldest)) = oldest else {
            return false;
        };

        let is_evenly_shared = highest_count <= client_count + 1;
        if is_evenly_shared && oldest.taken_at.elapsed() < protection_time {
            return false;
        }
        oldest.ended.cancel();
        self.by_number.remove(&number);
        true
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.slots.lock().by_number.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_MIN: Duration = Duration::from_millis(250);

    fn take(slots: &Arc<ClientSlots>, last: u8) -> ClientSlot {
        slots.take(IpAddr::from([10, 0, 0, last]), CancellationToken::new())
    }

    fn ended(slots: &[ClientSlot]) -> Vec<usize> {
        (0..slots.len())
            .filter(|at| slots[*at].ended.is_cancelled())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_with_the_most_streams_loses_its_oldest() {
        let slots = ClientSlots::new(4, TIME_MIN);
        let mut open: Vec<ClientSlot> = [1, 2, 2, 2, 3].map(|last| take(&slots, last)).into();
        assert_eq!(ended(&open), [1]);
        open.push(take(&slots, 3));
        assert_eq!(ended(&open), [1, 5], "two for each is fair");
        drop(open);
        assert!(slots.lock().by_number.is_empty());
    }

    #[test]
    fn addresses_that_one_client_can_take_by_itself_count_as_one() {
        let counted = |text: &str| counted_address(text.parse().unwrap()).to_string();
        for (client, expected) in [
            ("10.1.2.3", "10.1.2.3"),
            ("::ffff:10.1.2.3", "10.1.2.3"),
            ("127.9.9.9", "127.0.0.1"),
            ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"),
        ] {
            assert_eq!(counted(client), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn with_one_address_old_streams_end_first() {
        let slots = ClientSlots::new(2, TIME_MIN);
        let mut open = vec![take(&slots, 1), take(&slots, 1), take(&slots, 1)];
        assert_eq!(ended(&open), [2], "what runs in a circle ends");
        tokio::time::advance(TIME_MIN).await;
        open.push(take(&slots, 1));
        assert_eq!(ended(&open), [0, 2]);
    }
}
