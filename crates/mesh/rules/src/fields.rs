//! Reads the fields of JSON whose types the schema has checked. A missing one has its zero value.

use serde_json::Value;
use tribune_api::duration::GoDuration;

/// A path has dots between its names.
pub trait Fields {
    fn at(&self, path: &str) -> &Value;
    /// An object without the list in which HCL may have wrapped it.
    fn block(&self) -> &Value;
    /// A field of free settings, in any case and with or without underscores.
    fn setting(&self, name: &str) -> &Value;
    fn text(&self, path: &str) -> &str;
    fn list(&self, path: &str) -> &[Value];
    fn texts(&self, path: &str) -> Vec<&str>;
    fn pairs(&self, path: &str) -> Vec<(&str, &Value)>;
    /// Free settings may have a number as a string.
    fn number(&self, path: &str) -> u64;
    fn duration(&self, path: &str) -> GoDuration;
    /// True unless the field, and all that it contains, is zero.
    fn has(&self, path: &str) -> bool;
    fn set(&mut self, name: &str, value: Value);
}

impl Fields for Value {
    fn at(&self, path: &str) -> &Value {
        path.split_terminator('.').fold(self, |value, name| value.get(name).unwrap_or(&Value::Null))
    }

    fn block(&self) -> &Value {
        self.list("").first().unwrap_or(self)
    }

    fn setting(&self, name: &str) -> &Value {
        let mut all = self.block().pairs("").into_iter();
        all.find(|(key, _)| key.replace('_', "").eq_ignore_ascii_case(name))
            .map_or(&Value::Null, |(_, it)| it)
    }

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn list(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }

    fn texts(&self, path: &str) -> Vec<&str> {
        self.list(path).iter().filter_map(Value::as_str).collect()
    }

    fn pairs(&self, path: &str) -> Vec<(&str, &Value)> {
        self.at(path).as_object().into_iter().flatten().map(|(name, it)| (&**name, it)).collect()
    }

    fn number(&self, path: &str) -> u64 {
        self.at(path).as_u64().or_else(|| self.text(path).parse().ok()).unwrap_or_default()
    }

    fn duration(&self, path: &str) -> GoDuration {
        self.at(path)
            .as_i64()
            .map(GoDuration)
            .or_else(|| self.text(path).parse().ok())
            .unwrap_or_default()
    }

    fn has(&self, path: &str) -> bool {
        match self.at(path) {
            Value::Null => false,
            Value::Bool(is_set) => *is_set,
            Value::Number(number) => number.as_f64() != Some(0.0),
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => fields.values().any(|field| field.has("")),
        }
    }

    fn set(&mut self, name: &str, value: Value) {
        match self {
            Value::Object(fields) => drop(fields.insert(name.to_owned(), value)),
            _ => *self = Value::from_iter([(name, value)]),
        }
    }
}

/// The text, or the default if it is empty.
pub(crate) fn or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

/// An object without the fields that are null, false, 0 or the empty string.
pub(crate) fn object(fields: Vec<(&str, Value)>) -> Value {
    fields.into_iter().filter(|(_, it)| it.is_object() || it.has("")).collect()
}
