//! Implements `Field` for strings, numbers and durations. As in Consul, a number may be written as
//! a string, and a string as a number.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};
use tribune_api::duration::GoDuration;
use tribune_api::flags::parse_bool;

use super::{Decoder, DurationForm, Expected, Field, Shape, decode};

/// Converts a scalar JSON value to a string. Returns `None` for a list or an object.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Array(_) | Value::Object(_) => None,
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
    }
}

/// Prepares a value for parsing as a number. HCL and Go's JSON may write an integer with a trailing
/// `.0`, which is removed, and an empty value becomes `0`.
fn digits_of(value: &Value) -> Option<String> {
    let text = text_of(value)?;
    let digits = text.strip_suffix(".0").unwrap_or(&text);
    Some(if digits.is_empty() { "0" } else { digits }.to_owned())
}

/// Parses a scalar JSON value as a number or a duration.
fn parse_scalar<T: FromStr>(value: &Value) -> Option<T> {
    digits_of(value)?.parse().ok()
}

/// Writes `parsed` to `field`. If parsing has failed, reports which type was expected instead.
fn store<T>(field: &mut T, parsed: Option<T>, expected: Expected, decoder: &mut Decoder) {
    match parsed {
        Some(value) => *field = value,
        None => decoder.expected(expected),
    }
}

impl Field for String {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        store(self, text_of(value), Expected::String, decoder);
    }

    fn encode(&self, _: DurationForm) -> Value {
        self.as_str().into()
    }

    fn is_set(&self) -> bool {
        !self.is_empty()
    }

    fn shape(&self) -> Shape {
        Shape::String
    }

    fn heap_bytes(&self) -> usize {
        // The estimated overhead of one allocation.
        const ALLOCATOR_BYTES: usize = 24;
        if self.is_empty() {
            0
        } else {
            self.len() + ALLOCATOR_BYTES
        }
    }
}

impl Field for bool {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        store(
            self,
            digits_of(value).as_deref().and_then(parse_bool),
            Expected::Bool,
            decoder,
        );
    }

    fn encode(&self, _: DurationForm) -> Value {
        (*self).into()
    }

    fn is_set(&self) -> bool {
        *self
    }

    fn shape(&self) -> Shape {
        Shape::Bool
    }
}

/// Implements `Field` for integer types. Each argument has the form `u16 => Unsigned`. The right
/// side is a variant of `Expected`, which selects the wording of the error for an invalid value.
macro_rules! integers {
    ($($type:ty => $expected:ident),+) => {$(
        impl Field for $type {
            fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
                store(self, parse_scalar(value), Expected::$expected, decoder);
            }

            fn encode(&self, _: DurationForm) -> Value {
                (*self).into()
            }

            fn is_set(&self) -> bool {
                *self != 0
            }

            fn shape(&self) -> Shape {
                Shape::Number
            }
        }
    )+};
}
integers!(i64 => Integer, u16 => Unsigned, u32 => Unsigned, u64 => Unsigned);

/// A duration that is given as a JSON number is a count of nanoseconds.
impl Field for GoDuration {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        let duration = if value.is_number() {
            parse_scalar(value).map(GoDuration)
        } else {
            parse_scalar(value)
        };
        store(self, duration, Expected::Duration, decoder);
    }

    fn encode(&self, durations: DurationForm) -> Value {
        match durations {
            DurationForm::Text => self.to_string().into(),
            DurationForm::Nanos => self.0.into(),
        }
    }

    fn is_set(&self) -> bool {
        self.0 != 0
    }

    fn shape(&self) -> Shape {
        Shape::Duration
    }
}

/// A duration that the API shows as a number of nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Nanos(pub GoDuration);

impl Field for Nanos {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        self.0 = decode(value, decoder);
    }

    fn encode(&self, _: DurationForm) -> Value {
        self.0.encode(DurationForm::Nanos)
    }

    fn is_set(&self) -> bool {
        self.0.is_set()
    }

    fn shape(&self) -> Shape {
        Shape::Duration
    }
}

/// A percentage of the traffic. A whole percentage is encoded without a decimal point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Percent(Number);

impl Percent {
    pub fn from_hundredths(hundredths: u32) -> Percent {
        let whole = Number::from(hundredths / 100);
        if hundredths.is_multiple_of(100) {
            return Percent(whole);
        }
        Percent(Number::from_f64(f64::from(hundredths) / 100.0).unwrap_or(whole))
    }

    pub fn as_f64(&self) -> f64 {
        self.0.as_f64().unwrap_or_default()
    }
}

impl Default for Percent {
    fn default() -> Percent {
        Percent(0.into())
    }
}

impl Field for Percent {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        store(&mut self.0, parse_scalar(value), Expected::Float, decoder);
    }

    fn encode(&self, _: DurationForm) -> Value {
        self.0.clone().into()
    }

    fn is_set(&self) -> bool {
        self.as_f64() != 0.0
    }

    fn shape(&self) -> Shape {
        Shape::Number
    }
}

/// JSON of any form, which Tribune stores and returns but does not interpret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opaque(pub Value);

impl Opaque {
    /// Returns false for null, false, zero, an empty string or list, and an object that has only
    /// such members.
    pub(super) fn is_set_in(value: &Value) -> bool {
        match value {
            Value::Null => false,
            Value::Bool(is_set) => *is_set,
            Value::Number(number) => number.as_f64() != Some(0.0),
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => members.values().any(Opaque::is_set_in),
        }
    }
}

impl Field for Opaque {
    fn decode(&mut self, value: &Value, _: &mut Decoder) {
        self.0 = value.clone();
    }

    fn encode(&self, _: DurationForm) -> Value {
        self.0.clone()
    }

    fn is_set(&self) -> bool {
        Opaque::is_set_in(&self.0)
    }

    fn is_shown(&self) -> bool {
        self.0.is_object() || self.is_set()
    }

    fn shape(&self) -> Shape {
        Shape::Opaque
    }

    fn heap_bytes(&self) -> usize {
        json_heap_bytes(&self.0)
    }
}

/// Estimates the heap memory that a JSON value uses.
pub(crate) fn json_heap_bytes(value: &Value) -> usize {
    // Assume that a list or map has allocated twice as many slots as it uses, and at least four.
    let capacity = |count: usize| if count == 0 { 0 } else { (2 * count).max(4) };
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.heap_bytes(),
        Value::Array(items) => {
            capacity(items.len()) * size_of::<Value>()
                + items.iter().map(json_heap_bytes).sum::<usize>()
        }
        Value::Object(members) => {
            let member_bytes = members
                .iter()
                .map(|(key, value)| key.heap_bytes() + json_heap_bytes(value));
            capacity(members.len()) * size_of::<(String, Value)>() + member_bytes.sum::<usize>()
        }
    }
}
