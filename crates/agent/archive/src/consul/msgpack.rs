//! Reads and writes Consul's dialect of MessagePack, in which strings and bytes are one type, and a
//! map key may be any value.
//!
//! Values are converted to JSON, so that the decoder of the HTTP API can read them.

use std::io::{self, Read};

use rmp::encode;
use serde_json::{Map, Value};
use tribune_api::time::GoTime;
use tribune_state::backup::ROW_BYTES_MAX;

use super::head::{Head, HeadInput};
use crate::error::invalid;

/// The depth of a value that is not inside an array or a map.
const TOP_LEVEL: usize = 0;
/// The limit on nesting, which is deeper than any real proxy configuration.
const DEPTH_MAX: usize = 64;
/// The most values in one record. A value of one byte can take hundreds of bytes of memory as JSON.
const VALUES_MAX: usize = 200_000;

/// Reads the values of one record.
pub(crate) struct Decoder<'a> {
    input: &'a mut dyn Read,
    /// The number of bytes read so far.
    pub bytes: usize,
    /// The number of values read so far.
    value_count: usize,
    /// The names of the fields that hold a time.
    pub times: &'static [&'static str],
}

/// A complete scalar or string, or the start of an array or map with the number of its elements.
enum Start {
    Scalar(Value),
    Bytes(Vec<u8>),
    Array(usize),
    Map(usize),
}

impl<'a> Decoder<'a> {
    pub fn new(input: &'a mut dyn Read) -> Self {
        Decoder {
            input,
            bytes: 0,
            value_count: 0,
            times: &[],
        }
    }

    pub fn value(&mut self) -> io::Result<Value> {
        self.value_at_depth(TOP_LEVEL)
    }

    /// Reads a string that need not be valid UTF-8. Nil counts as an empty string.
    pub fn bytes(&mut self) -> io::Result<Vec<u8>> {
        match self.read_start()? {
            Start::Bytes(bytes) => Ok(bytes),
            Start::Scalar(Value::Null) => Ok(Vec::new()),
            _ => Err(invalid("a value has the wrong type: it must be a string")),
        }
    }

    /// Reads the start of a map, and returns the number of key-value pairs that follow.
    pub fn map(&mut self) -> io::Result<usize> {
        match self.read_start()? {
            Start::Map(pairs) => Ok(pairs),
            _ => Err(invalid("a value has the wrong type: it must be a map")),
        }
    }

    fn value_at_depth(&mut self, depth: usize) -> io::Result<Value> {
        if depth > DEPTH_MAX {
            return Err(invalid(format!(
                "values are nested deeper than {DEPTH_MAX} levels"
            )));
        }
        let start = self.read_start()?;
        self.finish_value(start, depth)
    }

    /// Reads a value that is either encoded directly, or encoded and then wrapped in a string.
    pub fn embedded(&mut self) -> io::Result<Value> {
        match self.read_start()? {
            Start::Bytes(bytes) => {
                let mut content = bytes.as_slice();
                let mut inner = Decoder::new(&mut content);
                inner.times = self.times;
                inner.value()
            }
            start => self.finish_value(start, TOP_LEVEL),
        }
    }

    /// Reads the value of the map key `name`, and converts it to text if it is a timestamp.
    fn field(&mut self, name: &str, depth: usize) -> io::Result<Value> {
        if !self.times.contains(&name) || depth > DEPTH_MAX {
            return self.value_at_depth(depth);
        }
        // `name` is the name of a timestamp field, but it could also be a user's key in a `Meta`
        // map, with ordinary text as its value. So convert the value only if it starts with the
        // byte 1 or 2, the version number of Go's binary time format.
        match self.read_start()? {
            Start::Bytes(bytes) if matches!(*bytes, [1 | 2, ..]) => {
                Ok(time(&bytes)?.to_string().into())
            }
            start => self.finish_value(start, depth),
        }
    }

