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

    /// Records a number. Negative ones and NaN count as 0.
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

/// The quantiles of both slots; none without a measurement.
pub(super) fn quantiles(slots: &[Slot; 2]) -> Option<[f64; 3]> {
    let mut sums = [0_u64; BUCKETS];
    for bucket in slots.iter().filter_map(|slot| slot.buckets.get()) {
        for (sum, bucket) in sums.iter_mut().zip(bucket) {
            *sum += u64::from(bucket.load(Ordering::Relaxed));
        }
    }
    let total: u64 = sums.iter().sum();
    let filled = slots
        .iter()
        .map(Slot::aggregate)
        .filter(|slot| slot.count > 0);
    let (least, most) = filled
        .map(|slot| (slot.min, slot.max))
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
        .filter(|_| total > 0)?;
    Some(QUANTILES.map(|quantile| {
        let wanted = quantile * count_as_f64(total);
        let mut passed = 0;
        let found = sums.iter().position(|sum| {
            passed += sum;
            count_as_f64(passed) >= wanted
        });
        middle_of(found.unwrap_or(BUCKETS - 1)).clamp(least.min(most), most)
    }))
}

/// The numbers of a slot by their buckets; none for a counter.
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

/// The bucket of a number: its power of two and the first three digits after it.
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

/// Of the 52 binary digits of a float three are kept.
const DIGITS_DROPPED: u32 = 49;
/// The first bucket holds what is below 2^-20, a thousandth of a microsecond in milliseconds.
const FIRST_KEY: u64 = (1023 - 20) << 3;
/// Up to 2^30 milliseconds, which is twelve days.
const BUCKETS: usize = 50 * 8;
