//! Compact strings that similar rows share: metadata, tags, and fields that only clients read.
//!
//! `TextMap` exists because a `BTreeMap` allocates space for eleven pairs even if it holds only
//! one, and most maps in a catalog hold only one.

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

/// The tags of a service instance, exactly as the client sent them.
pub type Tags = Arc<[String]>;

/// The fields of a registration that the state stores but does not use, as a JSON object with the
/// field names of the HTTP API. The string is empty if all of these fields have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OtherFields(pub Arc<str>);

impl OtherFields {
    /// Collects the fields in which `value` differs from the default of its type.
    pub fn of<T: Default + PartialEq + Serialize>(value: &T) -> OtherFields {
        let default = T::default();
        if *value == default {
            return OtherFields::default();
        }
        let to_object = |value: &T| match serde_json::to_value(value) {
            Ok(Value::Object(members)) => members,
            _ => Map::new(),
        };
        let mut fields = to_object(value);
        let default_fields = to_object(&default);
        fields.retain(|name, member| default_fields.get(name) != Some(member));
        OtherFields(Value::Object(fields).to_string().into())
    }

    /// Decodes the stored fields into a `T`, whose other fields get their defaults.
    // This function is never inlined, so that other crates call the decoders compiled in this crate
    // instead of compiling their own.
    #[inline(never)]
    pub fn read<T: Default + DeserializeOwned>(&self) -> T {
        if self.0.is_empty() {
            return T::default();
        }
        serde_json::from_slice(self.0.as_bytes()).unwrap_or_default()
    }

    /// Works like [`OtherFields::read`], but first puts `prefix` in front of each stored field
    /// name. With the prefix `Service`, for example, a stored `Proxy` is decoded as `ServiceProxy`.
    pub(crate) fn read_as<T: Default + DeserializeOwned>(&self, prefix: &str) -> T {
        if self.0.is_empty() {
            return T::default();
        }
        let members: Map<String, Value> = self.read();
        let prefixed = members
            .into_iter()
            .map(|(name, value)| (format!("{prefix}{name}"), value));
        // Encode the value as JSON text and parse it again, instead of calling
        // `serde_json::from_value`. The program already has code to parse `T` from text.
        // `from_value` would make the compiler generate more decoding code for `T` and all its
        // nested types, which enlarges the binary.
        let text = prefixed.collect::<Value>().to_string();
        serde_json::from_slice(text.as_bytes()).unwrap_or_default()
    }
}

/// A catalog row keeps the registration fields that the server does not use itself as one JSON
/// string, of type `OtherFields`. This is the field name under which the row serialises that
/// string.
///
/// It must be the row's last field. A `?filter=` expression finds a field by visiting the row's
/// fields in order. When it gets to this name, it concludes that no regular field has matched, and
/// searches the JSON instead.
pub(crate) const OTHER_FIELDS: &str = "*";

/// An immutable map from strings to strings, stored as a slice sorted by key. Clones share the
/// allocation. The map is encoded like a `BTreeMap`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TextMap(Arc<[(Box<str>, Box<str>)]>);

impl TextMap {
    pub fn get(&self, key: &str) -> Option<&str> {
        let position = self
            .0
            .binary_search_by(|(name, _)| name.as_ref().cmp(key))
            .ok()?;
        self.0.get(position).map(|(_, text)| text.as_ref())
    }

    /// Iterates over the pairs in ascending order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> + Clone {
        self.0
            .iter()
            .map(|(key, text)| (key.as_ref(), text.as_ref()))
    }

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

/// Lets `value` share the memory of `other` if both are present and equal.
pub(crate) fn share_some<T: ?Sized + PartialEq>(
    value: &mut Option<Arc<T>>,
    other: Option<&Arc<T>>,
) {
    if let (Some(value), Some(other)) = (value, other) {
        share(value, other);
    }
}

/// Lets the map `value` share the memory of `other` if both are present and equal.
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
            let bytes = postcard::to_vec(&map).unwrap();
            prop_assert_eq!(&postcard::to_vec(&compact).unwrap(), &bytes);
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