    /// Reads the remainder of the value that begins with `start`.
    fn finish_value(&mut self, start: Start, depth: usize) -> io::Result<Value> {
        match start {
            Start::Scalar(value) => Ok(value),
            Start::Bytes(bytes) => Ok(String::from_utf8_lossy(&bytes).into()),
            Start::Array(items) => (0..items).map(|_| self.value_at_depth(depth + 1)).collect(),
            Start::Map(pairs) => {
                let mut map = Map::new();
                for position in 0..pairs {
                    // Keys that are not strings occur only in records that Tribune discards.
                    let key = match self.value_at_depth(depth + 1)? {
                        Value::String(key) => key,
                        _ => position.to_string(),
                    };
                    let value = self.field(&key, depth + 1)?;
                    map.insert(key, value);
                }
                // Consul writes the keys of a map in random order. Sort them, so that the same data
                // always decodes to the same JSON.
                map.sort_keys();
                Ok(map.into())
            }
        }
    }

    fn read_start(&mut self) -> io::Result<Start> {
        self.value_count += 1;
        if self.value_count > VALUES_MAX {
            return Err(invalid(format!("it has more than {VALUES_MAX} values")));
        }
        let scalar = match Head::read(self)?.with_whole_float_as_integer() {
            Head::Nil => Value::Null,
            Head::Bool(flag) => flag.into(),
            Head::Unsigned(number) => number.into(),
            Head::Signed(number) => number.into(),
            Head::Float(number) => number.into(),
            Head::Bytes(length) => return self.read_string(length),
            Head::Array(items) => return Ok(Start::Array(items)),
            Head::Map(pairs) => return Ok(Start::Map(pairs)),
        };
        Ok(Start::Scalar(scalar))
    }

    fn read_string(&mut self, length: usize) -> io::Result<Start> {
        if self.bytes.saturating_add(length) > ROW_BYTES_MAX {
            let limit = format!("the record size limit is {ROW_BYTES_MAX}");
            return Err(invalid(format!(
                "a value of {length} bytes is too large: {limit}"
            )));
        }
        let mut bytes = vec![0; length];
        self.fill(&mut bytes)?;
        Ok(Start::Bytes(bytes))
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.bytes += buffer.len();
        self.input
            .read_exact(buffer)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => {
                    invalid("the data ends before the value is complete")
                }
                _ => error,
            })
    }
}

impl HeadInput for Decoder<'_> {
    type Error = io::Error;

    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn unknown_marker(byte: u8) -> io::Error {
        invalid(format!("no value begins with the byte {byte:#04x}"))
    }
}

/// Appends `value` to `out` as MessagePack.
pub(crate) fn put(out: &mut Vec<u8>, value: &Value) -> io::Result<()> {
    match value {
        Value::Null => encode::write_nil(out)?,
        Value::Bool(value) => encode::write_bool(out, *value)?,
        Value::Number(number) => {
            if let Some(unsigned) = number.as_u64() {
                encode::write_uint(out, unsigned)?;
            } else if let Some(signed) = number.as_i64() {
                encode::write_sint(out, signed)?;
            } else {
                encode::write_f64(out, number.as_f64().unwrap_or_default())?;
            }
        }
        Value::String(text) => put_bytes(out, text.as_bytes())?,
        Value::Array(items) => {
            encode::write_array_len(out, items.len().try_into().map_err(invalid)?)?;
            for item in items {
                put(out, item)?;
            }
        }
        Value::Object(pairs) => {
            encode::write_map_len(out, pairs.len().try_into().map_err(invalid)?)?;
            for (key, value) in pairs {
                put_bytes(out, key.as_bytes())?;
                put(out, value)?;
            }
        }
    }
    Ok(())
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    encode::write_str_len(out, bytes.len().try_into().map_err(invalid)?)?;
    out.extend_from_slice(bytes);
    Ok(())
}

/// Decodes a timestamp in Go's binary format, and truncates it to the milliseconds that rows store.
pub(super) fn time(bytes: &[u8]) -> io::Result<GoTime> {
    if bytes.is_empty() {
        return Ok(GoTime::default());
    }
    let time = GoTime::from_binary(bytes).ok_or_else(|| invalid("a timestamp is invalid"))?;
    Ok(time.unix_ms().map(GoTime::from_unix_ms).unwrap_or_default())
}

/// Parses `text` as a timestamp, and appends it to `out` in Go's binary format.
pub(super) fn put_time(out: &mut Vec<u8>, text: &str) -> io::Result<()> {
    let unix_ms = text.parse::<GoTime>().map_err(invalid)?.unix_ms();
    let time = unix_ms.map(GoTime::from_unix_ms).unwrap_or_default();
    put_bytes(out, &time.to_binary())
}
