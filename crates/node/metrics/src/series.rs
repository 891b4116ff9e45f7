//! Series of numbers, and the counters and gauges that fill them. Each write is a handful of
//! relaxed atomic operations. Floats are stored in the atomics as their bit patterns.
//!
//! Time is divided into reporting intervals, which `Epoch` numbers. A series has two slots: one
//! collects the values of the current interval, while the other holds those of the last interval
//! for reports. Before a slot is reused, `Series::fold` moves its count and sum to running totals.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

pub use tribune_os::machine::count_as_f64;

use super::sample::{numbers, quantiles};

/// The labels of a series, in order.
pub type Labels = Vec<(&'static str, String)>;

/// The name and the labels of a series.
#[derive(Clone, Debug, Default)]
pub(super) struct Id {
    /// The dotted name without the metrics prefix, such as `raft.apply`.
    pub name: &'static str,
    pub labels: Labels,
}

/// The number of the current reporting interval. Its parity selects which of a series' two slots
/// receives new values.
#[derive(Debug, Default)]
pub(super) struct Epoch(pub AtomicUsize);

impl Epoch {
    pub fn now(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// A summary of the values that were recorded in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Aggregate {
    pub count: u64,
    pub sum: f64,
    /// The sum of the squares of all values, for the standard deviation.
    pub squares: f64,
    /// The smallest value, or 0 if none was recorded.
    pub min: f64,
    /// The largest value, or 0 if none was recorded.
    pub max: f64,
}

impl Aggregate {
    /// Returns the mean, or 0 if no value was recorded.
    pub fn mean(&self) -> f64 {
        if self.count == 0 {
            0.0
        } else {
            self.sum / count_as_f64(self.count)
        }
    }

    /// The standard deviation of the sample.
    pub fn stddev(&self) -> f64 {
        if self.count < 2 {
            return 0.0;
        }
        let count = count_as_f64(self.count);
        let variance = (count * self.squares - self.sum * self.sum) / (count * (count - 1.0));
        // Rounding errors may make the variance slightly negative.
        variance.max(0.0).sqrt()
    }
}

/// The current values of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    /// The dotted name of the series, without the metrics prefix.
    pub name: &'static str,
    pub labels: Labels,
    /// The summary of the last interval.
    pub interval: Aggregate,
    /// How many values were recorded since the series was created.
    pub total_count: u64,
    pub total_sum: f64,
    /// The estimated quantiles of the recent values, for a metric that records a distribution.
    /// `None` for a counter, or if no value was recorded recently.
    pub quantiles: Option<[f64; 3]>,
    /// The histogram of the last reporting interval: the midpoint and the count of each non-empty
    /// bucket, in ascending order. Empty for a counter.
    pub numbers: Vec<(f64, u64)>,
}

/// The recorded values of one counter, or of one `Sample` (a distribution, such as of latencies).
/// Values are never negative.
#[derive(Debug, Default)]
pub(super) struct Series {
    pub id: Id,
    pub epoch: Arc<Epoch>,
    slots: [Slot; 2],
    /// How many values were recorded in the intervals that `slots` no longer holds.
    earlier_count: AtomicU64,
    /// The sum of the values that were recorded in the intervals that `slots` no longer holds.
    earlier_sum: AtomicU64,
    /// For how many intervals in a row no value was recorded.
    idle_intervals: AtomicUsize,
}

/// Accumulates the values of one interval.
#[derive(Debug, Default)]
pub(super) struct Slot {
    count: AtomicU64,
    sum: AtomicU64,
    squares: AtomicU64,
    /// The smallest value, stored as `u64::MAX - value.to_bits()`. Smaller values are thus stored
    /// as larger numbers, and the field can start at 0 like the others.
    inverted_min: AtomicU64,
    max: AtomicU64,
    /// The histogram of the values, as one count per bucket. Counters leave this unset.
    pub buckets: OnceLock<Box<[AtomicU32]>>,
}

impl Series {
    pub fn new(id: Id, epoch: Arc<Epoch>) -> Series {
        Series {
            id,
            epoch,
            ..Series::default()
        }
    }

    fn slot(&self, interval: usize) -> &Slot {
        let [even, odd] = &self.slots;
        if interval.is_multiple_of(2) {
            even
        } else {
            odd
        }
    }

    /// Records a value in the slot of the current reporting interval, and returns that slot.
    pub fn add(&self, number: f64) -> &Slot {
        let slot = self.slot(self.epoch.now());
        slot.count.fetch_add(1, Ordering::Relaxed);
        add_float(&slot.sum, number);
        add_float(&slot.squares, number * number);
        // The bits of non-negative floats have the same order as the floats.
        store_max(&slot.max, number.to_bits());
        store_max(&slot.inverted_min, u64::MAX - number.to_bits());
        slot
    }

    /// Prepares for the reporting interval `next`, which reuses the `Slot` of an earlier interval.
    /// Adds that slot's count and sum to the all-time totals, and clears it.
    ///
    /// Returns for how many intervals in a row no value was recorded.
    pub fn fold(&self, next: usize) -> usize {
        let slot = self.slot(next);
        let count = slot.count.swap(0, Ordering::Relaxed);
        self.earlier_count.fetch_add(count, Ordering::Relaxed);
        let sum = f64::from_bits(slot.sum.swap(0, Ordering::Relaxed));
        add_float(&self.earlier_sum, sum);
        for cell in [&slot.squares, &slot.inverted_min, &slot.max] {
            cell.store(0, Ordering::Relaxed);
        }
        for bucket in slot.buckets.get().into_iter().flatten() {
            bucket.store(0, Ordering::Relaxed);
        }
        let idle = if count == 0 {
            self.idle_intervals.load(Ordering::Relaxed) + 1
        } else {
            0
        };
        self.idle_intervals.store(idle, Ordering::Relaxed);
        idle
    }

    /// Returns the totals, and the summary of the reporting interval with the number `interval`.
    pub fn read(&self, interval: usize) -> Reading {
        let [even, odd] = &self.slots;
        let total_count = self.earlier_count.load(Ordering::Relaxed)
            + even.count.load(Ordering::Relaxed)
            + odd.count.load(Ordering::Relaxed);
        Reading {
            name: self.id.name,
            labels: self.id.labels.clone(),
            interval: self.slot(interval).aggregate(),
            total_count,
            total_sum: load_float(&self.earlier_sum) + load_float(&even.sum) + load_float(&odd.sum),
            quantiles: quantiles(&self.slots),
            numbers: numbers(self.slot(interval)),
        }
    }
}

impl Slot {
    pub fn aggregate(&self) -> Aggregate {
        Aggregate {
            count: self.count.load(Ordering::Relaxed),
            sum: load_float(&self.sum),
            squares: load_float(&self.squares),
            min: match self.inverted_min.load(Ordering::Relaxed) {
                // No value was recorded.
                0 => 0.0,
                inverted => f64::from_bits(u64::MAX - inverted),
            },
            max: load_float(&self.max),
        }
    }
}

fn load_float(bits: &AtomicU64) -> f64 {
    f64::from_bits(bits.load(Ordering::Relaxed))
}

fn add_float(sum: &AtomicU64, number: f64) {
    let added = |bits| Some((f64::from_bits(bits) + number).to_bits());
    // The update cannot fail, because the closure always returns `Some`.
    let _ = sum.try_update(Ordering::Relaxed, Ordering::Relaxed, added);
}

fn store_max(cell: &AtomicU64, bits: u64) {
    // Skip the expensive atomic write unless `bits` is a new maximum, which is rare.
    if cell.load(Ordering::Relaxed) < bits {
        cell.fetch_max(bits, Ordering::Relaxed);
    }
}

/// A handle to a counter. Clones update the same counter.
#[derive(Clone, Debug)]
pub struct Counter(pub(super) Arc<Series>);

impl Counter {
    pub fn incr(&self) {
        self.add(1);
    }

    pub fn add(&self, number: u64) {
        self.0.add(count_as_f64(number));
    }
}

/// A handle to a gauge. Clones update the same gauge.
#[derive(Clone, Debug, Default)]
pub struct Gauge(pub(super) Arc<AtomicU64>);

impl Gauge {
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Ordering::Relaxed);
    }

    pub(super) fn value(&self) -> f64 {
        load_float(&self.0)
    }
}
