//! The ordered map: a sorted list of entries, split into chunks so that an insertion moves only a
//! few entries.
//!
//! Invariants: no chunk is empty, the keys ascend within each chunk and from chunk to chunk, and
//! two neighbouring chunks together have more entries than half of a full one.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::{Bound, Index};
use std::{fmt, mem, vec};

use crate::iter::{IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Values, ValuesMut};

/// The maximum number of entries in a chunk. Larger chunks would make each insertion or removal
/// shift more entries. Smaller chunks would lengthen the list of chunks, which has to be shifted
/// whenever a chunk is added or removed.
pub(crate) const CHUNK_ENTRIES_MAX: usize = 64;

/// From this size of an entry, unused room costs more than an allocation for the second entry.
const LARGE_ENTRY_BYTES_MIN: usize = 128;

/// A map that iterates in the order of its keys.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// Where an entry is, or where it would be inserted. The default is the start of the map.
#[derive(Clone, Copy, Default)]
struct Position {
    chunk: usize,
    offset: usize,
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        SortedMap {
            chunks: Vec::new(),
            len: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries, and frees all memory.
    pub fn clear(&mut self) {
        *self = SortedMap::new();
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok(at) = self.search(key) else {
            return None;
        };
        let (_key, value) = self.entry_at(at);
        Some(value)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Ok(at) = self.search(key) else {
            return None;
        };
        Some(self.entry_at(at))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok(at) = self.search(key) else {
            return None;
        };
        Some(self.value_at_mut(at))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// Returns the last entry for whose key `is_low` returns true. If `is_low` is true for a key,
    /// it must be true for all smaller keys.
    pub fn last_where(&self, is_low: impl Fn(&K) -> bool) -> Option<(&K, &V)> {
        let compare = |key: &K| {
            if is_low(key) {
                Ordering::Less
            } else {
                Ordering::Greater
            }
        };
        // `compare` never returns `Equal`, so the search ends just after the last key for which
        // `is_low` is true.
        let (Ok(at) | Err(at)) = self.search_by(compare);
        // The wanted entry is the one just before `at`, in the same chunk. `search_by` picks a
        // later chunk only if that chunk's first key satisfies the predicate `is_low`. So the
        // offset is 0 only if no key in the map satisfies it.
        let offset = at.offset.checked_sub(1)?;
        Some(self.entry_at(Position { offset, ..at }))
    }

    /// Inserts an entry, and returns the previous value of the key, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V>
    where
        K: Ord,
    {
        match self.search::<K>(&key) {
            Ok(at) => Some(mem::replace(self.value_at_mut(at), value)),
            Err(at) => {
                self.insert_at(at, key, value);
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V>
    where
        K: Ord,
    {
        let found = self.search::<K>(&key);
        Entry {
            map: self,
            key,
            found,
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(mut at) = self.search(key) else {
            return None;
        };
        Some(self.remove_at(&mut at).1)
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() {
            None
        } else {
            Some(self.remove_at(&mut Position::default()))
        }
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(&K, &mut V) -> bool) {
        self.remove_each(&mut |key, value| !is_kept(key, value), &mut |_| {});
    }

    /// Removes the matching entries and returns them in key order. The entries are removed even if
    /// the returned iterator is never used.
    pub fn remove_if(
        &mut self,
        mut matches: impl FnMut(&K, &mut V) -> bool,
    ) -> vec::IntoIter<(K, V)> {
        let mut removed = Vec::new();
        self.remove_each(&mut matches, &mut |entry| removed.push(entry));
        removed.into_iter()
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter {
            entries: &[],
            chunks: &self.chunks,
        }
    }

    /// Iterates from a lower bound to the end of the map.
    pub fn iter_from<Q: Ord + ?Sized>(&self, start: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = start else {
            return self.iter();
        };
        let at = match self.search(key) {
            Ok(at) if matches!(start, Bound::Excluded(_)) => Position {
                offset: at.offset + 1,
                ..at
            },
            Ok(at) | Err(at) => at,
        };
        match &self.chunks[at.chunk..] {
            [first, chunks @ ..] => Iter {
                entries: &first[at.offset..],
                chunks,
            },
            // The map is empty.
            [] => self.iter(),
        }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut {
            entries: Default::default(),
            chunks: self.chunks.iter_mut(),
        }
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.iter())
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut(self.iter_mut())
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys(self.into_iter())
    }

    pub fn into_values(self) -> IntoValues<K, V> {
        IntoValues(self.into_iter())
    }

    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        self.search_by(|other| Q::cmp(<K as Borrow<Q>>::borrow(other), key))
    }

    /// Returns `Ok` with the position of a key, or `Err` with the position at which to insert it. A
    /// missing key that falls between two chunks belongs at the end of the earlier chunk, so its
    /// offset is 0 only if it is smaller than all keys in the map.
    fn search_by(&self, compare: impl Fn(&K) -> Ordering) -> Result<Position, Position> {
        let [_, later_chunks @ ..] = self.chunks.as_slice() else {
            return Err(Position::default());
        };
        // Find the last chunk whose first key is not greater than the wanted key. The first chunk
        // is the fallback and is not searched, so `later_chunks[index]` is chunk `index + 1`.
        let compare_first_key = |index: usize| {
            let (first_key, _) = &later_chunks[index].as_slice()[0];
            compare(first_key)
        };
        let chunk = match bisect(later_chunks.len(), &compare_first_key) {
            // `later_chunks[index]` starts with the wanted key.
            Ok(index) => index + 1,
            // `later_chunks[index]` would start after the wanted key, so take the chunk before it.
            Err(index) => index,
        };
        let entries = self.chunks.as_slice()[chunk].as_slice();
        match bisect(entries.len(), &|offset| compare(&entries[offset].0)) {
            Ok(offset) => Ok(Position { chunk, offset }),
            Err(offset) => Err(Position { chunk, offset }),
        }
    }

    fn entry_at(&self, at: Position) -> (&K, &V) {
        let (key, value) = &self.chunks.as_slice()[at.chunk].as_slice()[at.offset];
        (key, value)
    }

    fn value_at_mut(&mut self, at: Position) -> &mut V {
        &mut self.chunk_mut(at).as_mut_slice()[at.offset].1
    }

    fn chunk_mut(&mut self, at: Position) -> &mut Vec<(K, V)> {
        &mut self.chunks.as_mut_slice()[at.chunk]
    }

    /// Inserts an entry and returns its position, which may differ from `at` if a chunk was split.
    fn insert_at(&mut self, mut at: Position, key: K, value: V) -> Position {
        if self.is_empty() {
            // A vector would start with room for four entries, but many maps only ever have one.
            let is_large = size_of::<(K, V)>() >= LARGE_ENTRY_BYTES_MIN;
            let capacity = if is_large { 1 } else { 4 };
            self.chunks.insert(0, Vec::with_capacity(capacity));
        } else if self.chunk_mut(at).len() == CHUNK_ENTRIES_MAX {
            at = self.split_full_chunk(at);
        }
        self.chunk_mut(at).insert(at.offset, (key, value));
        self.len += 1;
        at
    }

    /// Splits the full chunk that contains `at`, to make room for an entry there. Returns where
    /// that entry belongs after the split.
    fn split_full_chunk(&mut self, at: Position) -> Position {
        // Keys often arrive in ascending order, and splitting in the middle would then leave
        // every chunk half empty. A new highest key therefore starts a new chunk.
        let is_highest = at.chunk + 1 == self.chunks.len() && at.offset == CHUNK_ENTRIES_MAX;
        let cut = if is_highest {
            CHUNK_ENTRIES_MAX
        } else {
            CHUNK_ENTRIES_MAX / 2
        };
        let upper_part = self.chunk_mut(at).split_off(cut);
        self.chunks.insert(at.chunk + 1, upper_part);
        if at.offset < cut {
            return at;
        }
        Position {
            chunk: at.chunk + 1,
            offset: at.offset - cut,
        }
    }

    /// Removes an entry. If that merges chunks, `at` is updated so that a scan can continue there.
    fn remove_at(&mut self, at: &mut Position) -> (K, V) {
        self.len -= 1;
        let chunk = self.chunk_mut(*at);
        let entry = chunk.remove(at.offset);
        if chunk.is_empty() {
            // The removed entry was the only one in its chunk, so `at.offset` is 0. Once the empty
            // chunk is removed, `at` points to the start of the next chunk.
            self.chunks.remove(at.chunk);
        } else if at.chunk > 0 && self.should_merge_with_next(at.chunk - 1) {
            // The chunk is small enough to be appended to the previous chunk. Move the position
            // `at` along with the appended entries, so that a scan can continue there.
            at.chunk -= 1;
            at.offset += self.chunk_mut(*at).len();
            self.merge_with_next(at.chunk);
        } else if self.should_merge_with_next(at.chunk) {
            self.merge_with_next(at.chunk);
        }
        entry
    }

    /// Returns true if a chunk and the next one together fill at most half a chunk. Without
    /// merging, a few long-lived entries could each hold on to the memory of a full chunk.
    fn should_merge_with_next(&self, chunk: usize) -> bool {
        let chunks = self.chunks.as_slice();
        chunk + 1 < chunks.len()
            && chunks[chunk].len() + chunks[chunk + 1].len() <= CHUNK_ENTRIES_MAX / 2
    }

    fn merge_with_next(&mut self, chunk: usize) {
        let mut next = self.chunks.remove(chunk + 1);
        self.chunks.as_mut_slice()[chunk].append(&mut next);
    }

    /// Removes each entry that `matches`, and passes it to `on_removed`.
    fn remove_each(
        &mut self,
        matches: &mut dyn FnMut(&K, &mut V) -> bool,
        on_removed: &mut dyn FnMut((K, V)),
    ) {
        let mut at = Position::default();
        while at.chunk < self.chunks.len() {
            let entries = self.chunk_mut(at).as_mut_slice();
            if at.offset == entries.len() {
                at = Position {
                    chunk: at.chunk + 1,
                    offset: 0,
                };
                continue;
            }
            let (key, value) = &mut entries[at.offset];
            if matches(key, value) {
                on_removed(self.remove_at(&mut at));
            } else {
                at.offset += 1;
            }
        }
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

/// Compares entry by entry, because equal maps may be split into chunks at different places.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

/// Panics if the map does not contain the key.
impl<K: Ord, V> Index<&K> for SortedMap<K, V> {
    type Output = V;

    #[expect(clippy::expect_used, reason = "indexing a `BTreeMap` panics too")]
    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map contains the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

/// If several entries have equal keys, the map keeps the key of the first entry and the value of
/// the last, as repeated calls of `insert` would.
impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SortedMap::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter {
            entries: Vec::new().into_iter(),
            chunks: self.chunks.into_iter(),
        }
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}

/// The place of a key in a map, whether or not the map contains it.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
    /// `Ok` with the position of the key, or `Err` with the position at which to insert it.
    found: Result<Position, Position>,
}

impl<'a, K, V> Entry<'a, K, V> {
    /// Returns the key that is stored in the map, or else the key that was passed to `entry`.
    pub fn key(&self) -> &K {
        match self.found {
            Ok(at) => self.map.entry_at(at).0,
            Err(_) => &self.key,
        }
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with_key(|_| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with_key(|_| V::default())
    }

    pub fn or_insert_with(self, make_value: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| make_value())
    }

    pub fn or_insert_with_key(self, make_value: impl FnOnce(&K) -> V) -> &'a mut V {
        let Entry { map, key, found } = self;
        let at = match found {
            Ok(at) => at,
            Err(at) => {
                let value = make_value(&key);
                map.insert_at(at, key, value)
            }
        };
        map.value_at_mut(at)
    }
}

/// Runs a binary search over the indexes `0..len`, and returns what `slice::binary_search_by`
/// would. This function is not generic, so that all maps share its machine code.
fn bisect(len: usize, compare: &dyn Fn(usize) -> Ordering) -> Result<usize, usize> {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low + (high - low) / 2;
        match compare(middle) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => high = middle,
        }
    }
    Err(low)
}
