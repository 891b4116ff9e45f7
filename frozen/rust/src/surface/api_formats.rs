//! The modules of `api` that parse and format values.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_client::api;

use super::{Auto, Data, Json};

all_variants! { api::decode::DecodeError =>
    Syntax(api::decode::parse::ParseError), WrongType { found: String, at: String },
    Misfit { found: String, wanted: String }, Other(String)
}
implements! { api::decode::DecodeError =>
    Auto + Data + Eq + std::error::Error + Display + From<api::decode::parse::ParseError> +
    serde::de::Error
}

all_variants! { api::decode::Unknown => Refuse, Ignore }
implements! { api::decode::Unknown => Auto + Data + Copy + Eq }
fn decode_decode<T: DeserializeOwned + Default>(
    body: &[u8],
    unknown: api::decode::Unknown,
) -> Result<T, api::decode::DecodeError> {
    api::decode::decode::<T>(body, unknown)
}
fn decode_from_value<T: DeserializeOwned + Default>(
    value: serde_json::Value,
    unknown: api::decode::Unknown,
) -> Result<T, api::decode::DecodeError> {
    api::decode::from_value::<T>(value, unknown)
}
const _: usize = api::decode::parse::DEPTH_MAX;

all_variants! { api::decode::parse::ParseError =>
    Empty, Truncated, Unexpected { found: u8, context: String }, TooDeep, NumberRange(String)
}
implements! { api::decode::parse::ParseError => Auto + Data + Eq + std::error::Error + Display }
implements! { api::decode::DecodeError => From<api::decode::parse::ParseError> }
fn decode_parse_parse(text: &[u8]) -> Result<serde_json::Value, api::decode::parse::ParseError> {
    api::decode::parse::parse(text)
}
fn decode_parse_parse_into<T: api::decode::parse::Tree>(
    text: &[u8],
    tree: &mut T,
) -> Result<(T::Node, usize), (api::decode::parse::ParseError, usize)> {
    api::decode::parse::parse_into::<T>(text, tree)
}

/// Has no traits, so a new bound is an error.
struct Bare;
#[derive(Clone, Copy)]
struct Position;
impl api::decode::parse::Tree for Bare {
    type Node = Bare;
    type Position = Position;
    const DEPTH_MAX: usize = 1;
    fn position(&mut self, _: usize) -> Self::Position {
        Position
    }
    fn scalar(&mut self, _: Self::Position, _: serde_json::Value) -> Self::Node {
        Bare
    }
    fn array(&mut self, _: Self::Position, _: Vec<Self::Node>) -> Self::Node {
        Bare
    }
    fn object(&mut self, _: Self::Position, _: Vec<api::decode::parse::Field<Self>>) -> Self::Node {
        Bare
    }
}
implements! { [T: api::decode::parse::Tree] T::Position => Copy }
fn decode_parse_field<T: api::decode::parse::Tree>(
    field: api::decode::parse::Field<T>,
) -> (String, T::Position, T::Node) {
    field
}

all_variants! { api::decode::text::NotText => Line(usize), Utf16(usize), Utf32 }
implements! { api::decode::text::NotText => Auto + Data + Copy + Eq + Display + std::error::Error }
fn decode_text_read(bytes: &[u8]) -> Result<std::borrow::Cow<'_, str>, api::decode::text::NotText> {
    api::decode::text::read(bytes)
}
fn duration_format(nanos: i64) -> String {
    api::duration::format(nanos)
}
fn duration_parse(text: &str) -> Result<i64, api::duration::ParseDurationError> {
    api::duration::parse(text)
}

const _: fn(i64) -> api::duration::GoDuration = api::duration::GoDuration;
implements! { api::duration::GoDuration =>
    Auto + Data + DeserializeOwned + Copy + Default + Eq + PartialOrd + Ord + Hash +
    FromStr<Err = api::duration::ParseDurationError> + Display + From<Duration>
}
const _: api::duration::GoDuration = api::duration::GoDuration::ZERO;
const _: api::duration::GoDuration = api::duration::GoDuration::SECOND;
const fn duration_go_duration_from_secs(secs: u32) -> api::duration::GoDuration {
    api::duration::GoDuration::from_secs(secs)
}
fn duration_go_duration_to_std(this: api::duration::GoDuration) -> Duration {
    this.to_std()
}

