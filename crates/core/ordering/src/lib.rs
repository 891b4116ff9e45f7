//! Sorts slices, and collects into ordered maps and sets, with little machine code.
//!
//! The standard library compiles its whole sort again for each closure, and `collect` into a
//! `BTreeMap` contains such a sort. The methods here give the same order, and all their callers
//! share one sort. They are somewhat slower, so the hot paths keep the standard methods (ADR 42).
//!
//! The shared sort works on positions instead of items, so it is not generic. `sorted_positions`
//! finds the order, and `rearrange` then swaps the items into it.

#![forbid(unsafe_code)]

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Stable sorts for slices. `order` behaves like `sort`, `order_by` like `sort_by`, and so on.
pub trait Order<T> {
    fn order(&mut self)
    where
        T: Ord;

    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts by a key, which is computed again for each comparison.
    fn order_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Sorts by a key, which is computed once for each item, from the first item to the last.
    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> Order<T> for [T] {
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }

    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        if self.len() < 2 {
            return;
        }
        let keys: Vec<K> = self.iter().map(key).collect();
        let sources = sorted_positions(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }
}

/// Builds ordered collections by inserting one item after the other.
pub trait CollectOrdered: Iterator + Sized {
    /// Collects pairs into a map, like `collect` but with much less machine code. If several pairs
    /// have equal keys, the map keeps the last value, as with `collect`. Unlike `collect`, it keeps
    /// the first of the keys, which matters only for keys whose comparison ignores some of their
    /// content.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// Collects items into a set. If several items are equal, the set keeps the first, whereas
    /// `collect` keeps the last.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: Iterator> CollectOrdered for I {}

/// Returns the positions `0..len`, sorted by comparing the items at those positions.
#[inline(never)]
fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

/// Moves the item at `sources[position]` to `position`, for all positions.
#[inline(never)]
fn rearrange(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        // Follow the cycle of the permutation that begins at `start`. Each swap puts the right item
        // at `position`. The item that began at `start` moves on with each swap, until it reaches
        // the last position of the cycle, where it belongs.
        //
        // Setting `sources[position] = position` records that the right item is in place, so that
        // the outer loop does not follow the same cycle again.
        let mut position = start;
        while sources[position] != start {
            let source = sources[position];
            swap(position, source);
            sources[position] = position;
            position = source;
        }
        sources[position] = position;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Pairs with few different keys, so that many of them are equal.
    fn pairs() -> impl Strategy<Value = Vec<(u8, u8)>> {
        prop::collection::vec((0..8_u8, any::<u8>()), 0..50)
    }

    proptest! {
        #[test]
        fn sorts_agree_with_the_standard_library(pairs in pairs()) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|pair| pair.0);
            let mut by_key = pairs.clone();
            by_key.order_by_key(|pair| pair.0);
            prop_assert_eq!(&by_key, &expected);
            let mut by_cached_key = pairs.clone();
            by_cached_key.order_by_cached_key(|pair| pair.0);
            prop_assert_eq!(&by_cached_key, &expected);

            expected.sort();
            let mut whole = pairs;
            whole.order();
            prop_assert_eq!(whole, expected);
        }

        #[test]
        fn collections_agree_with_the_standard_library(pairs in pairs()) {
            let map: BTreeMap<u8, u8> = pairs.iter().copied().collect();
            prop_assert_eq!(pairs.iter().copied().collect_map(), map);
            let set: BTreeSet<(u8, u8)> = pairs.iter().copied().collect();
            prop_assert_eq!(pairs.into_iter().collect_set(), set);
        }
    }
}
