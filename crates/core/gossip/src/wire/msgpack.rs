//! The part of MessagePack that memberlist and serf use.
//!
//! They write strings and bytes in the one form of the old specification, which has neither `str 8`
//! nor `bin`. The reader accepts both specifications, and never allocates.
//! Source: msgpack.org, "MessagePack specification", and its old version.

use super::WireError;

/// Reads values one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

/// One value, or the head of an array or a map.
enum Token<'a> {
    Nil,
    Boolean(bool),
    Unsigned(u64),
    /// A negative number or a float.
    Other,
    Bytes(&'a [u8]),
    Array(usize),
    Map(usize),
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The bytes that are not read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Takes the next `len` bytes as they are.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// A string of bytes; nil is an empty one.
    pub fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        match self.token()? {
            Token::Bytes(bytes) => Ok(bytes),
            Token::Nil => Ok(&[]),
            _ => Err(WireError::Malformed("expected a string")),
        }
    }

    pub fn text(&mut self) -> Result<&'a str, WireError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| WireError::Malformed("text is not UTF-8"))
    }

    pub fn boolean(&mut self) -> Result<bool, WireError> {
        match self.token()? {
            Token::Boolean(value) => Ok(value),
            Token::Unsigned(value) => Ok(value != 0),
            _ => Err(WireError::Malformed("expected a boolean")),
        }
    }

    /// A number that fits the type that the caller needs.
    pub fn unsigned<T: TryFrom<u64>>(&mut self) -> Result<T, WireError> {
        let value = match self.token()? {
            Token::Unsigned(value) => value,
            Token::Nil => 0,
            _ => return Err(WireError::Malformed("expected a number above zero")),
        };
        T::try_from(value).map_err(|_| WireError::Malformed("a number is too large"))
    }

    /// A float of 64 bits.
    pub fn float(&mut self) -> Result<f64, WireError> {
        match self.number(1)? {
            0xcb => Ok(f64::from_bits(self.number(8)?)),
            _ => Err(WireError::Malformed("expected a float")),
        }
    }

    /// The length of an array, whose values follow; nil is an empty one.
    pub fn array(&mut self) -> Result<usize, WireError> {
        match self.token()? {
            Token::Array(len) => Ok(len),
            Token::Nil => Ok(0),
            _ => Err(WireError::Malformed("expected an array")),
        }
    }

    /// The length of a map, whose keys and values follow; nil is an empty one.
    pub fn map(&mut self) -> Result<usize, WireError> {
        match self.token()? {
            Token::Map(len) => Ok(len),
            Token::Nil => Ok(0),
            _ => Err(WireError::Malformed("expected a map")),
        }
    }

    /// Reads a record. `field` gets each key and has to read or skip its value.
    pub fn record(
        &mut self,
        mut field: impl FnMut(&str, &mut Self) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        for _ in 0..self.map()? {
            let key = self.text()?;
            field(key, self)?;
        }
        Ok(())
    }

    /// Skips one value with everything in it.
    pub fn skip(&mut self) -> Result<(), WireError> {
        let mut values = 1;
        while values > 0 {
            values = self.skip_head(values)?;
        }
        Ok(())
    }

    /// Skips the first of `values` values, but not the values in it. Returns how many follow, with
    /// those.
    pub fn skip_head(&mut self, values: usize) -> Result<usize, WireError> {
        let inner = match self.token()? {
            Token::Array(len) => len,
            Token::Map(len) => len.saturating_mul(2),
            _ => 0,
        };
        Ok(values.saturating_sub(1).saturating_add(inner))
    }

    fn token(&mut self) -> Result<Token<'a>, WireError> {
        let marker = self.number(1)?;
        let low = |mask: u64| usize::try_from(marker & mask).unwrap_or_default();
        Ok(match marker {
            0x00..=0x7f => Token::Unsigned(marker),
            0x80..=0x8f => Token::Map(low(0x0f)),
            0x90..=0x9f => Token::Array(low(0x0f)),
            0xa0..=0xbf => Token::Bytes(self.take(low(0x1f))?),
            0xc0 => Token::Nil,
            0xc2 | 0xc3 => Token::Boolean(marker == 0xc3),
            0xc4 | 0xd9 => self.sized_bytes(1)?,
            0xc5 | 0xda => self.sized_bytes(2)?,
            0xc6 | 0xdb => self.sized_bytes(4)?,
            0xca => self.other(4)?,
            0xcb => self.other(8)?,
            0xcc => Token::Unsigned(self.number(1)?),
            0xcd => Token::Unsigned(self.number(2)?),
            0xce => Token::Unsigned(self.number(4)?),
            0xcf => Token::Unsigned(self.number(8)?),
            0xd0 => self.signed(1)?,
            0xd1 => self.signed(2)?,
            0xd2 => self.signed(4)?,
            0xd3 => self.signed(8)?,
            0xdc => Token::Array(self.len(2)?),
            0xdd => Token::Array(self.len(4)?),
            0xde => Token::Map(self.len(2)?),
            0xdf => Token::Map(self.len(4)?),
            0xe0.. => Token::Other,
            _ => return Err(WireError::Malformed("unknown kind of value")),
        })
    }

    /// A number in so many bytes, the highest first.
    fn number(&mut self, width: usize) -> Result<u64, WireError> {
        Ok(self
            .take(width)?
            .iter()
            .fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn len(&mut self, width: usize) -> Result<usize, WireError> {
        usize::try_from(self.number(width)?).map_err(|_| WireError::Malformed("too long"))
    }

    fn sized_bytes(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        let len = self.len(width)?;
        Ok(Token::Bytes(self.take(len)?))
    }

    fn signed(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        let value = self.number(width)?;
        let is_negative = value >> (width * 8 - 1) == 1;
        Ok(if is_negative {
            Token::Other
        } else {
            Token::Unsigned(value)
        })
    }

    fn other(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        self.take(width)?;
        Ok(Token::Other)
    }
}

/// Appends values to a buffer, each in its shortest form.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    pub fn nil(&mut self) -> &mut Self {
        self.out.push(0xc0);
        self
    }

    pub fn boolean(&mut self, value: bool) -> &mut Self {
        self.out.push(0xc2 | u8::from(value));
        self
    }

    pub fn unsigned(&mut self, value: impl Into<u64>) -> &mut Self {
        let bytes = value.into().to_be_bytes();
        match bytes {
            [0, 0, 0, 0, 0, 0, 0, low @ 0..0x80] => self.out.push(low),
            [0, 0, 0, 0, 0, 0, 0, low] => self.out.extend([0xcc, low]),
            [0, 0, 0, 0, 0, 0, low @ ..] => self.marked(0xcd, &low),
            [0, 0, 0, 0, low @ ..] => self.marked(0xce, &low),
            _ => self.marked(0xcf, &bytes),
        }
        self
    }

    pub fn float(&mut self, value: f64) -> &mut Self {
        self.marked(0xcb, &value.to_be_bytes());
        self
    }

    pub fn text(&mut self, value: &str) -> &mut Self {
        self.bytes(value.as_bytes())
    }

    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        self.head(value.len(), (0xa0, 32), (0xda, 0xdb));
        self.out.extend_from_slice(value);
        self
    }

    /// The head of an array; its values follow.
    pub fn array(&mut self, len: usize) -> &mut Self {
        self.head(len, (0x90, 16), (0xdc, 0xdd))
    }

    /// The head of a map; its keys and values follow.
    pub fn map(&mut self, len: usize) -> &mut Self {
        self.head(len, (0x80, 16), (0xde, 0xdf))
    }

    /// A length: in the marker `short.0` if it is below `short.1`, or after one of the others.
    fn head(&mut self, len: usize, short: (u8, u8), long: (u8, u8)) -> &mut Self {
        match (u8::try_from(len), u16::try_from(len)) {
            (Ok(len), _) if len < short.1 => self.out.push(short.0 | len),
            (_, Ok(len)) => self.marked(long.0, &len.to_be_bytes()),
            _ => {
                let len = u32::try_from(len);
                assert!(len.is_ok(), "a value above 4 GiB is never encoded");
                self.marked(long.1, &len.unwrap_or_default().to_be_bytes());
            }
        }
        self
    }

    fn marked(&mut self, marker: u8, bytes: &[u8]) {
        self.out.push(marker);
        self.out.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut Writer::new(&mut out));
        out
    }

    proptest! {
        #[test]
        fn values_read_back(
            number: u64,
            shift in 0u32..64,
            bytes: Vec<u8>,
            len in 0usize..100_000,
        ) {
            let number = number >> shift;
            let out = written(|to| { to.unsigned(number).bytes(&bytes).array(len).map(len); });
            let mut from = Reader::new(&out);
            prop_assert_eq!(from.unsigned::<u64>(), Ok(number));
            prop_assert_eq!(from.bytes(), Ok(&bytes[..]));
            prop_assert_eq!(from.array(), Ok(len));
            prop_assert_eq!(from.map(), Ok(len));
        }
    }

    #[test]
    fn strings_above_31_bytes_have_a_length_of_two_bytes() {
        let out = written(|to| _ = to.bytes(&[7; 32]));
        assert_eq!(out[..4], [0xda, 0, 32, 7]);
    }

    #[test]
    fn the_forms_of_the_new_specification_are_read() {
        let mut from = Reader::new(&[0xd9, 1, b'a', 0xc4, 1, b'b', 0xd1, 2, 0x4d, 0xd3, 0x80]);
        assert_eq!((from.text(), from.bytes()), (Ok("a"), Ok(&b"b"[..])));
        assert_eq!(from.unsigned::<u16>(), Ok(0x24d));
        assert_eq!(from.unsigned::<u64>(), Err(WireError::Truncated));
    }

    #[test]
    fn a_skipped_value_ends_where_the_next_begins() {
        let out = written(|to| {
            to.map(2)
                .text("a")
                .array(2)
                .nil()
                .unsigned(300u32)
                .text("b")
                .boolean(true)
                .unsigned(9u8);
        });
        let mut from = Reader::new(&out);
        assert_eq!(from.skip(), Ok(()));
        assert_eq!(from.unsigned::<u8>(), Ok(9));
    }
}