implements! { api::duration::ParseDurationError => Auto + Data + Eq + std::error::Error + Display }
const _: &str = api::duration::time::ZERO_TIME;

const _: fn(Option<jiff::Timestamp>) -> api::duration::time::GoTime = api::duration::time::GoTime;
implements! { api::duration::time::GoTime =>
    Auto + Data + Json + Copy + Default + Eq + PartialOrd + Ord + Display +
    FromStr<Err = jiff::Error>
}
fn time_go_time_from_unix_ms(unix_ms: u64) -> api::duration::time::GoTime {
    api::duration::time::GoTime::from_unix_ms(unix_ms)
}
fn time_go_time_unix_ms(this: api::duration::time::GoTime) -> Option<u64> {
    this.unix_ms()
}
fn time_go_time_from_unix_secs(unix_secs: i64) -> api::duration::time::GoTime {
    api::duration::time::GoTime::from_unix_secs(unix_secs)
}
const _: &str = api::flags::UNKNOWN;

all_variants! { api::flags::FlagError =>
    Unknown(String), NoValue(String), Syntax(String),
    Value { flag: String, value: String, why: String }, Bool { flag: String, value: String }, Help
}
implements! { api::flags::FlagError => Auto + Data + Eq + std::error::Error + Display }
fn flags_parse_bool(text: &str) -> Option<bool> {
    api::flags::parse_bool(text)
}
fn flags_scan(
    words: &[String],
    is_bool: impl Fn(&str) -> Option<bool>,
    take: impl FnMut(&str, &str) -> Result<(), api::flags::FlagError>,
) -> Result<&[String], api::flags::FlagError> {
    api::flags::scan(words, is_bool, take)
}

all_variants! { api::json::Layout => Compact, Pretty }
implements! { api::json::Layout => Auto + Data + Copy + Eq + Hash + PartialOrd + Ord }
fn json_decode_base64(text: &str) -> Result<Bytes, String> {
    api::json::decode_base64(text)
}
fn json_recode<T: Default + DeserializeOwned>(value: &impl Serialize) -> T {
    api::json::recode::<T>(value)
}
fn json_to_json<T: Serialize + ?Sized>(value: &T, layout: api::json::Layout) -> Vec<u8> {
    api::json::to_json::<T>(value, layout)
}

const _: fn(Bytes) -> api::json::Base64 = api::json::Base64;
implements! { api::json::Base64 => Auto + Data + Json + Default + Eq }

all_variants! { api::schema::Type =>
    Bool, Whole(i128, i128), Float, Text, List(Box<api::schema::Type>), Map(Box<api::schema::Type>),
    Object(&'static str), Custom
}
implements! { api::schema::Type => Auto + Data + Default + Eq }
fn schema_is_same_field(one: &str, other: &str) -> bool {
    api::schema::is_same_field(one, other)
}

all_fields! { api::schema::Field => names: Vec<&'static str>, holds: api::schema::Type }
implements! { api::schema::Field => Auto + Clone + Debug }

some_fields! { api::schema::Schema => root: api::schema::Type }
implements! { api::schema::Schema => Auto + Debug + Default }
fn schema_schema_of<T: DeserializeOwned>() -> api::schema::Schema {
    api::schema::Schema::of::<T>()
}
fn schema_schema_fields<'s>(
    this: &'s api::schema::Schema,
    object: &str,
) -> &'s [api::schema::Field] {
    this.fields(object)
}
fn suggestions_edit_distance(from: &str, to: &str) -> usize {
    api::suggestions::edit_distance(from, to)
}
fn suggestions_nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    api::suggestions::nearest(word, known)
}
const _: &str = api::version::BUILD_DATE;
const _: &str = api::version::CONSUL_VERSION;
const _: &str = api::version::REVISION;
const _: &str = api::version::TRIBUNE_VERSION;
fn visible_bytes(bytes: &[u8]) -> String {
    api::visible::bytes(bytes)
}
fn visible_json(text: &str) -> std::borrow::Cow<'_, str> {
    api::visible::json(text)
}
fn visible_line(text: &str) -> std::borrow::Cow<'_, str> {
    api::visible::line(text)
}
fn visible_text(text: &str) -> std::borrow::Cow<'_, str> {
    api::visible::text(text)
}
