//! Durations in JSON: a string or a number of nanoseconds. Each field chooses how it is written.
//! Invariant: the output of `as_text` and `as_nanos` reads back as the same duration.

use std::fmt;

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serializer};

use crate::duration::GoDuration;

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match JsonDuration::deserialize(deserializer)? {
            JsonDuration::Text(span) | JsonDuration::Number(span) => Ok(span),
        }
    }
}

/// A duration, together with the JSON form in which it was sent. A number means nanoseconds.
pub(crate) enum JsonDuration {
    Text(GoDuration),
    Number(GoDuration),
}

impl<'de> Deserialize<'de> for JsonDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonDurationVisitor)
    }
}

struct JsonDurationVisitor;

impl Visitor<'_> for JsonDurationVisitor {
    type Value = JsonDuration;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a duration string or nanoseconds")
    }

    /// Reads `null` as a duration of zero.
    fn visit_unit<E: de::Error>(self) -> Result<JsonDuration, E> {
        Ok(JsonDuration::Text(GoDuration::ZERO))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<JsonDuration, E> {
        if text.is_empty() {
            return Ok(JsonDuration::Text(GoDuration::ZERO));
        }
        text.parse().map(JsonDuration::Text).map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, nanos: i64) -> Result<JsonDuration, E> {
        Ok(JsonDuration::Number(GoDuration(nanos)))
    }

    fn visit_u64<E: de::Error>(self, nanos: u64) -> Result<JsonDuration, E> {
        match i64::try_from(nanos) {
            Ok(signed) => Ok(JsonDuration::Number(GoDuration(signed))),
            Err(_) => Err(E::invalid_value(Unexpected::Unsigned(nanos), &self)),
        }
    }

    fn visit_f64<E: de::Error>(self, nanos: f64) -> Result<JsonDuration, E> {
        match whole_nanos(nanos) {
            Some(span) => Ok(JsonDuration::Number(span)),
            None => Err(E::invalid_value(Unexpected::Float(nanos), &self)),
        }
    }
}

/// Truncates a float to whole nanoseconds, as Go does. Returns `None` if it does not fit 64 bits.
#[expect(
    clippy::cast_possible_truncation,
    reason = "truncation is intended, and the range is checked first"
)]
fn whole_nanos(nanos: f64) -> Option<GoDuration> {
    /// Just below `i64::MAX`.
    const LIMIT: f64 = 9.2e18;
    if !(-LIMIT..=LIMIT).contains(&nanos) {
        return None;
    }
    Some(GoDuration(nanos as i64))
}

/// Serialises a duration as a string such as `"1m30s"`. Use it with `#[serde(serialize_with)]`.
///
/// # Errors
/// If the serializer fails.
pub fn as_text<S: Serializer>(span: &GoDuration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(span)
}

/// Serialises a duration as a number of nanoseconds. Use it with `#[serde(serialize_with)]`.
///
/// # Errors
/// If the serializer fails.
pub fn as_nanos<S: Serializer>(span: &GoDuration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_i64(span.0)
}
