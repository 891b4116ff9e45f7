//! The names and types of everything in entries and snapshots, found through `Deserialize`. If a
//! test here fails, a type has changed, and data on disks would be read wrongly.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Visitor};
use serde::forward_to_deserialize_any;
use tribune_state::{Answer, Command, SnapshotRecord, Stamp};

/// Servers of other versions and data directories have this format.
///
/// If you add a variant at the end of an enum, give it a level (`level.rs`) and accept the change.
/// For any other change, add a format: a number, a module with the types of this one, frozen, that
/// turns them into today's, and a small directory in the tests. See docs/adr/0016-data-formats.md.
#[test]
fn the_types_of_entries_and_snapshots_stay_the_same() {
    let mut types = Types::default();
    types.add::<(Stamp, Command)>();
    types.add::<SnapshotRecord>();
    insta::assert_snapshot!(types.text());
}

/// Client agents and other servers get answers. If the state has a secret, its answer has a type of
/// its own, with `HiddenText`. Tokens are no `Secret`: `acl/read.rs` guards them.
#[test]
fn no_answer_has_a_secret() {
    let mut types = Types::default();
    types.add::<Answer>();
    assert!(types.text().contains("CaRoot"), "{}", types.text());
    // Whoever may read an entry gets all of it. It is a secret only to logs.
    let others = types.text().replacen("name text, json Secret", "", 1);
    assert!(!others.contains(SECRET), "{others}");
    let mut types = Types::default();
    types.add::<SnapshotRecord>();
    assert!(types.text().contains(SECRET), "this test finds secrets");
}

/// The name of [`tribune_state::Secret`].
const SECRET: &str = "Secret";

/// The types by name, each with its fields or variants.
#[derive(Default)]
struct Types {
    parts: RefCell<BTreeMap<&'static str, Vec<String>>>,
    /// How often each enum was read.
    reads: RefCell<BTreeMap<&'static str, usize>>,
}

/// The search ends after so many passes without a new type. Each pass reads one variant of an enum.
const PASSES_MAX: usize = 2000;

impl Types {
    fn add<T: de::DeserializeOwned>(&mut self) {
        let mut passes = 0;
        let mut before = self.part_count();
        while passes < PASSES_MAX {
            let read = T::deserialize(Walk {
                types: self,
                found: &RefCell::default(),
            });
            assert!(read.is_ok(), "{:?}", read.err());
            let after = self.part_count();
            passes = if after == before { passes + 1 } else { 0 };
            before = after;
        }
    }

    /// Of types and of their parts. Neither is ever removed or changed.
    fn part_count(&self) -> usize {
        self.parts
            .borrow()
            .values()
            .map(|parts| 1 + parts.len())
            .sum()
    }

    fn text(&self) -> String {
        let types = self.parts.borrow();
        let line = |(name, parts): (&&str, &Vec<String>)| format!("{name}: {}\n", parts.join(", "));
        types.iter().map(line).collect()
    }

    fn part(&self, name: &'static str, at: usize, text: String) {
        let mut types = self.parts.borrow_mut();
        let parts = types.entry(name).or_default();
        if parts.len() == at {
            parts.push(text);
        }
    }

    /// Cycles through the variants of an enum. A nested enum advances only when the variant that
    /// contains it is chosen.
    fn next_variant(&self, name: &'static str, variant_count: usize) -> usize {
        let mut reads = self.reads.borrow_mut();
        let read_before = reads.entry(name).or_default();
        let at = *read_before % variant_count;
        *read_before += 1;
        at
    }
}

/// A deserializer that returns small values and records the requested types. Its generic methods
/// are compiled for hundreds of types, so they leave the recording to ordinary ones.
#[derive(Clone, Copy)]
struct Walk<'w> {
    types: &'w Types,
    /// The type of the value.
    found: &'w RefCell<String>,
}

macro_rules! plain_types {
    ($($method:ident $visit:ident $value:expr, $name:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.record($name);
            visitor.$visit($value)
        }
    )*};
}

