//! A serde deserializer over parsed JSON that follows the rules of Go's JSON decoder: field names
//! match in any case, and `null` gives the zero value of a type. An error names the value's path.
//!
//! The generic methods are compiled again for each type, so they only call the visitor. All other
//! work is in methods that are not generic. They use `match` instead of `map` and `map_err`, which
//! would also be compiled for each type.

use std::any::type_name;

use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Map, Value};

use super::parse::shown;
use super::path::{self, ValuePath};
use super::{DecodeError, Unknown};
use crate::schema::is_same_field;

/// Types that always ignore unknown fields: clients send more than Consul documents.
const LENIENT_TYPES: [&str; 2] = ["HealthCheckDefinition", "EnvoyExtension"];

/// Limits the memory of a decoded list, not counting what its elements allocate. The size of the
/// body does not bound it: `{}` takes two bytes as JSON, but about a thousand as a check.
const LIST_BYTES_MAX: usize = 32 << 20;

/// A parsed JSON value that is about to be decoded, and its path in the body.
pub(super) struct GoValue<'p> {
    pub value: Value,
    /// Whether unknown fields of structs are refused or ignored.
    pub unknown: Unknown,
    pub at: ValuePath<'p>,
}

impl<'p> GoValue<'p> {
    /// Builds the error for a value that does not have the Go type `wanted`.
    fn type_error(&self, wanted: &str) -> DecodeError {
        let found = match self.value {
            Value::Null => "null",
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        self.at.wrong_type(found.to_owned(), wanted)
    }

    /// Converts the value to an integer of type `N`. `wanted` is Go's name for that type.
    fn integer<N: TryFrom<i128>>(&self, wanted: &str) -> Result<N, DecodeError> {
        let integer = match &self.value {
            Value::Null => Some(0),
            Value::Number(number) => number
                .as_u64()
                .map(i128::from)
                .or_else(|| number.as_i64().map(i128::from)),
            _ => return Err(self.type_error(wanted)),
        };
        let in_range = integer.and_then(|integer| N::try_from(integer).ok());
        in_range.ok_or_else(|| self.at.wrong_type(format!("number {}", self.value), wanted))
    }

    /// Takes the elements out of a JSON array. `rust_type` is the expected type, for error
    /// messages.
    fn take_items(&mut self, rust_type: &str) -> Result<Items<'_>, DecodeError> {
        let items = match &mut self.value {
            Value::Null => Vec::new(),
            Value::Array(items) => std::mem::take(items),
            _ => return Err(self.type_error(&path::go_type(rust_type))),
        };
        Ok(Items {
            items: items.into_iter().enumerate(),
            unknown: self.unknown,
            within: &self.at,
        })
    }

    /// Takes the entries out of a JSON object. `rust_type` is the expected type, for error
    /// messages.
    fn take_entries(&mut self, rust_type: &str) -> Result<Map<String, Value>, DecodeError> {
        match &mut self.value {
            Value::Null => Ok(Map::new()),
            Value::Object(entries) => Ok(std::mem::take(entries)),
            _ => Err(self.type_error(&path::go_type(rust_type))),
        }
    }

    /// Matches the keys of a JSON object to `names`, the field names of the struct `struct_name`.
    fn into_fields(
        self,
        struct_name: &'static str,
        names: &'static [&'static str],
    ) -> Result<Fields<'p>, DecodeError> {
        let unknown = if LENIENT_TYPES.contains(&struct_name) {
            Unknown::Ignore
        } else {
            self.unknown
        };
        let matched = match self.value {
            Value::Null => Vec::new(),
            Value::Object(given) => match_fields(given, names, unknown)?,
            _ => return Err(self.type_error(struct_name)),
        };
        Ok(Fields {
            fields: matched.into_iter(),
            current: None,
            unknown,
            struct_name,
            within: self.at,
        })
    }
}

