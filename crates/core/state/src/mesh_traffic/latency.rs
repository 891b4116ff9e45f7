//! The times that calls took, as a small histogram. Histograms can be added together.
//!
//! Each doubling of the time has four buckets, so a quantile is off by an eighth at most.
//!
//! The times from 0 to 7 µs have one bucket each. After that, the width of a bucket doubles every
//! four buckets: 8 to 11 are 2 µs wide and cover 8..16 µs, 12 to 15 cover 16..32 µs, and so on.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How many buckets share the times between one power of two and the next.
const BUCKETS_PER_DOUBLING: u32 = 4;

/// A sparse histogram: a `(bucket, calls)` pair for each non-empty bucket, the fastest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Latencies(Vec<(u8, u32)>);

impl Latencies {
    /// The number of buckets. The last bucket ends at 71 minutes, and also counts all longer times.
    pub const BUCKETS: u8 = 124;

    /// Returns the number of the bucket that counts a call of this duration.
    #[inline]
    pub fn bucket_of(time: Duration) -> u8 {
        let us = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        // Long durations go into wider buckets. The buckets for the shortest durations are 1 µs
        // wide, and the width then doubles every `BUCKETS_PER_DOUBLING` buckets. Find out how often
        // it has doubled for a duration of `us`.
        let doublings = (us / BUCKETS_PER_DOUBLING).max(1).ilog2();
        let time_in_widths = us >> doublings;
        u8::try_from(doublings * BUCKETS_PER_DOUBLING + time_in_widths).unwrap_or(Self::BUCKETS - 1)
    }

    pub fn add(&mut self, bucket: u8, calls: u32) {
        let bucket = bucket.min(Self::BUCKETS - 1);
        match self.0.iter_mut().find(|(stored, _)| *stored == bucket) {
            Some((_, sum)) => *sum = sum.saturating_add(calls),
            None if calls == 0 => {}
            None => {
                // The leader holds many thousands of histograms, so spare capacity would add up.
                self.0.reserve_exact(1);
                let position = self.0.partition_point(|(stored, _)| *stored < bucket);
                self.0.insert(position, (bucket, calls));
            }
        }
    }

    /// Adds the calls of another histogram. `other` may have been received over the network, so it
    /// may contain any buckets in any order.
    pub fn merge(&mut self, other: &Latencies) {
        for &(bucket, calls) in &other.0 {
            self.add(bucket, calls);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<(u8, u32)>()
    }

    /// Returns the latency that `percent` percent of the calls did not exceed, or `None` if there
    /// were no calls.
    pub fn percentile_us(&self, percent: u64) -> Option<u32> {
        let total: u64 = self.0.iter().map(|(_, calls)| u64::from(*calls)).sum();
        let rank = (total * percent).div_ceil(100);
        let mut calls_so_far = 0;
        for &(bucket, calls) in &self.0 {
            calls_so_far += u64::from(calls);
            if calls_so_far >= rank {
                return Some(middle_us(bucket));
            }
        }
        None
    }
}

/// Returns the latency in the middle of a bucket, in microseconds.
fn middle_us(bucket: u8) -> u32 {
    let bucket = u32::from(bucket.min(Latencies::BUCKETS - 1));
    let doublings = (bucket / BUCKETS_PER_DOUBLING).saturating_sub(1);
    let width_us: u32 = 1 << doublings;
    let start_in_widths = bucket - doublings * BUCKETS_PER_DOUBLING;
    start_in_widths * width_us + width_us / 2
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn histogram(times_us: &[u32]) -> Latencies {
        let mut latencies = Latencies::default();
        for us in times_us {
            latencies.add(Latencies::bucket_of(Duration::from_micros((*us).into())), 1);
        }
        latencies
    }

    /// Generates latencies of every order of magnitude.
    fn times_us() -> impl Strategy<Value = Vec<u32>> {
        let time = (any::<u32>(), 0..32_u32).prop_map(|(bits, shift)| bits >> shift);
        prop::collection::vec(time, 1..200)
    }

    proptest! {
        #[test]
        fn a_percentile_is_within_an_eighth_of_the_exact_one(
            mut times in times_us(),
            percent in 1..=100_usize,
        ) {
            let found = histogram(&times).percentile_us(percent as u64).unwrap();
            times.sort_unstable();
            let exact = times[(times.len() * percent).div_ceil(100) - 1];
            prop_assert!(found.abs_diff(exact) <= exact / 8, "{found} for {exact}");
        }

        #[test]
        fn merging_equals_counting_together(first in times_us(), second in times_us()) {
            let mut merged = histogram(&first);
            merged.merge(&histogram(&second));
            prop_assert_eq!(merged, histogram(&[first, second].concat()));
        }

        #[test]
        fn any_buckets_from_outside_merge_into_a_valid_histogram(sent: Vec<(u8, u32)>) {
            let mut merged = Latencies::default();
            merged.merge(&Latencies(sent));
            prop_assert!(merged.0.is_sorted_by(|one, next| one.0 < next.0));
            prop_assert!(merged.0.iter().all(|(bucket, _)| *bucket < Latencies::BUCKETS));
            prop_assert!(merged.percentile_us(50) <= merged.percentile_us(99));
        }
    }

    #[test]
    fn the_longest_time_has_a_bucket_and_no_time_has_no_percentile() {
        assert_eq!(Latencies::bucket_of(Duration::MAX), Latencies::BUCKETS - 1);
        assert_eq!(Latencies::default().percentile_us(50), None);
    }
}
