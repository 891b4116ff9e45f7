//! Compact texts that similar rows share: metadata, tags, and fields that only clients read.
//!
//! A `BTreeMap` takes the memory of eleven pairs even for one pair, and most maps of a catalog have
//! one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};
use tribune_ordering::CollectOrdered;

/// A short string. It is stored inline up to 15 bytes, and shared by its clones above that.
/// The encoding is that of a `String`.
pub type Text = ecow::EcoString;

/// Tags as sent.
pub type Tags = Arc<[String]>;

/// The registered fields that the state does not use, as a JSON object with the names of the API.
/// Empty if all of them have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OtherFields(pub Arc<str>);

impl OtherFields {
    /// The fields in which a value differs from its type's default.
    pub fn of<T: Default + PartialEq + Serialize>(value: &T) -> OtherFields {
        let default = T::default();
        if *value == default {
            return OtherFields::default();
        }
        let members = |value: &T| match serde_json::to_value(value) {
            Ok(Value::Object(members)) => members,
            _ => Map::new(),
        };
        let mut fields = members(value);
        let default = members(&default);
        fields.retain(|name, member| default.get(name) != Some(member));
        OtherFields(Value::Object(fields).to_string().into())
    }

    /// A value with these fields and no others.
    // Other crates then use the decoders of this one, instead of compiling their own.
    #[inline(never)]
    pub fn read<T: Default + DeserializeOwned>(&self) -> T {
        if self.0.is_empty() {
            return T::default();
        }
        serde_json::from_slice(self.0.as_bytes()).unwrap_or_default()
    }

    /// As [`OtherFields::read`], for a type in which the names of these fields begin with `prefix`.
    pub(crate) fn read_as<T: Default + DeserializeOwned>(&self, prefix: &str) -> T {
        if self.0.is_empty() {
            return T::default();
        }
        let members: Map<String, Value> = self.read();
        let members = members
            .into_iter()
            .map(|(name, value)| (format!("{prefix}{name}"), value));
        // Through a string, since `from_value` compiles a second decoder for every nested type.
        let text = members.collect::<Value>().to_string();
        serde_json::from_slice(text.as_bytes()).unwrap_or_default()
    }
}

/// The name of this field in serialised rows, where filters search it. It is the last field.
pub(crate) const OTHER_FIELDS: &str = "*";

/// Pairs of texts, ascending by unique key. Clones share the memory. The encoding is that of a
/// `BTreeMap`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TextMap(Arc<[(Box<str>, Box<str>)]>);

impl TextMap {
    /// The text under a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        let at = self
            .0
            .binary_search_by(|(name, _)| name.as_ref().cmp(key))
            .ok()?;
        self.0.get(at).map(|(_, text)| text.as_ref())
    }

    /// The pairs, ascending by key.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> + Clone {
        self.0
            .iter()
            .map(|(key, text)| (key.as_ref(), text.as_ref()))
    }

    /// True if there is no pair.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<BTreeMap<String, String>> for TextMap {
    fn from(map: BTreeMap<String, String>) -> TextMap {
        TextMap(
            map.into_iter()
                .map(|(key, text)| (key.into(), text.into()))
                .collect(),
        )
    }
}

impl From<&TextMap> for BTreeMap<String, String> {
    fn from(map: &TextMap) -> BTreeMap<String, String> {
        map.iter()
            .map(|(key, text)| (key.to_owned(), text.to_owned()))
            .collect_map()
    }
}

impl fmt::Debug for TextMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for TextMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for TextMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TextMap, D::Error> {
        BTreeMap::<String, String>::deserialize(deserializer).map(TextMap::from)
    }
}

/// Lets `value` share the memory of `other` if they are equal.
pub(crate) fn share<T: ?Sized + PartialEq>(value: &mut Arc<T>, other: &Arc<T>) {
    if value == other {
        value.clone_from(other);
    }
}

/// The same for optional values.
pub(crate) fn share_some<T: ?Sized + PartialEq>(
    value: &mut Option<Arc<T>>,
    other: Option<&Arc<T>>,
) {
    if let (Some(value), Some(other)) = (value, other) {
        share(value, other);
    }
}

/// The same for pairs of texts.
pub(crate) fn share_map(value: &mut Option<TextMap>, other: Option<&TextMap>) {
    if let (Some(value), Some(other)) = (value, other) {
        share(&mut value.0, &other.0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::strings_like;

    proptest! {
        #[test]
        fn it_reads_and_is_encoded_as_a_map(
            map in prop::collection::btree_map(
                strings_like("[aBé😀]{0,4}"),
                strings_like("[ -~é]{0,32}"),
                0..40,
            ),
            key in "[aBé😀]{0,4}",
        ) {
            let compact = TextMap::from(map.clone());
            prop_assert_eq!(BTreeMap::from(&compact), map.clone());
            prop_assert_eq!(compact.get(&key), map.get(&key).map(String::as_str));
            for (key, text) in &map {
                prop_assert_eq!(compact.get(key), Some(text.as_str()));
            }
            prop_assert_eq!(compact.is_empty(), map.is_empty());
            let bytes = postcard::to_allocvec(&map).unwrap();
            prop_assert_eq!(&postcard::to_allocvec(&compact).unwrap(), &bytes);
            prop_assert_eq!(postcard::from_bytes::<TextMap>(&bytes).unwrap(), compact);
        }
    }

    #[test]
    fn equal_texts_are_shared() {
        let map = || {
            Some(TextMap::from(BTreeMap::from([(
                "version".to_owned(),
                "1".to_owned(),
            )])))
        };
        let mut value = map();
        let other = map();
        share_map(&mut value, other.as_ref());
        assert!(Arc::ptr_eq(&value.unwrap().0, &other.unwrap().0));
        let mut value: Option<Tags> = Some(["a".to_owned()].into());
        let other: Option<Tags> = Some(["b".to_owned()].into());
        share_some(&mut value, other.as_ref());
        assert_eq!(value.as_deref(), Some(&["a".to_owned()][..]));
    }
}