impl<'de> IntoDeserializer<'de, DecodeError> for GoValue<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines a `deserialize_*` method for each integer type, given the name of that method, the
/// visitor's method, and Go's name for the type.
macro_rules! integer_methods {
    ($($method:ident $visit:ident $wanted:literal),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            visitor.$visit(self.integer($wanted)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for GoValue<'_> {
    type Error = DecodeError;

    integer_methods!(
        deserialize_i8 visit_i8 "int8", deserialize_i16 visit_i16 "int16",
        deserialize_i32 visit_i32 "int32", deserialize_i64 visit_i64 "int",
        deserialize_u8 visit_u8 "uint8", deserialize_u16 visit_u16 "uint16",
        deserialize_u32 visit_u32 "uint32", deserialize_u64 visit_u64 "uint64"
    );

    serde::forward_to_deserialize_any! {
        f32 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let visited: Result<V::Value, DecodeError> = match self.value {
            Value::Array(_) => return self.deserialize_seq(visitor),
            Value::Object(_) => return self.deserialize_map(visitor),
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::String(text) => visitor.visit_string(text),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(whole), _) => visitor.visit_u64(whole),
                (None, Some(whole)) => visitor.visit_i64(whole),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            },
        };
        match visited {
            Ok(value) => Ok(value),
            Err(error) => Err(error.at(&self.at)),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.value {
            Value::Null => visitor.visit_bool(false),
            Value::Bool(flag) => visitor.visit_bool(flag),
            _ => Err(self.type_error("bool")),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.value {
            Value::Null => visitor.visit_f64(0.0),
            Value::Number(number) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            _ => Err(self.type_error("float64")),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.value {
            Value::Null => visitor.visit_str(""),
            Value::String(text) => visitor.visit_string(text),
            _ => Err(self.type_error("string")),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, DecodeError> {
        let items = self.take_items(type_name::<V::Value>())?;
        let visited = visitor.visit_seq(items);
        match visited {
            Ok(list) => Ok(list),
            Err(error) => Err(error.at(&self.at)),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, DecodeError> {
        let entries = self.take_entries(type_name::<V::Value>())?;
        let visited = visitor.visit_map(entries_of(entries, self.unknown, &self.at));
        match visited {
            Ok(value) => Ok(value),
            Err(error) => Err(error.at(&self.at)),
        }
    }

    // `inline(never)` saves compile time. It lets other crates reuse a struct's decoder that one of
    // their dependencies has already compiled.
    #[inline(never)]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        struct_name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_map(self.into_fields(struct_name, fields)?)
    }
}

/// Gives a visitor access to the entries of a map. This function is not generic over the visitor,
/// so it is compiled only once.
fn entries_of<'de>(
    entries: Map<String, Value>,
    unknown: Unknown,
    within: &ValuePath<'_>,
) -> impl de::MapAccess<'de, Error = DecodeError> {
    MapDeserializer::new(entries.into_iter().map(move |(key, value)| {
        (
            key.clone(),
            GoValue {
                value,
                unknown,
                at: ValuePath::Entry { within, key },
            },
        )
    }))
}

/// Gives a visitor access to the fields of a struct, one after the other.
struct Fields<'p> {
    fields: std::vec::IntoIter<(&'static str, Value)>,
    /// The field whose name was read last.
    current: Option<(&'static str, Value)>,
    unknown: Unknown,
    struct_name: &'static str,
    /// The path of the struct.
    within: ValuePath<'p>,
}

impl Fields<'_> {
    /// Moves on to the next field, and returns its name.
    fn next_name(&mut self) -> Option<&'static str> {
        self.current = self.fields.next();
        self.current.as_ref().map(|(name, _)| *name)
    }

    /// Takes the value of the field whose name `next_name` has returned last.
    fn take_value(&mut self) -> GoValue<'_> {
        let (name, value) = self.current.take().unwrap_or_default();
        let at = ValuePath::Field {
            within: &self.within,
            of: self.struct_name,
            name,
        };
        GoValue {
            value,
            unknown: self.unknown,
            at,
        }
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, DecodeError> {
        let Some(name) = self.next_name() else {
            return Ok(None);
        };
        match seed.deserialize(name.into_deserializer()) {
            Ok(key) => Ok(Some(key)),
            Err(error) => Err(error),
        }
    }

    #[inline(never)]
    fn next_value_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<T::Value, DecodeError> {
        seed.deserialize(self.take_value())
    }
}

/// Matches the keys that a client sent to the field names of a struct, and drops null values. If
/// the client sent one field under several spellings, the last one wins.
fn match_fields(
    given: Map<String, Value>,
    fields: &'static [&'static str],
    unknown: Unknown,
) -> Result<Vec<(&'static str, Value)>, DecodeError> {
    let mut matched: Vec<(&'static str, Value)> = Vec::with_capacity(fields.len());
    for (name, value) in given {
        let Some(field_name) = find_field(fields, &name) else {
            if unknown == Unknown::Refuse {
                let text = format!("json: unknown field \"{}\"", shown(&name));
                return Err(DecodeError::Other(text));
            }
            continue;
        };
        if value.is_null() {
            continue;
        }
        // `fields` includes aliases, such as `socket_path` for `SocketPath`. `is_same_field`
        // ignores underscores and case, so it equates the two.
        let earlier_spelling = matched
            .iter_mut()
            .find(|(field, _)| is_same_field(field, field_name));
        match earlier_spelling {
            Some(earlier) => *earlier = (field_name, value),
            None => matched.push((field_name, value)),
        }
    }
    Ok(matched)
}

/// Returns the field name that equals `key`, or else one that differs from it only in case.
fn find_field(fields: &[&'static str], key: &str) -> Option<&'static str> {
    let exact = fields.iter().find(|field| **field == key);
    exact
        .or_else(|| fields.iter().find(|field| field.eq_ignore_ascii_case(key)))
        .copied()
}

/// Gives a visitor access to the elements of a list, one after the other.
struct Items<'p> {
    items: std::iter::Enumerate<std::vec::IntoIter<Value>>,
    unknown: Unknown,
    /// The path of the list.
    within: &'p ValuePath<'p>,
}

impl<'p> Items<'p> {
    /// Returns the next element. `item_bytes` is the memory that one decoded element takes.
    fn advance(&mut self, item_bytes: usize) -> Result<Option<GoValue<'p>>, DecodeError> {
        let Some((number, value)) = self.items.next() else {
            return Ok(None);
        };
        let at = ValuePath::Item {
            within: self.within,
            number,
        };
        if item_bytes.saturating_mul(number + 1) > LIST_BYTES_MAX {
            return Err(DecodeError::Other(format!(
                "json: too many elements (at {})",
                at.text()
            )));
        }
        Ok(Some(GoValue {
            value,
            unknown: self.unknown,
            at,
        }))
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some(item) = self.advance(size_of::<T::Value>())? else {
            return Ok(None);
        };
        Ok(Some(seed.deserialize(item)?))
    }
}
