//! Implements `Field`, the trait by which the parts of a configuration entry are decoded from JSON
//! and encoded again, for optional values, lists and maps. A value "is set" unless it is zero or
//! empty, and "is shown" unless the encoding omits it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde_json::{Map, Value};

use super::decoder::blocks;
use super::{Decoder, DurationForm, Field, Shape, Visitor, decode};

/// An optional field is encoded whenever it is `Some`, even if its value is zero.
impl<T: Field + Default> Field for Option<T> {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        *self = if value.is_null() {
            None
        } else {
            Some(decode(value, decoder))
        };
    }

    fn encode(&self, durations: DurationForm) -> Value {
        self.as_ref()
            .map_or(Value::Null, |inner| inner.encode(durations))
    }

    fn is_set(&self) -> bool {
        self.as_ref().is_some_and(T::is_set)
    }

    fn is_shown(&self) -> bool {
        self.is_some()
    }

    fn visit_fields(&self, path: &str, visit: Visitor<'_>) {
        if let Some(inner) = self {
            inner.visit_fields(path, visit);
        }
    }

    fn shape(&self) -> Shape {
        T::default().shape()
    }

    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }
}

/// When a list is decoded, a single value is accepted as a list with one item.
impl<T: Field + Default> Field for Vec<T> {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        decode_items(value, decoder, &mut |item, decoder| {
            self.push(decode(item, decoder))
        });
        self.shrink_to_fit();
    }

    fn encode(&self, durations: DurationForm) -> Value {
        let mut items = Vec::new();
        for item in self {
            items.push(item.encode(durations));
        }
        Value::Array(items)
    }

    fn is_set(&self) -> bool {
        !self.is_empty()
    }

    fn visit_fields(&self, path: &str, visit: Visitor<'_>) {
        for (position, item) in self.iter().enumerate() {
            item.visit_fields(&format!("{path}[{position}]"), visit);
        }
    }

    fn shape(&self) -> Shape {
        Shape::List(Box::new(T::default().shape()))
    }

    fn heap_bytes(&self) -> usize {
        let mut bytes = size_of_val(self.as_slice());
        for item in self {
            bytes += item.heap_bytes();
        }
        bytes
    }
}

/// Calls `add` for each item of a list. Meanwhile, the decoder's errors name that item's position.
fn decode_items(value: &Value, decoder: &mut Decoder, add: &mut dyn FnMut(&Value, &mut Decoder)) {
    if !value.is_null() {
        for (position, item) in blocks(value).into_iter().enumerate() {
            decoder.in_item(&position, &mut |decoder| add(item, decoder));
        }
    }
}

impl<T: Field + Default> Field for BTreeMap<String, T> {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        for (key, item) in decoder.members(value) {
            decoder.in_item(&key, &mut |decoder| {
                self.insert(key.to_owned(), decode(item, decoder));
            });
        }
    }

    fn encode(&self, durations: DurationForm) -> Value {
        let mut members = Map::new();
        for (key, item) in self {
            members.insert(key.clone(), item.encode(durations));
        }
        Value::Object(members)
    }

    fn is_set(&self) -> bool {
        self.values().any(T::is_set)
    }

    fn is_shown(&self) -> bool {
        !self.is_empty()
    }

    fn visit_fields(&self, path: &str, visit: Visitor<'_>) {
        for (key, item) in self {
            item.visit_fields(&format!("{path}[{key}]"), visit);
        }
    }

    fn shape(&self) -> Shape {
        Shape::Map(T::default().shape().into())
    }

    fn heap_bytes(&self) -> usize {
        // A node of a `BTreeMap` has space for eleven pairs, and may be half empty.
        const NODE_CAPACITY: usize = 11;
        const PAIRS_PER_NODE: usize = 6;
        let nodes = self.len().div_ceil(PAIRS_PER_NODE);
        let mut bytes = nodes * NODE_CAPACITY * size_of::<(String, T)>();
        for (key, item) in self {
            bytes += key.heap_bytes() + item.heap_bytes();
        }
        bytes
    }
}

/// A list that the API shows as `null` if it was never given, and as `[]` if it was empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NullableList<T>(pub Option<Vec<T>>);

impl<T> NullableList<T> {
    pub fn to_mut(&mut self) -> &mut Vec<T> {
        self.0.get_or_insert_default()
    }
}

impl<T> From<Vec<T>> for NullableList<T> {
    fn from(items: Vec<T>) -> NullableList<T> {
        NullableList(Some(items))
    }
}

impl<T> Deref for NullableList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl<T> DerefMut for NullableList<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        self.0.as_deref_mut().unwrap_or_default()
    }
}

impl<T: Field + Default> Field for NullableList<T> {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        self.0.decode(value, decoder);
    }

    fn encode(&self, durations: DurationForm) -> Value {
        self.0.encode(durations)
    }

    fn is_set(&self) -> bool {
        self.0.is_set()
    }

    fn visit_fields(&self, path: &str, visit: Visitor<'_>) {
        self.0.visit_fields(path, visit);
    }

    fn shape(&self) -> Shape {
        self.0.shape()
    }

    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}
