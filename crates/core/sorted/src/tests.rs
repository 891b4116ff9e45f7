//! Compares the map and the set with those of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proptest::prelude::*;

use crate::map::CHUNK_ENTRIES_MAX;
use crate::{SortedMap, SortedSet};

/// Enough keys for several chunks, and few enough that steps often meet the same key.
const KEYS: u32 = 400;

#[derive(Clone, Copy, Debug)]
enum Step {
    Insert,
    Increment,
    Remove,
    PopFirst,
    RemoveFollowing,
    RetainLower,
    RetainMultiples,
}

fn steps() -> impl Strategy<Value = Vec<(Step, u32)>> {
    let step = prop_oneof![
        20 => Just(Step::Insert),
        20 => Just(Step::Increment),
        10 => Just(Step::Remove),
        5 => Just(Step::PopFirst),
        2 => Just(Step::RemoveFollowing),
        1 => Just(Step::RetainLower),
        2 => Just(Step::RetainMultiples),
    ];
    prop::collection::vec((step, 0..KEYS), 0..40)
}

fn apply(step: Step, key: u32, map: &mut SortedMap<u32, u32>, model: &mut BTreeMap<u32, u32>) {
    match step {
        Step::Insert => assert_eq!(map.insert(key, 0), model.insert(key, 0)),
        Step::Increment => {
            *map.entry(key).or_default() += 1;
            *model.entry(key).or_default() += 1;
        }
        Step::Remove => assert_eq!(map.remove(&key), model.remove(&key)),
        Step::PopFirst => assert_eq!(map.pop_first(), model.pop_first()),
        Step::RemoveFollowing => {
            let matches = |other: &u32, _: &mut u32| (key..key + 150).contains(other);
            assert!(map.remove_if(matches).eq(model.extract_if(.., matches)));
        }
        Step::RetainLower => {
            map.retain(|other, _| *other < key);
            model.retain(|other, _| *other < key);
        }
        Step::RetainMultiples => {
            // Changing the value shows whether each entry is visited exactly once.
            let is_kept = |other: &u32, value: &mut u32| {
                *value += 1;
                other.is_multiple_of(key % 8 + 2)
            };
            map.retain(is_kept);
            model.retain(is_kept);
        }
    }
    check_chunk_lengths(map);
}

fn chunk_lengths(map: &SortedMap<u32, u32>) -> Vec<usize> {
    map.iter().chunks.iter().map(Vec::len).collect()
}

fn check_chunk_lengths(map: &SortedMap<u32, u32>) {
    let lengths = chunk_lengths(map);
    assert!(
        lengths
            .iter()
            .all(|length| (1..=CHUNK_ENTRIES_MAX).contains(length)),
        "{lengths:?}"
    );
    for neighbours in lengths.windows(2) {
        assert!(
            neighbours[0] + neighbours[1] > CHUNK_ENTRIES_MAX / 2,
            "{lengths:?}"
        );
    }
}

fn compare_at(key: u32, map: &SortedMap<u32, u32>, model: &BTreeMap<u32, u32>) {
    assert_eq!(map.get_key_value(&key), model.get_key_value(&key));
    assert_eq!(
        map.last_where(|other| *other <= key),
        model.range(..=key).next_back()
    );
    for start in [Included(key), Excluded(key), Unbounded] {
        let expected = model.range((start, Unbounded));
        assert!(map.iter_from(start.as_ref()).take(2).eq(expected.take(2)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_map_agrees_with_the_standard_library(
        keys in prop::collection::vec(0..KEYS, 0..500),
        steps in steps(),
    ) {
        let mut map = SortedMap::new();
        let mut model = BTreeMap::new();
        for key in keys {
            apply(Step::Increment, key, &mut map, &mut model);
        }
        for (step, key) in steps {
            apply(step, key, &mut map, &mut model);
            prop_assert_eq!(map.len(), model.len());
        }
        for key in 0..KEYS {
            compare_at(key, &map, &model);
        }
        prop_assert!(map.iter().eq(model.iter()));
        prop_assert!(map.iter_mut().eq(model.iter_mut()));
        prop_assert!(map.into_iter().eq(model));
    }

    #[test]
    fn the_set_agrees_with_the_standard_library(items in prop::collection::vec(0..KEYS, 0..500)) {
        let mut set = SortedSet::new();
        let mut model = BTreeSet::new();
        for item in items {
            let is_new = set.insert(item);
            prop_assert_eq!(is_new, model.insert(item));
            if !is_new {
                prop_assert_eq!(set.remove(&(item / 2)), model.remove(&(item / 2)));
            }
        }
        prop_assert_eq!(set.first(), model.first());
        prop_assert!(set.into_iter().eq(model));
    }
}

#[test]
fn ascending_keys_fill_their_chunks() {
    let map: SortedMap<u32, u32> = (0..200).map(|key| (key, 0)).collect();
    assert_eq!(chunk_lengths(&map), [64, 64, 64, 8]);
}

#[test]
fn a_few_lasting_entries_share_their_chunks() {
    let ascending: Vec<u32> = (0..6400).collect();
    let descending: Vec<u32> = (0..6400).rev().collect();
    for order_of_removal in [ascending, descending] {
        let mut map: SortedMap<u32, u32> = (0..6400).map(|key| (key, 0)).collect();
        for key in order_of_removal {
            if !key.is_multiple_of(64) {
                map.remove(&key);
            }
        }
        assert!(map.keys().copied().eq((0..6400).step_by(64)));
        check_chunk_lengths(&map);
    }
}

#[test]
fn the_order_of_insertion_does_not_affect_equality() {
    let ascending: SortedSet<u32> = (0..KEYS).collect();
    let descending: SortedSet<u32> = (0..KEYS).rev().collect();
    assert_eq!(ascending, descending);
}

#[test]
fn a_map_has_the_bytes_of_a_standard_one_and_reads_entries_in_any_order() {
    for count in [0, 1, 2 * KEYS] {
        let entries: Vec<_> = (0..count)
            .map(|number| (number * 7 % KEYS, number))
            .collect();
        let mut model = BTreeMap::new();
        model.extend(entries.clone());
        // A list of pairs has the encoding of a map, here with repeated and unordered keys.
        let unordered = postcard::to_vec(&entries).unwrap();
        let map: SortedMap<u32, u32> = postcard::from_bytes(&unordered).unwrap();
        assert!(model.iter().all(|(key, value)| map[key] == *value));
        assert_eq!(postcard::to_vec(&map), postcard::to_vec(&model));
    }
}

#[test]
fn a_map_with_one_large_entry_has_no_unused_room() {
    let map = SortedMap::from_iter([(0_u32, [0_u8; 500])]);
    assert_eq!(map.iter().chunks[0].capacity(), 1);
}
