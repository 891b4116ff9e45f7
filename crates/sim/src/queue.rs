//! A queue of events in order of virtual time. Events with equal times keep their order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

/// A queue of events.
#[derive(Debug)]
pub struct Queue<E> {
    now: Duration,
    next: u64,
    /// The time, number and slot of each event. Events are large, so they stay in their slots.
    order: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    slots: Vec<Option<E>>,
    free_slots: Vec<usize>,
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
        self.order.push(Reverse((time.max(self.now), self.next, slot)));
    }

    /// Removes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<E> {
        let Reverse((time, _, slot)) = self.order.pop()?;
        self.now = time;
        self.free_slots.push(slot);
        self.slots[slot].take()
    }
}
