//! Records measurements, mostly milliseconds, in a histogram, and estimates their quantiles.
//!
//! There are eight buckets between two powers of two, so that the error of a quantile is at most a
//! sixteenth. The bits of a positive float sort like its value. So a value's *key*, which is its
//! exponent and the top three bits of its mantissa, numbers the buckets in order, and no logarithm
//! is needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::QUANTILES;
use super::series::{Aggregate, Series, Slot, count_as_f64};

/// A metric that records the distribution of measurements, such as latencies, in a histogram. All
/// clones record into the same histogram.
#[derive(Clone, Debug)]
pub struct Sample(pub(super) Arc<Series>);

impl Sample {
    /// Records a duration, in milliseconds.
    pub fn record_time(&self, time: Duration) {
        self.record(time.as_secs_f64() * 1e3);
    }

    /// Records a measurement. A value that is negative, infinite or NaN counts as 0.
    pub fn record(&self, value: f64) {
        let value = if value > 0.0 && value.is_finite() {
            value
        } else {
            0.0
        };
        let empty_buckets = || (0..BUCKETS).map(|_| AtomicU32::new(0)).collect();
        let current_slot = self.0.add(value);
        let buckets = current_slot.buckets.get_or_init(empty_buckets);
        if let Some(bucket) = buckets.get(bucket_of(value)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Estimates the `QUANTILES` of the measurements in the current and the previous reporting
/// interval, which `slots` holds. Returns `None` if there are no measurements.
pub(super) fn quantiles(slots: &[Slot; 2]) -> Option<[f64; 3]> {
    let mut counts = [0_u64; BUCKETS];
    for buckets in slots.iter().filter_map(|slot| slot.buckets.get()) {
        for (count, bucket) in counts.iter_mut().zip(buckets) {
            *count += u64::from(bucket.load(Ordering::Relaxed));
        }
    }
    let total: u64 = counts.iter().sum();
    if total == 0 {
        return None;
    }

    let (min, max) = value_range(slots)?;
    Some(QUANTILES.map(|quantile| {
        let bucket = bucket_at_rank(&counts, quantile * count_as_f64(total));
        // `clamp` panics if its bounds are reversed, which a concurrent update could cause.
        middle_of(bucket).clamp(min.min(max), max)
    }))
}

/// Returns the smallest and the largest measurement in `slots`, or `None` if there is none.
fn value_range(slots: &[Slot; 2]) -> Option<(f64, f64)> {
    slots
        .iter()
        .map(Slot::aggregate)
        .filter(|aggregate| aggregate.count > 0)
        .map(|aggregate| (aggregate.min, aggregate.max))
        .reduce(|(min, max), (other_min, other_max)| (min.min(other_min), max.max(other_max)))
}

/// Finds the first bucket at which the running total of the counts reaches `rank`.
fn bucket_at_rank(counts: &[u64; BUCKETS], rank: f64) -> usize {
    let mut running_total = 0;
    for (bucket, count) in counts.iter().enumerate() {
        running_total += count;
        if count_as_f64(running_total) >= rank {
            return bucket;
        }
    }
    BUCKETS - 1
}

/// Returns the histogram of one reporting interval: the midpoint and the count of each non-empty
/// bucket. The result is empty for a counter, which has no histogram.
pub(super) fn numbers(slot: &Slot) -> Vec<(f64, u64)> {
    let Aggregate { min, max, .. } = slot.aggregate();
    let buckets = slot.buckets.get().into_iter().flatten().enumerate();
    let mut histogram = Vec::new();
    for (bucket, count) in buckets {
        let count = count.load(Ordering::Relaxed);
        if count > 0 {
            // `clamp` panics if its bounds are reversed, which a concurrent update could cause.
            let midpoint = middle_of(bucket).clamp(min, min.max(max));
            histogram.push((midpoint, count.into()));
        }
    }
    histogram
}

/// Returns the bucket for a number, given by its exponent and the top three bits of its mantissa.
/// The bits of positive floats sort like their values, so this makes eight buckets per doubling.
pub(super) fn bucket_of(value: f64) -> usize {
    let key = value.to_bits() >> DROPPED_BITS;
    let from_first = key.saturating_sub(FIRST_KEY);
    usize::try_from(from_first)
        .unwrap_or(BUCKETS)
        .min(BUCKETS - 1)
}

/// The number in the middle of a bucket.
pub(super) fn middle_of(bucket: usize) -> f64 {
    if bucket == 0 {
        return 0.0;
    }
    let key = FIRST_KEY + u64::try_from(bucket).unwrap_or(0);
    let bucket_start = key << DROPPED_BITS;
    let half_bucket: u64 = 1 << (DROPPED_BITS - 1);
    f64::from_bits(bucket_start | half_bucket)
}

/// How many of the 52 mantissa bits of a float are dropped, so that three remain to pick a bucket.
const DROPPED_BITS: u32 = 49;
/// The exponent and top three mantissa bits of 2^-20, the float at which the first histogram bucket
/// starts. That bucket also holds all smaller values (in milliseconds: below about a nanosecond).
const FIRST_KEY: u64 = (EXPONENT_BIAS - 20) << 3;
/// A float stores its exponent with this number added.
const EXPONENT_BIAS: u64 = 1023;
/// The buckets cover 50 powers of two, up to 2^30 milliseconds, which is twelve days.
const BUCKETS: usize = 50 * 8;
