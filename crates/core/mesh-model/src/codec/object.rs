//! The macro that declares structs with named JSON fields, and the code that decodes and encodes
//! all such structs.
//!
//! The macro only lists a struct's keys and fields, by implementing `Object`. The functions below
//! walk those lists through `dyn Object`, so they are compiled once and not for each struct.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use tribune_api::schema::is_same_field;

use super::decoder::join;
use super::{Decoder, DurationForm, Expected, Field, Opaque, Shape, Visitor};

/// Declares structs that are read from and written to JSON. The type of each field is followed by
/// its JSON key, and optionally by its [`FieldFlag`]s. Fields are encoded in the order of
/// declaration. A field looks like this: `pub port: u16 = "Port" [Always],`.
macro_rules! objects {
    ($(
        $(#[$attribute:meta])*
        pub struct $name:ident {$(
            $(#[$field_attribute:meta])*
            pub $field:ident: $type:ty = $key:literal $([$($mark:ident),+])?,
        )+}
    )+) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $($(#[$field_attribute])* pub $field: $type,)+
        }

        impl $crate::codec::Object for $name {
            fn keys(&self) -> &'static [$crate::codec::Key] {
                &[$($crate::codec::Key {
                    name: $key,
                    marks: &[$($($crate::codec::FieldFlag::$mark),+)?],
                }),+]
            }

            fn fields(&self) -> Vec<&dyn $crate::codec::Field> {
                vec![$(&self.$field),+]
            }

            fn fields_mut(&mut self) -> Vec<&mut dyn $crate::codec::Field> {
                vec![$(&mut self.$field),+]
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                $crate::codec::encode(self).serialize(out)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<$name, D::Error> {
                $crate::codec::deserialize(input)
            }
        }
    )+};
}
pub(crate) use objects;

/// A struct that `objects!` has declared. All three methods list the fields in the same order.
pub trait Object {
    fn keys(&self) -> &'static [Key];
    fn fields(&self) -> Vec<&dyn Field>;
    fn fields_mut(&mut self) -> Vec<&mut dyn Field>;
}

/// The JSON name of a field, and its flags.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    /// The flags that the field is marked with in `objects!`, such as `[Always]`.
    pub marks: &'static [FieldFlag],
}

/// A flag on a field in the `objects!` macro. It either forces the field to appear in the encoded
/// JSON, or causes a warning for users who set the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldFlag {
    /// The field is encoded even if its value is zero or empty.
    Always,
    /// The field is stored, but no proxy applies it. A user who sets it gets a warning.
    NoEffect,
    /// Only Envoy applies the field, and the built-in proxy does not. A user who sets it is warned.
    OnlyEnvoy,
}

/// The keys that the servers add to an entry in a response. The decoder ignores them, so that a
/// client can write an entry back exactly as it read it.
const COMPUTED_KEYS: [&str; 3] = ["Hash", "CreateIndex", "ModifyIndex"];

impl<T: Object> Field for T {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        decode_object(self, value, decoder);
    }

    fn encode(&self, durations: DurationForm) -> Value {
        encode_object(self, durations)
    }

    /// True if any field has a value other than zero or empty.
    fn is_set(&self) -> bool {
        has_set_field(self)
    }

    /// A nested object is encoded even if none of its fields is set. To be left out, it must be
    /// declared as an `Option`.
    fn is_shown(&self) -> bool {
        true
    }

    fn visit_fields(&self, path: &str, visit: Visitor<'_>) {
        visit_object(self, path, visit);
    }

    fn shape(&self) -> Shape {
        shape_of(self)
    }

    fn heap_bytes(&self) -> usize {
        heap_bytes_of(self)
    }
}

/// Fills the fields of `object` from a JSON object. Mistakes are collected in `decoder`.
fn decode_object(object: &mut dyn Object, value: &Value, decoder: &mut Decoder) {
    let members = decoder.members(value);
    let keys = object.keys();
    for (name, value) in &members {
        check_key(keys, name, value, decoder);
    }
    for (key, field) in keys.iter().zip(object.fields_mut()) {
        // If a key occurs in several spellings, that is a mistake, and the exact spelling wins.
        let spellings = || {
            members
                .iter()
                .filter(|(name, _)| is_same_field(name, key.name))
        };
        let exact = spellings().find(|(name, _)| *name == key.name);
        let Some((_, value)) = exact.or(spellings().next()) else {
            continue;
        };
        decoder.in_field(key.name, &mut |decoder| {
            if spellings().count() > 1 {
                decoder.expected(Expected::OneValue);
            }
            field.decode(value, decoder);
        });
    }
}

