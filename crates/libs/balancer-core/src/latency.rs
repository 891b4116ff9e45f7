//! Estimates quantiles of an instance's response times in the current and the previous minute.
//! Threads record samples without taking a lock.
//!
//! There are two histograms, one for even and one for odd minutes. Each is cleared when it gets its
//! first sample in a new minute. Buckets for longer response times are wider:
//!
//! - buckets 0 to 15 are 1 µs wide, and cover 0 to 16 µs;
//! - buckets 16 to 23 are 2 µs wide, and cover 16 to 32 µs;
//! - each further group of eight buckets is twice as wide as the group before it.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

/// A *band* is a range of consecutive buckets, which is allocated at its first sample. The response
/// times of most instances fall into only one or two bands.
const BANDS: usize = 5;
const BUCKETS_PER_BAND: usize = 40;
/// The buckets cover response times of up to 134 s. Longer ones count in the last bucket.
const BUCKETS: usize = BANDS * BUCKETS_PER_BAND;
/// The histogram's buckets get wider as response times grow. Each range in which the time doubles,
/// such as 16 to 32 µs or 32 to 64 µs, is divided into this many buckets of equal width.
const BUCKETS_PER_DOUBLING: u64 = 8;

/// Histograms of the response times in the current and the previous minute.
#[derive(Debug, Default)]
pub struct Latencies([OnceLock<Box<Band>>; BANDS]);

/// A band has two sets of buckets: for the even and for the odd minute.
type Band = [Minute; 2];

/// The samples of one minute in one band.
#[derive(Debug)]
struct Minute {
    /// The minute that these buckets cover, counted from the start of the balancer.
    number: AtomicU64,
    /// The number of samples in each bucket.
    buckets: [AtomicU32; BUCKETS_PER_BAND],
}

impl Default for Minute {
    fn default() -> Minute {
        Minute {
            number: AtomicU64::new(0),
            buckets: [const { AtomicU32::new(0) }; BUCKETS_PER_BAND],
        }
    }
}

impl Minute {
    fn clear(&self) {
        for bucket in &self.buckets {
            bucket.store(0, Relaxed);
        }
    }

    /// Adds this minute's samples to `counts`, bucket by bucket.
    fn add_to(&self, counts: &mut [u64]) {
        for (count, bucket) in counts.iter_mut().zip(&self.buckets) {
            *count += u64::from(bucket.load(Relaxed));
        }
    }
}

