//! The ways to select one of several instances that are equally close.

use super::hash::{GOLDEN_RATIO, hash_of, next as next_random};
use crate::target::Target;

/// Service instances that the balancer considers equally close, for example because they are all in
/// its own zone.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub targets: Vec<Target>,
    /// Each entry is the sum of the weights up to and including the target at its index.
    cumulative_weights: Vec<u64>,
    has_equal_weights: bool,
}

impl Group {
    pub fn add(&mut self, target: Target) {
        let weight = target.instance.weight;
        self.has_equal_weights = match self.targets.first() {
            Some(first) => self.has_equal_weights && first.instance.weight == weight,
            None => true,
        };
        let sum = self.cumulative_weights.last().copied().unwrap_or_default();
        self.cumulative_weights.push(sum + u64::from(weight));
        self.targets.push(target);
    }

    /// Frees spare capacity, which matters because many services have only one instance.
    pub fn shrink_to_fit(&mut self) {
        self.targets.shrink_to_fit();
        self.cumulative_weights.shrink_to_fit();
    }

    /// Scales `point` from the range of `u64` to the total weight, and returns the target whose
    /// share of the total contains it.
    fn target_at(&self, point: u64) -> Option<&Target> {
        let total_weight = u128::from(*self.cumulative_weights.last()?);
        // This computes `point / 2^64 * total_weight` in integers.
        let scaled = u64::try_from((u128::from(point) * total_weight) >> 64).ok()?;
        let index = self
            .cumulative_weights
            .partition_point(|end| *end <= scaled);
        self.targets.get(index)
    }

    /// Picks two random targets, and returns the one with fewer open requests per unit of weight.
    pub fn less_busy(&self, random: &mut u64) -> Option<&Target> {
        let one = self.target_at(next_random(random))?;
        let other = self.target_at(next_random(random))?;
        // Cross-multiplying compares the ratios of open requests to weight without a division.
        let other_load = u64::from(other.open()) * u64::from(one.instance.weight);
        let one_load = u64::from(one.open()) * u64::from(other.instance.weight);
        Some(if other_load < one_load { other } else { one })
    }

    /// Selects a target by round robin, where `turn` counts the selections. If the weights differ,
    /// the targets are interleaved, instead of each getting many requests in a row. Their shares of
    /// the traffic thus match their weights after only a few requests.
    pub fn in_turn(&self, turn: u64) -> Option<&Target> {
        if self.has_equal_weights {
            let index = usize::try_from(turn).unwrap_or_default();
            return self.targets.get(index.checked_rem(self.targets.len())?);
        }
        // Successive multiples of the golden ratio spread evenly over the range of `u64`.
        self.target_at(turn.wrapping_mul(GOLDEN_RATIO))
    }

    /// Rendezvous hashing: the target with the highest score for the key.
    ///
    /// Source: Thaler, Ravishankar, "Using name-based mappings to increase hit rates", 1998.
    pub fn by_key(&self, key: u64, can_take: impl Fn(&&Target) -> bool) -> Option<&Target> {
        let usable = self
            .targets
            .iter()
            .filter(can_take)
            .map(|target| (rendezvous_score(target, key), target));
        usable
            .max_by(|(score, _), (other_score, _)| score.total_cmp(other_score))
            .map(|(_, target)| target)
    }

    /// Returns the first target that satisfies a condition, starting at a random index and wrapping
    /// around.
    pub fn find_from_random(
        &self,
        random: u64,
        is_wanted: impl Fn(&&Target) -> bool,
    ) -> Option<&Target> {
        let count = u64::try_from(self.targets.len()).unwrap_or_default().max(1);
        let start = usize::try_from(random % count).unwrap_or_default();
        let (before, after) = self.targets.split_at(start.min(self.targets.len()));
        after.iter().chain(before).find(is_wanted)
    }
}

/// Returns a pseudo-random score that depends only on the target and the key. A target's chance of
/// having the highest score is proportional to its weight.
#[inline]
fn rendezvous_score(target: &Target, key: u64) -> f64 {
    let hash = hash_of(target.instance.id.as_bytes(), key);
    let high_bits = u32::try_from(hash >> 32).unwrap_or_default();
    // The fraction lies strictly between 0 and 1, so its logarithm is finite and negative.
    let fraction = (f64::from(high_bits) + 0.5) / U32_VALUE_COUNT;
    -f64::from(target.instance.weight) / fraction.ln()
}

/// The number of distinct `u32` values, 2^32.
const U32_VALUE_COUNT: f64 = 4_294_967_296.0;