/// Records the member `name` as unknown, unless it is one of `keys` or may be ignored.
///
/// A configuration entry (`decoder.is_entry`) may have two more kinds of members: the default
/// namespace or partition, and the `COMPUTED_KEYS` that a response adds. Other JSON has no such
/// exceptions.
fn check_key(keys: &[Key], name: &str, value: &Value, decoder: &mut Decoder) {
    let matches_name = |candidate: &&str| is_same_field(candidate, name);
    // Namespaces and partitions ("tenancy") are not supported, so an entry may only name the
    // default ones.
    let tenancy = ["namespace", "partition"].into_iter().find(matches_name);
    if let Some(tenancy) = tenancy
        && decoder.is_entry
    {
        let is_default = !Opaque::is_set_in(value) || *value == "default";
        // The `Consumers` list of `exported-services` may name any partition, because its purpose
        // is to name the other partitions that may use a service.
        let is_consumer = tenancy == "partition" && decoder.is_below("Consumers");
        let is_allowed = is_default || is_consumer;
        if !is_allowed {
            decoder.unknown(name, Some(tenancy));
        }
        return;
    }
    let is_computed = decoder.is_entry && COMPUTED_KEYS.iter().any(matches_name);
    if !is_computed && !keys.iter().any(|key| matches_name(&key.name)) {
        let tenancy = None;
        decoder.unknown(name, tenancy);
    }
}

fn encode_object(object: &dyn Object, durations: DurationForm) -> Value {
    let mut members = Map::new();
    for (key, field) in object.keys().iter().zip(object.fields()) {
        if field.is_shown() || key.marks.contains(&FieldFlag::Always) {
            members.insert(key.name.to_owned(), field.encode(durations));
        }
    }
    members.into()
}

fn has_set_field(object: &dyn Object) -> bool {
    object.fields().into_iter().any(Field::is_set)
}

/// Calls `visit` for each field that is set, at any depth. Inner fields come before outer ones.
fn visit_object(object: &dyn Object, path: &str, visit: Visitor<'_>) {
    for (key, field) in object.keys().iter().zip(object.fields()) {
        if field.is_set() {
            let path = join(path, key.name);
            field.visit_fields(&path, visit);
            visit(&path, *key, field);
        }
    }
}

fn heap_bytes_of(object: &dyn Object) -> usize {
    object.fields().into_iter().map(Field::heap_bytes).sum()
}

fn shape_of(object: &dyn Object) -> Shape {
    let shapes = object.fields().into_iter().map(Field::shape);
    Shape::Object(object.keys().iter().copied().zip(shapes).collect())
}

/// Returns the paths of the fields within `root` that are set and marked with `flag`. `path` is the
/// prefix of the returned paths.
pub fn marked_paths(root: &dyn Field, path: &str, flag: FieldFlag) -> Vec<String> {
    let mut paths = Vec::new();
    root.visit_fields(path, &mut |path, key, _| {
        if key.marks.contains(&flag) {
            paths.push(path.to_owned());
        }
    });
    paths
}

/// Deserializes a struct that `objects!` has declared. An unknown key is an error, because it may
/// be one that restricts access.
pub(crate) fn deserialize<'de, T, D>(input: D) -> Result<T, D::Error>
where
    T: Field + Default,
    D: Deserializer<'de>,
{
    let mut decoder = Decoder::for_entry();
    let decoded = super::decode(&Value::deserialize(input)?, &mut decoder);
    match (decoder.mistakes.first(), decoder.unknown_keys.first()) {
        (Some(mistake), _) => Err(D::Error::custom(mistake)),
        (None, Some(key)) => Err(D::Error::custom(key)),
        (None, None) => Ok(decoded),
    }
}
