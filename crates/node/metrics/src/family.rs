//! Counters that differ in one label, created when a value first appears. A lookup takes no lock: a
//! new value replaces the whole map.
//! Invariant: at most `VALUES_MAX` values have counters, none longer than `VALUE_BYTES_MAX`; all
//! others count as `other`.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::series::{Counter, Epoch, Id, Reading, Series};

/// The maximum number of distinct label values that get their own counter. Further values are
/// counted together as `other`. This is enough for the service names of a large catalog.
const VALUES_MAX: usize = 1024;
/// The maximum length of a label value that gets its own counter. The values are typically service
/// names, and a service with a longer name could not be looked up in DNS.
const VALUE_BYTES_MAX: usize = 255;
/// A counter is removed if it was not incremented for this many ten-second intervals (one hour).
const IDLE_INTERVALS_MAX: usize = 360;
/// The label value that replaces any value which is too long, or which first appears when
/// `VALUES_MAX` counters already exist.
const OTHER: &str = "other";

/// Counters of one name that differ in one label.
#[derive(Clone, Debug)]
pub struct CounterFamily(pub(super) Arc<Family>);

#[derive(Debug)]
pub(super) struct Family {
    pub name: &'static str,
    pub label: &'static str,
    /// Metrics are collected and reported in consecutive time intervals. This is the number of the
    /// current one. Each new counter gets a handle to it, to know in which interval an increment
    /// falls.
    pub epoch: Arc<Epoch>,
    /// The counter for each value of the label.
    pub counters: ArcSwap<HashMap<Arc<str>, Counter>>,
}

impl CounterFamily {
    /// Increments the counter for this value of the label.
    pub fn incr(&self, value: &str) {
        let counters = self.0.counters.load();
        match counters.get(value) {
            Some(counter) => counter.incr(),
            None => self.0.new_value(value).incr(),
        }
    }
}

impl Family {
    /// Creates the counter for a new label value. If there are too many counters, or the value is
    /// too long, returns the shared counter labelled `other` instead.
    fn new_value(&self, value: &str) -> Counter {
        let counters = self.counters.load();
        if counters.len() < VALUES_MAX && value.len() <= VALUE_BYTES_MAX {
            return self.insert_counter(value);
        }
        counters
            .get(OTHER)
            .cloned()
            .unwrap_or_else(|| self.insert_counter(OTHER))
    }

    /// Adds a counter for the label value `value`, and returns it. Other threads read the map
    /// `counters` without a lock, so this swaps in an extended copy instead of changing the map in
    /// place.
    fn insert_counter(&self, value: &str) -> Counter {
        let id = Id {
            name: self.name,
            labels: vec![(self.label, value.to_owned())],
        };
        let fresh = Counter(Arc::new(Series::new(id, self.epoch.clone())));
        // `rcu` runs the closure again if another thread has replaced the map in the meantime.
        self.counters.rcu(|current| {
            let mut grown = HashMap::clone(current);
            grown.entry(value.into()).or_insert_with(|| fresh.clone());
            grown
        });
        // Another thread may have inserted a counter for this value first, so look it up again.
        self.counters.load().get(value).cloned().unwrap_or(fresh)
    }

    /// Prepares each counter for the reporting interval with the number `next`.
    ///
    /// A counter stores the counts of only two intervals, so the new interval takes the slot of the
    /// older one. This adds that slot's count to the counter's all-time total, and then sets the
    /// slot to zero. It also removes the counters that have been idle for a long time.
    pub fn fold(&self, next: usize) {
        let counters = self.counters.load_full();
        let mut idle: Vec<&Arc<str>> = Vec::new();
        for (value, counter) in counters.iter() {
            // Prepare the counter for the next reporting interval. The call also returns for how
            // many intervals in a row the counter was not incremented. Counters that have been idle
            // for too long are collected in `idle`, and removed below.
            let idle_intervals = counter.0.fold(next);
            if idle_intervals >= IDLE_INTERVALS_MAX {
                idle.push(value);
            }
        }
        if !idle.is_empty() {
            self.counters.rcu(|current| {
                let mut remaining = HashMap::clone(current);
                remaining.retain(|value, _| !idle.contains(&value));
                remaining
            });
        }
    }

    /// Appends each counter's reading for the reporting interval with the number `interval`.
    pub fn read(&self, interval: usize, into: &mut Vec<Reading>) {
        into.extend(
            self.counters
                .load()
                .values()
                .map(|counter| counter.0.read(interval)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_beyond_the_limits_get_no_counter() {
        let registry = super::super::Registry::new();
        let family = registry.family("f", "service");
        for letter in ["x", "y"] {
            family.incr(&letter.repeat(VALUE_BYTES_MAX + 1));
        }
        let values = |family: &CounterFamily| -> Vec<Arc<str>> {
            family.0.counters.load().keys().cloned().collect()
        };
        assert_eq!(values(&family), [OTHER.into()]);
        for number in 0..VALUES_MAX {
            family.incr(&format!("s{number}"));
        }
        let before = family.0.counters.load_full();
        family.incr("one more");
        assert!(
            Arc::ptr_eq(&before, &family.0.counters.load()),
            "the map was copied"
        );
    }
}
