//! Decodes JSON values that the clients of one protocol send in different types. For example, a
//! port arrives as `8080` or as `"8080"`, and any field may be `null`.
//!
//! Each function is meant for `#[serde(deserialize_with = "...")]`.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

/// Decodes a string, a number or a boolean as a string. `null` becomes an empty string.
///
/// # Errors
/// If the value is a list or an object.
pub fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    scalar_text(Json::deserialize(from)?)
        .ok_or_else(|| D::Error::custom("expected a string, a number or a boolean"))
}

/// Decodes a number or a boolean, with or without quotes. `null` and `""` become `None`.
///
/// # Errors
/// If the value cannot be parsed as a `T`.
pub fn optional<'de, D: Deserializer<'de>, T: FromStr>(from: D) -> Result<Option<T>, D::Error> {
    let text = text(from)?;
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse() {
        Ok(value) => Ok(Some(value)),
        Err(_) => Err(D::Error::custom(format!("{text:?} is not valid here"))),
    }
}

/// Like [`optional`], but `null` and `""` become the default value.
///
/// # Errors
/// If the value cannot be parsed as a `T`.
pub fn parsed<'de, D: Deserializer<'de>, T: FromStr + Default>(from: D) -> Result<T, D::Error> {
    Ok(optional(from)?.unwrap_or_default())
}

/// Decodes a value for which `null` means the default.
///
/// # Errors
/// If the value is neither `null` nor a `T`.
pub fn nullable<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Decodes an object with [`text`] for each value. `null` and `""` become an empty map.
///
/// # Errors
/// If the value is not an object, or contains a list or an object.
pub fn text_map<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let entries = match Json::deserialize(from)? {
        Json::Object(entries) => entries,
        Json::Null => return Ok(BTreeMap::new()),
        Json::String(text) if text.is_empty() => return Ok(BTreeMap::new()),
        _ => return Err(D::Error::custom("expected an object")),
    };
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        let Some(value) = scalar_text(value) else {
            let message = format!("the value of {key:?} must be a string");
            return Err(D::Error::custom(message));
        };
        map.insert(key, value);
    }
    Ok(map)
}

fn scalar_text(value: Json) -> Option<String> {
    match value {
        Json::Null => Some(String::new()),
        Json::String(text) => Some(text),
        Json::Bool(_) | Json::Number(_) => Some(value.to_string()),
        Json::Array(_) | Json::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn quotes_do_not_change_a_number(number: i64) {
            let bare: Option<u16> = parsed(json!(number)).ok();
            prop_assert_eq!(bare, u16::try_from(number).ok());
            prop_assert_eq!(parsed(json!(number.to_string())).ok(), bare);
        }

        #[test]
        fn a_map_of_strings_stays_as_it_is(
            entries in prop::collection::btree_map(any::<String>(), any::<String>(), 0..8),
        ) {
            prop_assert_eq!(text_map(json!(entries)).unwrap(), entries);
        }
    }
}
