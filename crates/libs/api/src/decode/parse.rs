//! A JSON parser that behaves as Go's: it reads one value and ignores the bytes after it.
//! serde_json cannot replace it: Go accepts invalid UTF-8 and lone surrogates (both become U+FFFD),
//! clients see Go's error texts, and errors in configuration files need positions.
//! Invariant: any bytes give a value or an error, within a limited depth of recursion.

use std::ops::Range;

use serde_json::{Number, Value};

/// The maximum depth of nesting, which is more than real bodies need. It stays below serde_json's
/// limit of 127 levels, because decoded values are later stored as JSON within other values.
pub const DEPTH_MAX: usize = 100;

const BACKSPACE: u8 = 0x08;
const FORM_FEED: u8 = 0x0c;

/// JSON escapes a character above U+FFFF as a pair: a high surrogate, and then a low one.
const HIGH_SURROGATES: Range<u32> = 0xd800..0xdc00;
const LOW_SURROGATES: Range<u32> = 0xdc00..0xe000;

/// A JSON syntax error. The messages are Go's.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt,
/// transcripts/txn/more.txt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("EOF")]
    Empty,
    #[error("unexpected EOF")]
    Truncated,
    #[error("invalid character {} {context}", quote(*.found))]
    Unexpected { found: u8, context: String },
    #[error("exceeded max depth of {DEPTH_MAX}")]
    TooDeep,
    #[error("json: cannot unmarshal number {0} into Go value of type float64")]
    NumberRange(String),
}

/// An error message quotes at most this many bytes of a client's input.
const SHOWN_BYTES_MAX: usize = 512;

/// Truncates a client's input, so that it can be quoted in an error message.
pub fn shown(text: &str) -> String {
    if text.len() <= SHOWN_BYTES_MAX {
        return text.to_owned();
    }
    let end = (0..=SHOWN_BYTES_MAX)
        .rev()
        .find(|at| text.is_char_boundary(*at))
        .unwrap_or(0);
    format!("{}...", text.get(..end).unwrap_or_default())
}

/// Parses the first JSON value in `text`. Any bytes after it are ignored, as in Go's decoder.
///
/// # Errors
/// When there is no value or it is malformed.
pub fn parse(text: &[u8]) -> Result<Value, ParseError> {
    parse_into(text, &mut PlainTree)
        .map(|(value, _)| value)
        .map_err(|(error, _)| error)
}

/// Parses the first JSON value in `text`, and builds it with `tree`. Returns the value and the
/// offset of its end.
///
/// # Errors
/// When there is no value or it is malformed. The error comes with the offset where it occurred.
pub fn parse_into<T: Tree>(
    text: &[u8],
    tree: &mut T,
) -> Result<(T::Node, usize), (ParseError, usize)> {
    let mut parser = Parser { text, at: 0, tree };
    parser.skip_blanks();
    if parser.peek().is_none() {
        return Err((ParseError::Empty, parser.at));
    }
    let depth = 0;
    match parser.value(depth) {
        Ok(node) => Ok((node, parser.at)),
        // The parser has already passed the unexpected character.
        Err(error @ ParseError::Unexpected { .. }) => Err((error, parser.at - 1)),
        Err(error) => Err((error, parser.at)),
    }
}

/// Builds the result of parsing from the scalars, arrays and objects that the parser finds.
pub trait Tree {
    type Node;
    /// Records where a value or a key is in the input.
    type Position: Copy;
    /// The maximum depth of nesting. Deeper input is an error.
    const DEPTH_MAX: usize;

    /// Converts a byte offset to a position. The parser calls this for each value and key, in the
    /// order in which they appear.
    fn position(&mut self, offset: usize) -> Self::Position;
    fn scalar(&mut self, position: Self::Position, value: Value) -> Self::Node;
    fn array(&mut self, position: Self::Position, items: Vec<Self::Node>) -> Self::Node;
    fn object(&mut self, position: Self::Position, fields: Vec<Field<Self>>) -> Self::Node;
}

/// A key, its position, and its value.
pub type Field<T> = (String, <T as Tree>::Position, <T as Tree>::Node);

/// Builds a `serde_json::Value`, and records no positions.
struct PlainTree;

