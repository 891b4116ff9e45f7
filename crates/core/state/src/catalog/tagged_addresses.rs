//! A compact map for the tagged addresses of an instance. An agent adds two of them to each service
//! with an IP address, and a `BTreeMap` would allocate space for eleven.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::rows::Address;
use crate::shared_strings::Text;

/// Addresses sorted by their unique tags. Clones share their memory. The serialised form is the
/// same as that of a `BTreeMap`.
// An `Arc<[_]>` would save an allocation, but would double the size of the pointer in each row.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TaggedAddresses(Arc<Vec<(Text, Address)>>);

impl TaggedAddresses {
    pub fn get(&self, tag: &str) -> Option<&Address> {
        self.0
            .get(self.position(tag).ok()?)
            .map(|(_, address)| address)
    }

    /// Iterates over the tags and their addresses, sorted by tag.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Address)> {
        self.0.iter().map(|(tag, address)| (tag.as_str(), address))
    }

    /// True if the instance has no tagged address.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds or replaces the address under a tag.
    pub(super) fn insert(&mut self, tag: &str, address: Address) {
        // The new pair replaces the range `start..end`, which is empty if the tag is new.
        let (start, end) = match self.position(tag) {
            Ok(position) => (position, position + 1),
            Err(position) => (position, position),
        };
        let before = self.0.iter().take(start);
        let after = self.0.iter().skip(end);
        let new = (Text::from(tag), address);
        *self = TaggedAddresses::from_sorted(before.chain([&new]).chain(after).cloned());
    }

    /// Returns `Ok` with the position of a tag, or `Err` with the position at which it would
    /// belong.
    fn position(&self, tag: &str) -> Result<usize, usize> {
        self.0
            .binary_search_by(|(stored, _)| stored.as_str().cmp(tag))
    }

    fn from_sorted(pairs: impl Iterator<Item = (Text, Address)>) -> TaggedAddresses {
        // Allocate the exact size, because `collect` may reserve space for at least four items.
        let (len, _) = pairs.size_hint();
        let mut sorted = Vec::with_capacity(len);
        sorted.extend(pairs);
        TaggedAddresses(Arc::new(sorted))
    }
}

impl<A: Into<Address>> From<BTreeMap<String, A>> for TaggedAddresses {
    fn from(map: BTreeMap<String, A>) -> TaggedAddresses {
        let pairs = map
            .into_iter()
            .map(|(tag, address)| (tag.into(), address.into()));
        TaggedAddresses::from_sorted(pairs)
    }
}

impl fmt::Debug for TaggedAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for TaggedAddresses {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for TaggedAddresses {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TaggedAddresses, D::Error> {
        BTreeMap::<String, Address>::deserialize(deserializer).map(TaggedAddresses::from)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;
    use crate::tests::strings_like;

    const TAG: &str = "[ab]{0,2}|a tag of more than 15 bytes";

    fn address() -> impl Strategy<Value = Address> {
        (strings_like("[0-9.]{0,20}"), any::<i64>()).prop_map(|(address, port)| Address {
            address: address.into(),
            port,
        })
    }

    proptest! {
        #[test]
        fn it_reads_changes_and_is_encoded_as_a_map(
            old in btree_map(strings_like(TAG), address(), 0..4),
            tag in TAG,
            added in address(),
        ) {
            let before = TaggedAddresses::from(old.clone());
            let (mut after, mut new) = (before.clone(), old.clone());
            after.insert(&tag, added.clone());
            new.insert(tag.clone(), added);
            for (compact, map) in [(before, old), (after, new)] {
                prop_assert_eq!(compact.get(&tag), map.get(&tag));
                prop_assert_eq!(compact.is_empty(), map.is_empty());
                prop_assert_eq!(compact.0.capacity(), map.len());
                prop_assert_eq!(format!("{compact:?}"), format!("{map:?}"));
                let bytes = postcard::to_vec(&map).unwrap();
                prop_assert_eq!(&postcard::to_vec(&compact).unwrap(), &bytes);
                prop_assert_eq!(postcard::from_bytes::<TaggedAddresses>(&bytes).unwrap(), compact);
            }
        }
    }
}
