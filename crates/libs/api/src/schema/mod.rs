//! The names and types of the fields of an API type. Configuration files, filters and hashes all
//! need that list, and copies of it would miss new fields. A type's `Deserialize` already knows it:
//! this module runs it against a deserializer that records what the type asks for.
//!
//! A deserializer can return only the value, so it leaves the type in a `found` cell. For a struct,
//! `open_struct` makes a cell per field, `dummy_values` has serde fill them, and `close_struct`
//! collects them.
//!
//! Invariant: each field is listed once, with all its names. The structs within one schema must
//! have different names.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::iter::once;

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, MapAccess, Visitor};

/// Describes the fields of a type, and of all types nested in it.
#[derive(Debug, Default)]
pub struct Schema {
    /// The type that the schema was made for.
    pub root: Type,
    objects: BTreeMap<&'static str, Vec<Field>>,
}

/// A field of an object.
#[derive(Clone, Debug)]
pub struct Field {
    /// The field's name in responses, followed by the aliases that requests may use.
    pub names: Vec<&'static str>,
    pub holds: Type,
}

/// The type of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Type {
    Bool,
    /// An integer with this minimum and this maximum.
    Whole(i128, i128),
    Float,
    Text,
    List(Box<Type>),
    /// A map from strings to values of this type.
    Map(Box<Type>),
    /// The struct with this name. [`Schema::fields`] returns its fields.
    Object(&'static str),
    /// A type with a custom `Deserialize`, such as a duration, base64 or free-form settings.
    #[default]
    Custom,
}

impl Schema {
    /// Builds the schema of `T`. Every struct in `T` must have defaults for all its fields, as the
    /// types of request bodies do.
    pub fn of<T: DeserializeOwned>() -> Schema {
        let root = Cell::default();
        let objects = RefCell::default();
        let read = T::deserialize(TypeRecorder {
            found: &root,
            objects: &objects,
        });
        assert!(
            read.is_ok(),
            "a body has defaults for all its fields: {:?}",
            read.err()
        );
        Schema {
            root: root.take(),
            objects: objects.into_inner(),
        }
    }

    /// Returns the fields of the struct named `object`, in the order in which they are serialised.
    pub fn fields(&self, object: &str) -> &[Field] {
        self.objects.get(object).map_or(&[], Vec::as_slice)
    }
}

/// A fake deserializer that discovers the structure of a type. It reads no input, and answers each
/// request of the type's `Deserialize` implementation with a default value. It records which types
/// were requested, and the `Schema` is built from those records.
#[derive(Clone, Copy)]
struct TypeRecorder<'w> {
    /// Receives the type of the value that is being deserialized, such as string or list.
    found: &'w Cell<Type>,
    /// The fields of each struct that has been met so far, by the struct's name.
    objects: &'w RefCell<BTreeMap<&'static str, Vec<Field>>>,
}

/// A field of a struct whose schema is being recorded. The field's type is not known until the
/// struct's `Deserialize` implementation asks for its value.
struct OpenField {
    /// The field's name and aliases.
    names: Vec<&'static str>,
    /// Receives the field's type when serde deserializes the field.
    found: Cell<Type>,
}

