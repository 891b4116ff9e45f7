//! Finds the fields that differ between two registrations, and formats them for the log.

use serde::Serialize;
use serde_json::{Map, Value};
use tribune_sorted::SortedSet;

/// A field with its old and its new value. A value that is absent is null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedField {
    /// The field's name in the HTTP API.
    pub name: String,
    pub old: Value,
    pub new: Value,
}

/// Returns the fields that differ between `old` and `new`, sorted by name.
pub fn changed_fields<T: Serialize + ?Sized>(old: &T, new: &T) -> Vec<ChangedField> {
    let old = json_fields(old);
    let new = json_fields(new);
    let names: SortedSet<&String> = old.keys().chain(new.keys()).collect();
    names
        .into_iter()
        .map(|name| ChangedField {
            name: name.clone(),
            old: old.get(name).cloned().unwrap_or(Value::Null),
            new: new.get(name).cloned().unwrap_or(Value::Null),
        })
        .filter(|field| field.old != field.new)
        .collect()
}

/// Returns the fields of a service's or check's registration as a flat JSON map.
///
/// A catalog row stores the fields that Tribune does not interpret as one JSON string, under
/// `PACKED_FIELDS_KEY`. This function expands that string into ordinary fields.
fn json_fields<T: Serialize + ?Sized>(registration: &T) -> Map<String, Value> {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(registration) else {
        return Map::new();
    };
    if let Some(Value::String(packed)) = fields.remove(PACKED_FIELDS_KEY)
        && let Ok(Value::Object(unpacked)) = serde_json::from_slice(packed.as_bytes())
    {
        fields.extend(unpacked);
    }
    fields
}

/// A catalog row of a service or check keeps the API fields that only clients use in a single JSON
/// string. This is the key of that string when the row is serialized, and must match the row's
/// `#[serde(rename)]`.
const PACKED_FIELDS_KEY: &str = "*";

impl ChangedField {
    /// Formats the change as in `Port: 80 -> 81`. Nested settings, such as a proxy's, may contain
    /// passwords, so only the name of such a field is shown.
    pub fn to_text(&self) -> String {
        let is_nested = self.old.is_object() || self.new.is_object();
        if is_nested && !LOGGABLE_OBJECTS.contains(&self.name.as_str()) {
            return self.name.clone();
        }
        format!(
            "{}: {} -> {}",
            self.name,
            short_text(&self.old),
            short_text(&self.new)
        )
    }
}

/// The nested fields whose values may be logged. They hold no secrets, because they are meant for
/// every client of the catalog.
const LOGGABLE_OBJECTS: [&str; 3] = ["Meta", "TaggedAddresses", "Weights"];

/// The maximum length of one value in a log line. A service may have thousands of tags.
const VALUE_CHARS_MAX: usize = 100;

fn short_text(value: &Value) -> String {
    let mut text = value_text(value);
    if let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) {
        text.truncate(end);
        text.push_str("...");
    }
    text
}

/// Formats a value without JSON's quotes and brackets.
fn value_text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) if text.is_empty() => "none".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) => join_or_none(values.iter().map(value_text).collect()),
        Value::Object(fields) => join_or_none(
            fields
                .iter()
                .map(|(name, value)| format!("{name}={}", value_text(value)))
                .collect(),
        ),
        other => other.to_string(),
    }
}

fn join_or_none(parts: Vec<String>) -> String {
    if parts.is_empty() {
        "none".to_owned()
    } else {
        parts.join(",")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tribune_state::catalog::ServiceRow;
    use tribune_state::{OtherFields, Tags};

    use super::*;

    #[test]
    fn only_what_differs_is_shown() {
        let old = ServiceRow {
            id: "web1".into(),
            port: 80,
            ..ServiceRow::default()
        };
        let new = ServiceRow {
            port: 81,
            tags: Some(Tags::from(vec!["a".to_owned(), "b".to_owned()])),
            meta: Some(BTreeMap::from([("v".to_owned(), "2".to_owned())]).into()),
            other: OtherFields(r#"{"EnableTagOverride":true}"#.into()),
            ..old.clone()
        };
        let texts: Vec<_> = changed_fields(&old, &new)
            .iter()
            .map(ChangedField::to_text)
            .collect();
        let expected = [
            "EnableTagOverride: none -> true",
            "Meta: none -> v=2",
            "Port: 80 -> 81",
            "Tags: none -> a,b",
        ];
        assert_eq!(texts, expected);
        assert_eq!(changed_fields(&new, &new), []);
    }

    #[test]
    fn no_line_has_a_password_or_a_long_value() {
        let proxy = |password| format!(r#"{{"Proxy":{{"Config":{{"password":"{password}"}}}}}}"#);
        let old = ServiceRow {
            other: OtherFields(proxy("one").into()),
            ..ServiceRow::default()
        };
        let new = ServiceRow {
            other: OtherFields(proxy("two").into()),
            tags: Some(Tags::from(vec!["\u{fc}".repeat(70), "b".repeat(70)])),
            ..old.clone()
        };
        let tags = format!(
            "Tags: none -> {},{}...",
            "\u{fc}".repeat(70),
            "b".repeat(29)
        );
        let texts = |old, new| -> Vec<_> {
            changed_fields(old, new)
                .iter()
                .map(ChangedField::to_text)
                .collect()
        };
        assert_eq!(texts(&old, &new), ["Proxy", &tags]);
        assert_eq!(texts(&old, &ServiceRow::default()), ["Proxy"]);
    }
}
