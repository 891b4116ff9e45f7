//! The ways to select one of several instances that are equally close.

use super::hash::{GOLDEN_RATIO, hash_of, next};
use crate::target::Target;

/// The instances at one distance.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub targets: Vec<Target>,
    /// The sum of the weights up to each target.
    weights: Vec<u64>,
    has_equal_weights: bool,
}

impl Group {
    pub fn add(&mut self, target: Target) {
        let weight = target.instance.weight;
        let first = self.targets.first().map(|first| first.instance.weight);
        self.has_equal_weights =
            first.is_none_or(|first| self.has_equal_weights && first == weight);
        let sum = self.weights.last().copied().unwrap_or_default();
        self.weights.push(sum + u64::from(weight));
        self.targets.push(target);
    }

    /// Many services have only one instance.
    pub fn shrink_to_fit(&mut self) {
        self.targets.shrink_to_fit();
        self.weights.shrink_to_fit();
    }

    /// The target at a place in the sum of all weights; `place` is scaled to it.
    fn at(&self, place: u64) -> Option<&Target> {
        let sum = u128::from(*self.weights.last()?);
        let place = u64::try_from((u128::from(place) * sum) >> 64).ok()?;
        self.targets
            .get(self.weights.partition_point(|end| *end <= place))
    }

    /// Of two random targets, the one with fewer requests in proportion to its weight.
    pub fn less_busy(&self, random: &mut u64) -> Option<&Target> {
        let one = self.at(next(random))?;
        let other = self.at(next(random))?;
        // In proportion to the weight, without a division.
        let load = |target: &Target, other: &Target| {
            u64::from(target.open()) * u64::from(other.instance.weight)
        };
        Some(if load(other, one) < load(one, other) {
            other
        } else {
            one
        })
    }

    /// Equal targets follow each other. With weights, each turn is as far as possible from the
    /// last ones, so that shares are right after few requests.
    pub fn in_turn(&self, turn: u64) -> Option<&Target> {
        if self.has_equal_weights {
            let place = usize::try_from(turn).unwrap_or_default();
            return self.targets.get(place.checked_rem(self.targets.len())?);
        }
        self.at(turn.wrapping_mul(GOLDEN_RATIO))
    }

    /// Rendezvous hashing: the target with the highest score for the key.
    ///
    /// Source: Thaler, Ravishankar, "Using name-based mappings to increase hit rates", 1998.
    pub fn by_key(&self, key: u64, can_take: impl Fn(&&Target) -> bool) -> Option<&Target> {
        let score = |target: &Target| {
            let hash = hash_of(target.instance.id.as_bytes(), key);
            // A number above 0 and below 1.
            let part = (f64::from(u32::try_from(hash >> 32).unwrap_or_default()) + 0.5) / RANGE;
            -f64::from(target.instance.weight) / part.ln()
        };
        let usable = self
            .targets
            .iter()
            .filter(can_take)
            .map(|target| (score(target), target));
        usable
            .max_by(|one, other| one.0.total_cmp(&other.0))
            .map(|(_, target)| target)
    }

    /// The first target after a random place that satisfies a condition.
    pub fn from(&self, random: u64, is_wanted: impl Fn(&&Target) -> bool) -> Option<&Target> {
        let count = u64::try_from(self.targets.len()).unwrap_or_default().max(1);
        let start = usize::try_from(random % count).unwrap_or_default();
        let (before, after) = self.targets.split_at(start.min(self.targets.len()));
        after.iter().chain(before).find(is_wanted)
    }
}

/// The numbers of 32 bits.
const RANGE: f64 = 4_294_967_296.0;