// These are helpers of `deserialize_struct`, which is generic over serde's `Visitor` and so is
// compiled once for each struct. Keeping this code outside of it means that the code is compiled
// only once.
impl<'w> TypeRecorder<'w> {
    /// Starts to record a struct, and returns the fields to visit. Returns `None` if the struct was
    /// seen before, which ends the recursion for a struct that contains itself.
    fn open_struct(
        self,
        name: &'static str,
        all_field_names: &'static [&'static str],
    ) -> Option<Vec<OpenField>> {
        self.found.set(Type::Object(name));
        if self.objects.borrow().contains_key(name) {
            return None;
        }
        self.objects.borrow_mut().insert(name, Vec::new());
        let fields = by_field(all_field_names)
            .into_iter()
            .map(|names| OpenField {
                names,
                found: Cell::default(),
            })
            .collect();
        Some(fields)
    }

    /// Returns a fake map from which serde can deserialize a struct with these `fields`. Its
    /// purpose is to learn the type of each field: when serde asks the map for a field's value, the
    /// requested type is stored in that field's `found` cell.
    fn dummy_values<'de>(self, fields: &'w [OpenField]) -> impl MapAccess<'de, Error = Error> {
        MapDeserializer::new(fields.iter().map(move |OpenField { names, found }| {
            let name = names.first().copied().unwrap_or_default();
            (name, TypeRecorder { found, ..self })
        }))
    }

    /// Stores the fields of a struct once all of them have been visited.
    fn close_struct(self, name: &'static str, fields: Option<Vec<OpenField>>) {
        let Some(fields) = fields else { return };
        let fields = fields
            .into_iter()
            .map(|OpenField { names, found }| Field {
                names,
                holds: found.take(),
            })
            .collect();
        self.objects.borrow_mut().insert(name, fields);
    }
}

impl<'de> IntoDeserializer<'de, Error> for TypeRecorder<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines the `deserialize_*` method for each integer type, which records the type's range.
macro_rules! integer_methods {
    ($($method:ident $visit:ident $number:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.found.set(Type::Whole(<$number>::MIN.into(), <$number>::MAX.into()));
            visitor.$visit(0)
        }
    )*};
}

impl<'de> Deserializer<'de> for TypeRecorder<'_> {
    type Error = Error;

    integer_methods!(
        deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16, deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64, deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32, deserialize_u64 visit_u64 u64
    );

    serde::forward_to_deserialize_any! {
        bytes byte_buf unit unit_struct char identifier ignored_any enum tuple tuple_struct f32
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.found.set(Type::Bool);
        visitor.visit_bool(false)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.found.set(Type::Float);
        visitor.visit_f64(0.0)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.found.set(Type::Text);
        visitor.visit_str("")
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Offer the visitor one item, in order to learn the type of the items.
        let item_type = Cell::default();
        let item = TypeRecorder {
            found: &item_type,
            ..self
        };
        let read = visitor.visit_seq(SeqDeserializer::new(once(item)))?;
        self.found.set(Type::List(Box::new(item_type.take())));
        Ok(read)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Offer the visitor one entry, in order to learn the type of the values.
        let value_type = Cell::default();
        let key = "";
        let value = TypeRecorder {
            found: &value_type,
            ..self
        };
        let read = visitor.visit_map(MapDeserializer::new(once((key, value))))?;
        self.found.set(Type::Map(Box::new(value_type.take())));
        Ok(read)
    }

    #[inline(never)]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        all_field_names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The visitor deserializes a dummy value for each field, which records the field's type.
        let fields = self.open_struct(name, all_field_names);
        let read = visitor.visit_map(self.dummy_values(fields.as_deref().unwrap_or_default()))?;
        self.close_struct(name, fields);
        Ok(read)
    }
}

/// Groups serde's flat list of field names and aliases by the field that they refer to.
///
/// Users of the schema take the first name in a group for the field's name in the HTTP API. serde
/// sorts the names of each field, so this works only if that name sorts before its aliases, as
/// `SocketPath` sorts before `socket_path`.
fn by_field(all_field_names: &'static [&'static str]) -> Vec<Vec<&'static str>> {
    let mut fields: Vec<Vec<&str>> = Vec::new();
    for name in all_field_names {
        match fields
            .iter_mut()
            .find(|names| names.iter().any(|known| is_same_field(known, name)))
        {
            Some(names) => names.push(name),
            None => fields.push(vec![name]),
        }
    }
    fields
}

/// Returns true if two names differ only in case and underscores. For example, `SocketPath` and
/// `socket_path` refer to the same field.
pub fn is_same_field(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes()
            .filter(|byte| *byte != b'_')
            .map(|byte| byte.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}