impl Latencies {
    /// Records one response time. `now` is the time since the balancer started.
    pub fn add(&self, response_time: Duration, now: Duration) {
        let number = now.as_secs() / 60;
        let bucket = bucket_of(response_time);
        let Some(band) = self.0.get(bucket / BUCKETS_PER_BAND) else {
            return;
        };
        let [even, odd] = &**band.get_or_init(Box::default);
        let minute = if number.is_multiple_of(2) { even } else { odd };
        // The first thread to see a new minute clears its buckets. A sample that another thread
        // records at the same moment may be lost.
        if minute.number.load(Relaxed) != number {
            let previous_number = minute.number.swap(number, Relaxed);
            if previous_number != number {
                minute.clear();
            }
        }
        if let Some(count) = minute.buckets.get(bucket % BUCKETS_PER_BAND) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Returns the median and the 99th percentile of the response times. Each may be up to an
    /// eighth too high, and both are zero if there are no recent samples.
    pub fn p50_and_p99(&self, now: Duration) -> [Duration; 2] {
        let current_number = now.as_secs() / 60;
        let mut counts = [0_u64; BUCKETS];
        for (band, band_counts) in self.0.iter().zip(counts.chunks_mut(BUCKETS_PER_BAND)) {
            let Some(minutes) = band.get() else {
                continue;
            };
            for minute in minutes.as_slice() {
                let is_recent = minute.number.load(Relaxed) + 1 >= current_number;
                if is_recent {
                    minute.add_to(band_counts);
                }
            }
        }
        [50, 99].map(|percent| percentile(&counts, percent))
    }
}

/// Returns the upper bound of the bucket that contains a percentile, or zero without samples.
fn percentile(counts: &[u64; BUCKETS], percent: u64) -> Duration {
    let total: u64 = counts.iter().sum();
    if total == 0 {
        return Duration::ZERO;
    }
    let mut remaining = (total * percent).div_ceil(100);
    for (bucket, count) in counts.iter().enumerate() {
        remaining = remaining.saturating_sub(*count);
        if remaining == 0 {
            return end_of(bucket);
        }
    }
    Duration::ZERO
}

/// Returns the histogram bucket for a response time. Below 16 µs, each microsecond has its own
/// bucket. Above that, each doubling of the time is divided into eight buckets.
///
/// For example, buckets 16 to 23 cover 16 to 32 µs, and buckets 24 to 31 cover 32 to 64 µs.
fn bucket_of(time: Duration) -> usize {
    let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    // The histogram's buckets are 1 µs wide below 16 µs, 2 µs wide below 32 µs, and so on. Compute
    // the exponent for `us`: its bucket is 2^`doublings` µs wide.
    let doublings = (us / BUCKETS_PER_DOUBLING).max(1).ilog2();
    let width_us = 1_u64 << doublings;
    let bucket = u64::from(doublings) * BUCKETS_PER_DOUBLING + us / width_us;
    usize::try_from(bucket).unwrap_or(BUCKETS).min(BUCKETS - 1)
}

/// Returns the exclusive upper bound of a histogram bucket. For example, bucket 26 counts the
/// response times from 40 µs up to 44 µs, so this returns 44 µs for it.
fn end_of(bucket: usize) -> Duration {
    // A bucket ends where the next one starts, so compute the start of the next bucket. The first
    // two groups of eight buckets are 1 µs wide, and the width doubles with each further group. So
    // the number of doublings is one less than the group's number, counted from 0.
    let next_bucket = u64::try_from(bucket).unwrap_or_default() + 1;
    let doublings = (next_bucket / BUCKETS_PER_DOUBLING).saturating_sub(1);
    let width_us = 1_u64 << doublings;
    Duration::from_micros((next_bucket - doublings * BUCKETS_PER_DOUBLING) * width_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_at_most_an_eighth_below_the_end_of_its_bucket() {
        for us in
            (0..100).chain((7..26).flat_map(|power| [(1 << power) - 1, 1 << power, 3 << power]))
        {
            let time = Duration::from_micros(us);
            let end = end_of(bucket_of(Duration::from_micros(us)));
            let us_max = us + us / 8 + 1;
            assert!(
                time < end && end <= Duration::from_micros(us_max),
                "{time:?} {end:?}"
            );
        }
        assert_eq!(bucket_of(Duration::MAX), BUCKETS - 1);
    }

    #[test]
    fn only_the_bands_with_samples_take_memory() {
        let latencies = Latencies::default();
        let allocated_bands = || latencies.0.iter().filter_map(OnceLock::get).count();
        assert_eq!(allocated_bands(), 0);
        for ms in [10, 20, 100] {
            latencies.add(Duration::from_millis(ms), Duration::ZERO);
        }
        assert_eq!(allocated_bands(), 1);
    }

    #[test]
    fn quantiles_are_those_of_the_last_minutes() {
        let latencies = Latencies::default();
        let ms = Duration::from_millis;
        assert_eq!(latencies.p50_and_p99(ms(0)), [Duration::ZERO; 2]);
        for number in 1..=100 {
            latencies.add(ms(number), ms(59_000));
        }
        let [p50, p99] = latencies.p50_and_p99(ms(61_000));
        assert!(
            p50 >= ms(50) && p50 < ms(57) && p99 >= ms(99) && p99 < ms(112),
            "{p50:?} {p99:?}"
        );
        latencies.add(ms(1), ms(61_000));
        assert!(latencies.p50_and_p99(ms(61_000))[0] > ms(40));
        assert_eq!(
            latencies
                .p50_and_p99(ms(121_000))
                .map(|time| time.as_millis()),
            [1, 1]
        );
        assert_eq!(latencies.p50_and_p99(ms(300_000)), [Duration::ZERO; 2]);
    }
}