impl<'de> Deserializer<'de> for Walk<'_> {
    type Error = Error;

    plain_types! {
        deserialize_bool visit_bool false, "bool";
        deserialize_u8 visit_u8 0, "u8";
        deserialize_u16 visit_u16 0, "u16";
        deserialize_u32 visit_u32 0, "u32";
        deserialize_u64 visit_u64 0, "u64";
        deserialize_i8 visit_i8 0, "i8";
        deserialize_i16 visit_i16 0, "i16";
        deserialize_i32 visit_i32 0, "i32";
        deserialize_i64 visit_i64 0, "i64";
        deserialize_f64 visit_f64 0.0, "f64";
        deserialize_str visit_str "", "text";
        deserialize_string visit_str "", "text";
        // An id has 16 bytes.
        deserialize_bytes visit_borrowed_bytes &[0; 16], "bytes";
        deserialize_byte_buf visit_borrowed_bytes &[0; 16], "bytes";
    }

    forward_to_deserialize_any! { f32 char unit unit_struct identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(de::Error::custom("a type that this test does not know"))
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let read = visitor.visit_some(self);
        self.prepend("?");
        read
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let read = visitor.visit_newtype_struct(self);
        if name == SECRET {
            self.prepend("Secret ");
        }
        read
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self.types, 1);
        let read = visitor.visit_seq(&mut parts);
        self.record_parts("[", ", ", "]", &parts);
        read
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self.types, 2);
        let read = visitor.visit_map(&mut parts);
        self.record_parts("{", ": ", "}", &parts);
        read
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self.types, length);
        let read = visitor.visit_seq(&mut parts);
        self.record_parts("(", ", ", ")", &parts);
        read
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self.types, fields.len());
        let read = visitor.visit_seq(&mut parts);
        self.record_struct(name, fields, &parts);
        read
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let at = self.types.next_variant(name, variants.len());
        let read = visitor.visit_enum(Variant { at, walk: self });
        self.record_enum(name, variants, at);
        read
    }
}

impl Walk<'_> {
    fn record(self, type_name: &str) {
        type_name.clone_into(&mut self.found.borrow_mut());
    }

    fn prepend(self, text: &str) {
        self.found.borrow_mut().insert_str(0, text);
    }

    fn record_parts(self, open: &str, separator: &str, close: &str, parts: &Parts<'_>) {
        self.record(&format!(
            "{open}{}{close}",
            parts.type_names().join(separator)
        ));
    }

    fn record_struct(self, name: &'static str, fields: &[&str], parts: &Parts<'_>) {
        for (at, field) in parts.with_names(fields).into_iter().enumerate() {
            self.types.part(name, at, field);
        }
        self.record(name);
    }

    /// Call this after reading the variant, which leaves the type of its content in `found`.
    fn record_enum(self, name: &'static str, variants: &[&str], at: usize) {
        self.types
            .part(name, at, format!("{}{}", variants[at], self.found.take()));
        self.record(name);
    }

    fn record_struct_variant(self, fields: &[&str], parts: &Parts<'_>) {
        self.record(&format!(" {{{}}}", parts.with_names(fields).join(", ")));
    }
}

/// The parts of a value.
struct Parts<'w> {
    types: &'w Types,
    /// The type of each part.
    found: Vec<RefCell<String>>,
    read_count: usize,
}

impl<'w> Parts<'w> {
    fn new(types: &'w Types, length: usize) -> Parts<'w> {
        Parts {
            types,
            found: vec![RefCell::default(); length],
            read_count: 0,
        }
    }

    fn next_walk(&mut self) -> Option<Walk<'_>> {
        let found = self.found.get(self.read_count)?;
        self.read_count += 1;
        Some(Walk {
            types: self.types,
            found,
        })
    }

    fn next<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        match self.next_walk() {
            Some(walk) => seed.deserialize(walk).map(Some),
            None => Ok(None),
        }
    }

    fn type_names(&self) -> Vec<String> {
        self.found[..self.read_count]
            .iter()
            .map(|found| found.borrow().clone())
            .collect()
    }

    fn with_names(&self, fields: &[&str]) -> Vec<String> {
        let pairs = fields.iter().zip(self.type_names());
        pairs
            .map(|(field, type_name)| format!("{field} {type_name}"))
            .collect()
    }
}

impl<'de> de::SeqAccess<'de> for &mut Parts<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.next(seed)
    }
}

impl<'de> de::MapAccess<'de> for &mut Parts<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        self.next(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.next(seed)?
            .ok_or_else(|| de::Error::custom("a key without a value"))
    }
}

/// One variant of an enum.
struct Variant<'w> {
    at: usize,
    walk: Walk<'w>,
}

impl Variant<'_> {
    fn number(&self) -> U32Deserializer<Error> {
        U32Deserializer::new(u32::try_from(self.at).unwrap())
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(self.number())?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        let value = seed.deserialize(self.walk);
        self.walk.prepend(" ");
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.walk.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self.walk.types, fields.len());
        let read = visitor.visit_seq(&mut parts);
        self.walk.record_struct_variant(fields, &parts);
        read
    }
}
