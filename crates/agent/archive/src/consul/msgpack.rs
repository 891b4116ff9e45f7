//! Consul's dialect of MessagePack: strings and bytes are one type, and a map key may be any value.
//! Values are converted to JSON, so that the decoder of the HTTP API can read them.

use std::io::{self, Read};

use rmp::encode;
use serde_json::{Map, Value};
use tribune_api::time::GoTime;
use tribune_state::backup::ROW_BYTES_MAX;

use super::head::{Head, HeadInput};
use crate::error::invalid;

/// The limit on nesting, which is deeper than any real proxy configuration.
const DEPTH_MAX: usize = 64;
/// The most values in one record. A value of one byte can take hundreds of bytes of memory as JSON.
const VALUES_MAX: usize = 200_000;

/// Reads the values of one record.
pub(crate) struct Decoder<'a> {
    input: &'a mut dyn Read,
    /// The number of bytes read so far.
    pub bytes: usize,
    values: usize,
    /// The names of the fields that hold a time.
    pub times: &'static [&'static str],
}

/// A complete scalar or string, or the start of an array or map with the number of its elements.
enum Start {
    Plain(Value),
    Bytes(Vec<u8>),
    Array(usize),
    Map(usize),
}

impl<'a> Decoder<'a> {
    pub fn new(input: &'a mut dyn Read) -> Self {
        Decoder {
            input,
            bytes: 0,
            values: 0,
            times: &[],
        }
    }

    pub fn value(&mut self) -> io::Result<Value> {
        self.nested(0)
    }

    /// Reads a string that need not be valid UTF-8. Nil counts as an empty string.
    pub fn bytes(&mut self) -> io::Result<Vec<u8>> {
        match self.head()? {
            Start::Bytes(bytes) => Ok(bytes),
            Start::Plain(Value::Null) => Ok(Vec::new()),
            _ => Err(invalid("a value has the wrong type: it must be a string")),
        }
    }

    /// Reads the start of a map, and returns the number of key-value pairs that follow.
    pub fn map(&mut self) -> io::Result<usize> {
        match self.head()? {
            Start::Map(pairs) => Ok(pairs),
            _ => Err(invalid("a value has the wrong type: it must be a map")),
        }
    }

    fn nested(&mut self, depth: usize) -> io::Result<Value> {
        if depth > DEPTH_MAX {
            return Err(invalid(format!(
                "values are nested deeper than {DEPTH_MAX} levels"
            )));
        }
        let head = self.head()?;
        self.rest(head, depth)
    }

    /// Reads a value that is either encoded directly, or encoded and then wrapped in a string.
    pub fn embedded(&mut self) -> io::Result<Value> {
        match self.head()? {
            Start::Bytes(bytes) => Decoder {
                times: self.times,
                ..Decoder::new(&mut &*bytes)
            }
            .value(),
            head => self.rest(head, 0),
        }
    }

    fn field(&mut self, name: &str, depth: usize) -> io::Result<Value> {
        if !self.times.contains(&name) || depth > DEPTH_MAX {
            return self.nested(depth);
        }
        // A metadata key may have the same name as a timestamp field. A real timestamp is
        // recognised by its first byte, which is the version of Go's binary time format.
        match self.head()? {
            Start::Bytes(bytes) if matches!(*bytes, [1 | 2, ..]) => {
                Ok(time(&bytes)?.to_string().into())
            }
            head => self.rest(head, depth),
        }
    }

    fn rest(&mut self, head: Start, depth: usize) -> io::Result<Value> {
        match head {
            Start::Plain(value) => Ok(value),
            Start::Bytes(bytes) => Ok(String::from_utf8_lossy(&bytes).into()),
            Start::Array(items) => (0..items).map(|_| self.nested(depth + 1)).collect(),
            Start::Map(pairs) => {
                let mut map = Map::new();
                for number in 0..pairs {
                    // Keys that are not strings occur only in records that Tribune discards.
                    let key = match self.nested(depth + 1)? {
                        Value::String(key) => key,
                        _ => number.to_string(),
                    };
                    let value = self.field(&key, depth + 1)?;
                    map.insert(key, value);
                }
                // Consul writes the keys of a map in any order.
                map.sort_keys();
                Ok(map.into())
            }
        }
    }

    fn head(&mut self) -> io::Result<Start> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(invalid(format!("it has more than {VALUES_MAX} values")));
        }
        let scalar = match Head::read(self)?.with_whole_float_as_integer() {
            Head::Nil => Value::Null,
            Head::Bool(flag) => flag.into(),
            Head::Unsigned(number) => number.into(),
            Head::Signed(number) => number.into(),
            Head::Float(number) => number.into(),
            Head::Bytes(length) => return self.text(length),
            Head::Array(items) => return Ok(Start::Array(items)),
            Head::Map(pairs) => return Ok(Start::Map(pairs)),
        };
        Ok(Start::Plain(scalar))
    }

    fn text(&mut self, length: usize) -> io::Result<Start> {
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

pub(crate) fn put(out: &mut Vec<u8>, value: &Value) -> io::Result<()> {
    match value {
        Value::Null => encode::write_nil(out)?,
        Value::Bool(value) => encode::write_bool(out, *value)?,
        Value::Number(number) => match (number.as_u64(), number.as_i64()) {
            (Some(number), _) => _ = encode::write_uint(out, number)?,
            (_, Some(number)) => _ = encode::write_sint(out, number)?,
            _ => encode::write_f64(out, number.as_f64().unwrap_or_default())?,
        },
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

pub(super) fn put_time(out: &mut Vec<u8>, text: &str) -> io::Result<()> {
    let unix_ms = text.parse::<GoTime>().map_err(invalid)?.unix_ms();
    let time = unix_ms.map(GoTime::from_unix_ms).unwrap_or_default();
    put_bytes(out, &time.to_binary())
}