impl Tree for PlainTree {
    type Node = Value;
    type Position = ();
    const DEPTH_MAX: usize = DEPTH_MAX;

    fn position(&mut self, _: usize) {}

    fn scalar(&mut self, (): (), value: Value) -> Value {
        value
    }

    fn array(&mut self, (): (), items: Vec<Value>) -> Value {
        Value::Array(items)
    }

    fn object(&mut self, (): (), fields: Vec<Field<Self>>) -> Value {
        fields
            .into_iter()
            .map(|(name, (), value)| (name, value))
            .collect()
    }
}

struct Parser<'a, T> {
    text: &'a [u8],
    /// The offset of the next byte to read.
    at: usize,
    tree: &'a mut T,
}

impl<T: Tree> Parser<'_, T> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn next(&mut self) -> Result<u8, ParseError> {
        let byte = self.peek().ok_or(ParseError::Truncated)?;
        self.at += 1;
        Ok(byte)
    }

    fn skip_blanks(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.at += 1;
        }
    }

    fn value(&mut self, depth: usize) -> Result<T::Node, ParseError> {
        if depth > T::DEPTH_MAX {
            return Err(ParseError::TooDeep);
        }
        self.skip_blanks();
        let position = self.tree.position(self.at);
        let value = match self.next()? {
            b'{' => {
                let context = "after object key:value pair";
                let fields = self.list(b'}', context, |parser| parser.field(depth + 1))?;
                return Ok(self.tree.object(position, fields));
            }
            b'[' => {
                let context = "after array element";
                let items = self.list(b']', context, |parser| parser.value(depth + 1))?;
                return Ok(self.tree.array(position, items));
            }
            b'"' => Value::String(self.string()?),
            b't' => self.literal("true", Value::Bool(true))?,
            b'f' => self.literal("false", Value::Bool(false))?,
            b'n' => self.literal("null", Value::Null)?,
            b'-' | b'0'..=b'9' => {
                self.at -= 1;
                self.number()?
            }
            found => return Err(unexpected(found, "looking for beginning of value")),
        };
        Ok(self.tree.scalar(position, value))
    }

    /// Parses the rest of `word`, whose first letter has been read, and returns `value`.
    fn literal(&mut self, word: &str, value: Value) -> Result<Value, ParseError> {
        for wanted in word.bytes().skip(1) {
            let found = self.next()?;
            if found != wanted {
                let wanted = char::from(wanted);
                return Err(unexpected(
                    found,
                    &format!("in literal {word} (expecting '{wanted}')"),
                ));
            }
        }
        Ok(value)
    }

    /// Parses the rest of an object or array whose opening bracket has been read. `part` parses one
    /// item, and `context` is for the error message if neither a comma nor `close` follows it.
    fn list<P>(
        &mut self,
        close: u8,
        context: &str,
        mut part: impl FnMut(&mut Self) -> Result<P, ParseError>,
    ) -> Result<Vec<P>, ParseError> {
        let mut parts = Vec::new();
        self.skip_blanks();
        if self.peek() == Some(close) {
            self.at += 1;
            return Ok(parts);
        }
        loop {
            parts.push(part(self)?);
            self.skip_blanks();
            match self.next()? {
                b',' => {}
                found if found == close => return Ok(parts),
                found => return Err(unexpected(found, context)),
            }
        }
    }

    fn field(&mut self, depth: usize) -> Result<Field<T>, ParseError> {
        self.skip_blanks();
        let position = self.tree.position(self.at);
        self.expect(b'"', "looking for beginning of object key string")?;
        let name = self.string()?;
        self.skip_blanks();
        self.expect(b':', "after object key")?;
        Ok((name, position, self.value(depth)?))
    }

    fn expect(&mut self, wanted: u8, context: &str) -> Result<(), ParseError> {
        let found = self.next()?;
        if found == wanted {
            Ok(())
        } else {
            Err(unexpected(found, context))
        }
    }

    /// Parses the rest of a string whose opening quote has been read.
    fn string(&mut self) -> Result<String, ParseError> {
        let mut bytes = Vec::new();
        loop {
            bytes.extend_from_slice(self.plain_bytes());
            match self.next()? {
                b'"' => break,
                b'\\' => self.escape(&mut bytes)?,
                found => return Err(unexpected(found, "in string literal")),
            }
        }
        let text = String::from_utf8(bytes);
        Ok(text.unwrap_or_else(|invalid| String::from_utf8_lossy(invalid.as_bytes()).into_owned()))
    }

    /// Consumes the bytes up to the next quote, backslash or control character.
    fn plain_bytes(&mut self) -> &[u8] {
        let start = self.at;
        while let Some(byte) = self.peek()
            && !matches!(byte, b'"' | b'\\' | 0..=0x1f)
        {
            self.at += 1;
        }
        self.text.get(start..self.at).unwrap_or_default()
    }

    /// Parses an escape whose backslash has been read, and appends its character to `bytes`.
    fn escape(&mut self, bytes: &mut Vec<u8>) -> Result<(), ParseError> {
        let plain = match self.next()? {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => BACKSPACE,
            b'f' => FORM_FEED,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let symbol = self.unicode_escape()?;
                bytes.extend_from_slice(symbol.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            found => return Err(unexpected(found, "in string escape code")),
        };
        bytes.push(plain);
        Ok(())
    }

    fn unicode_escape(&mut self) -> Result<char, ParseError> {
        let first = self.four_hex_digits()?;
        if !HIGH_SURROGATES.contains(&first) {
            return Ok(char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER));
        }
        // A high surrogate is valid only directly before a low one.
        let after_first = self.at;
        if self.text.get(self.at..self.at + 2) == Some(b"\\u") {
            self.at += 2;
            let second = self.four_hex_digits()?;
            if LOW_SURROGATES.contains(&second) {
                return Ok(join_surrogates(first, second));
            }
            self.at = after_first;
        }
        Ok(char::REPLACEMENT_CHARACTER)
    }

    fn four_hex_digits(&mut self) -> Result<u32, ParseError> {
        let mut code = 0;
        for _ in 0..4 {
            let found = self.next()?;
            let digit = char::from(found)
                .to_digit(16)
                .ok_or_else(|| unexpected(found, "in \\u hexadecimal character escape"))?;
            code = code * 16 + digit;
        }
        Ok(code)
    }

    fn number(&mut self) -> Result<Value, ParseError> {
        let start = self.at;
        if self.peek() == Some(b'-') {
            self.at += 1;
        }
        if self.peek() == Some(b'0') {
            self.at += 1;
        } else {
            self.digits("in numeric literal")?;
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits("in exponent of numeric literal")?;
        }
        let digits = self.text.get(start..self.at).unwrap_or_default();
        let text = String::from_utf8_lossy(digits);
        to_number(&text)
            .map(Value::Number)
            .ok_or_else(|| ParseError::NumberRange(shown(&text)))
    }

    /// Consumes one or more digits. `context` is for the error message if there is none.
    fn digits(&mut self, context: &str) -> Result<(), ParseError> {
        let found = self.next()?;
        if !found.is_ascii_digit() {
            return Err(unexpected(found, context));
        }
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.at += 1;
        }
        Ok(())
    }
}

/// Returns the character that a surrogate pair stands for. Each half supplies ten bits.
fn join_surrogates(high: u32, low: u32) -> char {
    let high_bits = high - HIGH_SURROGATES.start;
    let low_bits = low - LOW_SURROGATES.start;
    let code = 0x10000 + (high_bits << 10) + low_bits;
    char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
}

fn to_number(text: &str) -> Option<Number> {
    if let Ok(whole) = text.parse::<u64>() {
        return Some(whole.into());
    }
    if let Ok(whole) = text.parse::<i64>() {
        return Some(whole.into());
    }
    text.parse::<f64>().ok().and_then(Number::from_f64)
}

fn unexpected(found: u8, context: &str) -> ParseError {
    ParseError::Unexpected {
        found,
        context: context.to_owned(),
    }
}

/// Quotes a byte for an error message, as Go does.
fn quote(found: u8) -> String {
    match found {
        b'\'' | b'\n' | b'\r' | b'\t' => format!("'{}'", char::from(found).escape_default()),
        0..=0x1f | 0x7f => format!("'\\x{found:02x}'"),
        other => format!("'{}'", char::from(other)),
    }
}
