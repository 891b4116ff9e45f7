//! Samples: measured numbers, mostly milliseconds, with their quantiles.
//! There are eight buckets between two powers of two, so that the error of a quantile is at most a
//! sixteenth.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::QUANTILES;
use super::series::{Aggregate, Series, Slot, count_as_f64};

/// Records measurements. Clones share the sample.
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
        let empty = || (0..BUCKETS).map(|_| AtomicU32::new(0)).collect();
        let buckets = self.0.add(value).buckets.get_or_init(empty);
        if let Some(bucket) = buckets.get(bucket_of(value)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Estimates the `QUANTILES` of the measurements in the current and the previous reporting
/// interval, which `slots` holds. Returns `None` if there are no measurements.
pub(super) fn quantiles(slots: &[Slot; 2]) -> Option<[f64; 3]> {
    let mut sums = [0_u64; BUCKETS];
    for buckets in slots.iter().filter_map(|slot| slot.buckets.get()) {
        for (sum, bucket) in sums.iter_mut().zip(buckets) {
            *sum += u64::from(bucket.load(Ordering::Relaxed));
        }
    }
    let total: u64 = sums.iter().sum();
    if total == 0 {
        return None;
    }

    let filled = slots
        .iter()
        .map(Slot::aggregate)
        .filter(|slot| slot.count > 0);
    let (least, most) = filled
        .map(|slot| (slot.min, slot.max))
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
    Some(QUANTILES.map(|quantile| {
        let bucket = bucket_at_rank(&sums, quantile * count_as_f64(total));
        middle_of(bucket).clamp(least.min(most), most)
    }))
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
    let mut numbers = Vec::new();
    for (at, count) in buckets {
        let count = count.load(Ordering::Relaxed);
        if count > 0 {
            numbers.push((middle_of(at).clamp(min, min.max(max)), count.into()));
        }
    }
    numbers
}

/// Returns the bucket for a number, given by its exponent and the top three bits of its mantissa.
pub(super) fn bucket_of(value: f64) -> usize {
    let key = value.to_bits() >> DIGITS_DROPPED;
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
    f64::from_bits((key << DIGITS_DROPPED) | (1 << (DIGITS_DROPPED - 1)))
}

/// How many of the 52 mantissa bits of a float are dropped, so that three remain to pick a bucket.
const DIGITS_DROPPED: u32 = 49;
/// The exponent and top three mantissa bits of 2^-20, the float at which the first histogram bucket
/// starts. That bucket also holds all smaller values (in milliseconds: below about a nanosecond).
const FIRST_KEY: u64 = (1023 - 20) << 3;
/// The buckets cover 50 powers of two, up to 2^30 milliseconds, which is twelve days.
const BUCKETS: usize = 50 * 8;
