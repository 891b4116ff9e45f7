//! JSON output as Go writes it: `<`, `>` and `&` as \u escapes and base64 for bytes. Pretty output
//! is indented by four blanks and ends with a newline.
//! Invariant: the output is valid UTF-8 and valid JSON for every value.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use memchr::memchr2;
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::ser::Formatter;

/// Whether output is indented.
///
/// Source: Consul 2.1 documentation, "HTTP API structure": dev mode and `?pretty` indent by four
/// blanks. A newline follows, as in Consul 1.8.7, so that `while read` in a script gets all lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Layout {
    Compact,
    Pretty,
}

impl Layout {
    /// Gives compact JSON this layout.
    #[doc(hidden)]
    pub fn apply(self, compact: Vec<u8>) -> Vec<u8> {
        match self {
            Layout::Compact => compact,
            Layout::Pretty => indent(&compact),
        }
    }
}

/// Go prints floats outside these bounds with an exponent, and whole ones without a point.
const EXPONENT_BELOW: f64 = 1e-6;
const EXPONENT_FROM: f64 = 1e21;

const INDENT: &[u8] = b"    ";

/// `value` as Go would print it. If a value cannot be serialised, the output is the error's text
/// instead of half a document; every type of this crate can be.
pub fn to_json<T: Serialize + ?Sized>(value: &T, layout: Layout) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    match append_json(&mut out, value) {
        Ok(()) => layout.apply(out),
        Err(error) => error.to_string().into_bytes(),
    }
}

/// Appends `value` to a document, as compact JSON.
///
/// # Errors
/// If the value cannot be serialised. Then a part of it may have been appended.
#[doc(hidden)]
pub fn append_json<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> serde_json::Result<()> {
    value.serialize(&mut serde_json::Serializer::with_formatter(
        out,
        GoFormatter,
    ))
}

/// Lays out compact JSON. A second formatter would compile the encoder of each type twice.
fn indent(mut rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(rest.len() + 256);
    let mut depth = 0_usize;
    let new_line = |out: &mut Vec<u8>, depth| {
        out.push(b'\n');
        (0..depth).for_each(|_| out.extend_from_slice(INDENT));
    };
    while let Some((token, after)) = rest.split_at_checked(token_bytes(rest)) {
        if let b"]" | b"}" = token {
            depth = depth.saturating_sub(1);
            new_line(&mut out, depth);
        }
        out.extend_from_slice(token);
        match token {
            b"[" | b"{" => {
                depth += 1;
                new_line(&mut out, depth);
            }
            b"," => new_line(&mut out, depth),
            b":" => out.push(b' '),
            _ => {}
        }
        rest = after;
    }
    out.push(b'\n');
    out
}

/// The size of the string, empty list or empty object at the start; otherwise 1.
fn token_bytes(json: &[u8]) -> usize {
    match json {
        [b'[', b']', ..] | [b'{', b'}', ..] => 2,
        [b'"', ..] => {
            let mut end = 1;
            while let Some(at) = json.get(end..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
                if json.get(end + at) == Some(&b'"') {
                    return end + at + 1;
                }
                end += at + 2;
            }
            json.len()
        }
        _ => 1,
    }
}

struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_f64<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        let size = value.abs();
        if size != 0.0 && !(EXPONENT_BELOW..EXPONENT_FROM).contains(&size) {
            return write!(writer, "{value:e}");
        }
        write!(writer, "{value}")
    }

    /// Bytes are base64; none at all are `null`.
    fn write_byte_array<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        value: &[u8],
    ) -> io::Result<()> {
        if value.is_empty() {
            return writer.write_all(b"null");
        }
        writer.write_all(b"\"")?;
        // Whole groups of three bytes, so that no chunk but the last is padded.
        let mut encoded = [0; 1024];
        for chunk in value.chunks(encoded.len() / 4 * 3) {
            let length = STANDARD
                .encode_slice(chunk, &mut encoded)
                .map_err(io::Error::other)?;
            writer.write_all(encoded.get(..length).unwrap_or_default())?;
        }
        writer.write_all(b"\"")
    }

    #[inline]
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        // Most fragments have nothing to escape, which a loop without exits finds out fastest.
        let may_escape = |byte| matches!(byte, b'<' | b'>' | b'&' | 0xe2);
        if !fragment
            .bytes()
            .fold(false, |any, byte| any | may_escape(byte))
        {
            return writer.write_all(fragment.as_bytes());
        }
        let mut rest = fragment;
        while let Some((at, escape, width)) = next_escape(rest)
            && let Some((before, from)) = rest.split_at_checked(at)
            && let Some((_, after)) = from.split_at_checked(width)
        {
            writer.write_all(before.as_bytes())?;
            writer.write_all(escape)?;
            rest = after;
        }
        writer.write_all(rest.as_bytes())
    }
}

/// The next character that Go escapes: its offset, its escape and its width in bytes.
fn next_escape(text: &str) -> Option<(usize, &'static [u8], usize)> {
    text.bytes().enumerate().find_map(|(at, byte)| {
        let escape: (&[u8], usize) = match byte {
            b'<' => (b"\\u003c", 1),
            b'>' => (b"\\u003e", 1),
            b'&' => (b"\\u0026", 1),
            0xe2 if text.get(at..)?.starts_with('\u{2028}') => (b"\\u2028", 3),
            0xe2 if text.get(at..)?.starts_with('\u{2029}') => (b"\\u2029", 3),
            _ => return None,
        };
        Some((at, escape.0, escape.1))
    })
}

/// `#[serde(skip_serializing_if)]`: the field is left out at its default, as `omitempty` does.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Converts a value to another type by the names of its fields; fields unknown to `T` are dropped.
pub fn recode<T: Default + DeserializeOwned>(value: &impl Serialize) -> T {
    // Through bytes, since `Value` needs a second encoder and decoder for every nested type.
    serde_json::to_vec(value)
        .and_then(|json| serde_json::from_slice(&json))
        .unwrap_or_default()
}

/// Bytes that JSON holds as base64; no bytes are `null`.
///
/// Source: transcripts/kv/basic.txt, an empty value is null.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Base64(pub Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() {
            return serializer.serialize_none();
        }
        // JSON shows only the text. The name lets a binary format write the bytes instead.
        serializer.serialize_newtype_struct("Base64", encode_base64(&self.0).as_str())
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Base64Visitor;
        impl<'de> Visitor<'de> for Base64Visitor {
            type Value = Base64;

            fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                out.write_str("a base64 string or null")
            }

            fn visit_unit<E: de::Error>(self) -> Result<Base64, E> {
                Ok(Base64::default())
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Base64, E> {
                decode_base64(text).map(Base64).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Base64Visitor)
    }
}

/// Standard base64 with padding.
pub fn encode_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Standard base64 with padding; line ends inside it are ignored, as Go ignores them.
///
/// # Errors
/// With Go's text when a byte is not of the alphabet or the length is wrong.
pub fn decode_base64(text: &str) -> Result<Bytes, String> {
    let stripped: String = text
        .chars()
        .filter(|symbol| !matches!(symbol, '\r' | '\n'))
        .collect();
    STANDARD
        .decode(&stripped)
        .map(Bytes::from)
        .map_err(|error| {
            let at = match error {
                base64::DecodeError::InvalidByte(at, _)
                | base64::DecodeError::InvalidLastSymbol(at, _) => at,
                _ => stripped.len() / 4 * 4,
            };
            format!("illegal base64 data at input byte {at}")
        })
}
