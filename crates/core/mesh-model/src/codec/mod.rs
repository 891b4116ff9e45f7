//! Reads and writes the JSON of the mesh. Consul accepts keys in any case or with underscores,
//! numbers as strings, and HCL blocks, and it reports all errors at once. Serde does none of this,
//! so the macro `objects!` declares each struct along with the JSON key and flags of each field.
//!
//! Invariant: `encode` produces the same bytes that earlier versions stored for the same entry.

mod containers;
mod decoder;
mod keyword;
mod object;
mod scalars;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use self::containers::NullableList;
pub use self::decoder::{Decoder, Expected, Mistake, UnknownKey};
pub(crate) use self::keyword::keywords;
pub use self::keyword::{Keyword, Word};
pub use self::object::{FieldFlag, Key, Object, marked_paths};
pub(crate) use self::object::{deserialize, objects};
pub(crate) use self::scalars::json_heap_bytes;
pub use self::scalars::{Nanos, Opaque, Percent};

/// A type that can be a field of a configuration entry, or of any struct declared by `objects!`.
pub trait Field {
    /// Decodes `value` into `self`, which must hold the default value. If `value` is invalid,
    /// `self` keeps the default, and the error is recorded in `decoder`.
    fn decode(&mut self, value: &Value, decoder: &mut Decoder);

    /// Converts the value to JSON, with durations in the given form.
    fn encode(&self, durations: DurationForm) -> Value;

    /// Returns false if the value is zero or empty, or contains only such values.
    fn is_set(&self) -> bool;

    /// Returns false if the field is omitted when the object that contains it is encoded.
    ///
    /// Some types are shown although they are not set: a nested object with only empty fields,
    /// `Some(0)`, or a map with only empty values.
    fn is_shown(&self) -> bool {
        self.is_set()
    }

    /// Calls `visit` with the path, the key and the value of each nested field that is set.
    fn visit_fields(&self, _path: &str, _visit: Visitor<'_>) {}

    /// Describes the JSON type of the field.
    fn shape(&self) -> Shape;

    /// Estimates the heap memory that the value owns, in bytes.
    fn heap_bytes(&self) -> usize {
        0
    }
}

/// A callback that receives the path, the key and the value of a field.
pub type Visitor<'a> = &'a mut dyn FnMut(&str, Key, &dyn Field);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationForm {
    /// Durations as the HTTP API shows them, which for most fields is a string with a unit.
    Text,
    /// Durations as numbers of nanoseconds, as in Consul's snapshots.
    Nanos,
}

/// Describes the JSON type of a field.
#[derive(Clone, Debug)]
pub enum Shape {
    String,
    /// One of these words.
    Keyword(Vec<&'static str>),
    Bool,
    Number,
    Duration,
    /// JSON of any form, which is stored but not interpreted.
    Opaque,
    List(Box<Shape>),
    Map(Box<Shape>),
    Object(Vec<(Key, Shape)>),
}

/// Decodes as much of `value` as possible, and records the errors in `decoder`.
pub fn decode<T: Field + Default>(value: &Value, decoder: &mut Decoder) -> T {
    let mut decoded = T::default();
    decoded.decode(value, decoder);
    decoded
}

/// Decodes JSON that was checked earlier, when it was stored. This function checks nothing itself,
/// and discards the decoder's errors.
///
/// The JSON may come from a newer version of Tribune, so unknown fields are skipped, and a field
/// whose value cannot be decoded keeps its default.
pub fn decode_checked<T: Field + Default>(value: &Value) -> T {
    decode(value, &mut Decoder::default())
}

/// Encodes a value as the HTTP API shows it.
pub fn encode(field: &dyn Field) -> Value {
    field.encode(DurationForm::Text)
}

/// Deserializes an object from a response, and ignores the fields that later versions have added.
#[derive(Clone, Debug, Default)]
pub struct Lenient<T>(pub T);

impl<'de, T: Field + Default> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Lenient<T>, D::Error> {
        Ok(Lenient(decode_checked(&Value::deserialize(input)?)))
    }
}
