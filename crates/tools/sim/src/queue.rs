//! A queue of events in order of virtual time. Events with equal times keep their order.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::time::Duration;

/// A queue of events.
#[derive(Debug)]
pub struct Queue<E> {
    now: Duration,
    next: u64,
    /// The time, number and slot of each event. Events are large, so they stay in their slots.
    order: BinaryHeap<Place>,
    slots: Vec<Option<E>>,
    free_slots: Vec<usize>,
}

/// The earliest event is the greatest. One number compares much faster than a tuple.
#[derive(Debug, PartialEq, Eq)]
struct Place {
    /// The time in nanoseconds, followed by 64 bits with the number of the event.
    rank: u128,
    slot: usize,
}

impl Ord for Place {
    #[inline]
    fn cmp(&self, other: &Place) -> Ordering {
        other.rank.cmp(&self.rank)
    }
}

impl PartialOrd for Place {
    #[inline]
    fn partial_cmp(&self, other: &Place) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue {
            now: Duration::ZERO,
            next: 0,
            order: BinaryHeap::new(),
            slots: Vec::new(),
            free_slots: Vec::new(),
        }
    }
}

impl<E> Queue<E> {
    /// The time of the last event.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Adds an event after a delay.
    pub fn after(&mut self, delay: Duration, event: E) {
        self.at(self.now + delay, event);
    }

    /// Adds an event at a time, or now if that time has passed.
    pub fn at(&mut self, time: Duration, event: E) {
        self.next += 1;
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        let time_ns = time.max(self.now).as_nanos().min(u64::MAX.into());
        self.order.push(Place {
            rank: time_ns << u64::BITS | u128::from(self.next),
            slot,
        });
    }

    /// Removes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<E> {
        let Place { rank, slot } = self.order.pop()?;
        self.now = Duration::from_nanos(u64::try_from(rank >> u64::BITS).ok()?);
        self.free_slots.push(slot);
        self.slots[slot].take()
    }
}
