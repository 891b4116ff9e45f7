//! The part of MessagePack that memberlist and serf use.
//!
//! Those libraries write both strings and bytes in the single raw format of the old specification,
//! which has neither `str 8` nor `bin`. The reader accepts both specifications, and never
//! allocates.
//! Source: msgpack.org, "MessagePack specification", and its old version.

use super::WireError;

// The markers, as the specification names them. A marker is the first byte of a value. In the
// formats named `FIX...`, a small number or length is part of the marker itself.
const POSITIVE_FIXINT_LAST: u8 = 0x7f;
const FIXMAP: u8 = 0x80;
const FIXMAP_LAST: u8 = 0x8f;
const FIXARRAY: u8 = 0x90;
const FIXARRAY_LAST: u8 = 0x9f;
const FIXSTR: u8 = 0xa0;
const FIXSTR_LAST: u8 = 0xbf;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const BIN_8: u8 = 0xc4;
const BIN_16: u8 = 0xc5;
const BIN_32: u8 = 0xc6;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const UINT_16: u8 = 0xcd;
const UINT_32: u8 = 0xce;
const UINT_64: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_16: u8 = 0xd1;
const INT_32: u8 = 0xd2;
const INT_64: u8 = 0xd3;
const STR_8: u8 = 0xd9;
const STR_16: u8 = 0xda;
const STR_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;
const NEGATIVE_FIXINT: u8 = 0xe0;

/// Reads MessagePack values from a byte slice, one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

/// One scalar value, or the header of an array or a map.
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

    /// Returns the bytes that have not been read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Consumes the next `len` bytes without interpreting them.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads a string or a binary value as bytes. Nil is read as an empty slice.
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

    /// Reads a non-negative integer, which must fit into `T`. Nil is read as zero.
    pub fn unsigned<T: TryFrom<u64>>(&mut self) -> Result<T, WireError> {
        let value = match self.token()? {
            Token::Unsigned(value) => value,
            Token::Nil => 0,
            _ => return Err(WireError::Malformed("expected a number above zero")),
        };
        T::try_from(value).map_err(|_| WireError::Malformed("a number is too large"))
    }

    /// Reads a 64-bit float.
    pub fn float(&mut self) -> Result<f64, WireError> {
        match self.marker()? {
            FLOAT_64 => Ok(f64::from_bits(self.number(8)?)),
            _ => Err(WireError::Malformed("expected a float")),
        }
    }

    /// Reads the header of an array, and returns the number of values that follow. Nil counts as an
    /// empty array.
    pub fn array(&mut self) -> Result<usize, WireError> {
        match self.token()? {
            Token::Array(len) => Ok(len),
            Token::Nil => Ok(0),
            _ => Err(WireError::Malformed("expected an array")),
        }
    }

    /// Reads the header of a map, and returns the number of key-value pairs that follow. Nil counts
    /// as an empty map.
    pub fn map(&mut self) -> Result<usize, WireError> {
        match self.token()? {
            Token::Map(len) => Ok(len),
            Token::Nil => Ok(0),
            _ => Err(WireError::Malformed("expected a map")),
        }
    }

    /// Reads a map with string keys. `field` is called with each key, and must read or skip the
    /// key's value.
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

    /// Skips one value, including all values that are nested in it.
    pub fn skip(&mut self) -> Result<(), WireError> {
        let mut pending = 1;
        while pending > 0 {
            pending = self.skip_head(pending)?;
        }
        Ok(())
    }

    /// Skips one token out of `values` pending values, and returns how many are pending afterwards.
    /// If the token starts an array or a map, its elements are added to that number.
    pub fn skip_head(&mut self, values: usize) -> Result<usize, WireError> {
        let inner = match self.token()? {
            Token::Array(len) => len,
            Token::Map(len) => len.saturating_mul(2),
            _ => 0,
        };
        Ok(values.saturating_sub(1).saturating_add(inner))
    }

    fn token(&mut self) -> Result<Token<'a>, WireError> {
        let marker = self.marker()?;
        Ok(match marker {
            0..=POSITIVE_FIXINT_LAST => Token::Unsigned(u64::from(marker)),
            FIXMAP..=FIXMAP_LAST => Token::Map(usize::from(marker - FIXMAP)),
            FIXARRAY..=FIXARRAY_LAST => Token::Array(usize::from(marker - FIXARRAY)),
            FIXSTR..=FIXSTR_LAST => Token::Bytes(self.take(usize::from(marker - FIXSTR))?),
            NIL => Token::Nil,
            FALSE => Token::Boolean(false),
            TRUE => Token::Boolean(true),
            BIN_8 | STR_8 => self.sized_bytes(1)?,
            BIN_16 | STR_16 => self.sized_bytes(2)?,
            BIN_32 | STR_32 => self.sized_bytes(4)?,
            FLOAT_32 => self.skip_float(4)?,
            FLOAT_64 => self.skip_float(8)?,
            UINT_8 => Token::Unsigned(self.number(1)?),
            UINT_16 => Token::Unsigned(self.number(2)?),
            UINT_32 => Token::Unsigned(self.number(4)?),
            UINT_64 => Token::Unsigned(self.number(8)?),
            INT_8 => self.signed(1)?,
            INT_16 => self.signed(2)?,
            INT_32 => self.signed(4)?,
            INT_64 => self.signed(8)?,
            ARRAY_16 => Token::Array(self.len(2)?),
            ARRAY_32 => Token::Array(self.len(4)?),
            MAP_16 => Token::Map(self.len(2)?),
            MAP_32 => Token::Map(self.len(4)?),
            NEGATIVE_FIXINT.. => Token::Other,
            _ => return Err(WireError::Malformed("unknown kind of value")),
        })
    }

    fn marker(&mut self) -> Result<u8, WireError> {
        self.take(1)?.first().copied().ok_or(WireError::Truncated)
    }

    /// Reads a big-endian unsigned integer of `width` bytes.
    fn number(&mut self, width: usize) -> Result<u64, WireError> {
        Ok(self
            .take(width)?
            .iter()
            .fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn len(&mut self, width: usize) -> Result<usize, WireError> {
        usize::try_from(self.number(width)?).map_err(|_| WireError::Malformed("too long"))
    }

    /// Reads a length of `width` bytes, and then that many bytes.
    fn sized_bytes(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        let len = self.len(width)?;
        Ok(Token::Bytes(self.take(len)?))
    }

    fn signed(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        let value = self.number(width)?;
        let sign_bit = value >> (width * 8 - 1);
        let is_negative = sign_bit == 1;
        Ok(if is_negative {
            Token::Other
        } else {
            Token::Unsigned(value)
        })
    }

    fn skip_float(&mut self, width: usize) -> Result<Token<'a>, WireError> {
        self.take(width)?;
        Ok(Token::Other)
    }
}

/// Appends MessagePack values to a buffer, each in its shortest encoding.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    pub fn nil(&mut self) -> &mut Self {
        self.out.push(NIL);
        self
    }

    pub fn boolean(&mut self, value: bool) -> &mut Self {
        self.out.push(if value { TRUE } else { FALSE });
        self
    }

    pub fn unsigned(&mut self, value: impl Into<u64>) -> &mut Self {
        let bytes = value.into().to_be_bytes();
        // The more leading zero bytes the number has, the shorter its format is.
        match bytes {
            [0, 0, 0, 0, 0, 0, 0, low @ 0..=POSITIVE_FIXINT_LAST] => self.out.push(low),
            [0, 0, 0, 0, 0, 0, 0, low] => self.out.extend([UINT_8, low]),
            [0, 0, 0, 0, 0, 0, low @ ..] => self.write_with_marker(UINT_16, &low),
            [0, 0, 0, 0, low @ ..] => self.write_with_marker(UINT_32, &low),
            _ => self.write_with_marker(UINT_64, &bytes),
        }
        self
    }

    pub fn float(&mut self, value: f64) -> &mut Self {
        self.write_with_marker(FLOAT_64, &value.to_be_bytes());
        self
    }

    pub fn text(&mut self, value: &str) -> &mut Self {
        self.bytes(value.as_bytes())
    }

    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        self.header(value.len(), STRING_MARKERS);
        self.out.extend_from_slice(value);
        self
    }

    /// Writes the header of an array. The caller must then write its `len` values.
    pub fn array(&mut self, len: usize) -> &mut Self {
        self.header(len, ARRAY_MARKERS)
    }

    /// Writes the header of a map. The caller must then write its `len` keys and values.
    pub fn map(&mut self, len: usize) -> &mut Self {
        self.header(len, MAP_MARKERS)
    }

    /// Writes the marker and the length of a string, array or map in the shortest form that fits.
    fn header(&mut self, len: usize, markers: LengthMarkers) -> &mut Self {
        match (u8::try_from(len), u16::try_from(len)) {
            (Ok(len), _) if len < markers.inline_limit => self.out.push(markers.inline | len),
            (_, Ok(len)) => self.write_with_marker(markers.length_16, &len.to_be_bytes()),
            _ => {
                let len = u32::try_from(len);
                assert!(len.is_ok(), "a value above 4 GiB is never encoded");
                self.write_with_marker(markers.length_32, &len.unwrap_or_default().to_be_bytes());
            }
        }
        self
    }

    fn write_with_marker(&mut self, marker: u8, bytes: &[u8]) {
        self.out.push(marker);
        self.out.extend_from_slice(bytes);
    }
}

/// The marker bytes of a MessagePack type whose values have a length.
#[derive(Clone, Copy)]
struct LengthMarkers {
    /// The first byte of a string, array or map that is shorter than `inline_limit`. The length is
    /// stored in the low bits of this same byte.
    inline: u8,
    inline_limit: u8,
    /// The first byte of a string, array or map whose length is stored in the next two bytes.
    length_16: u8,
    /// The marker that is followed by a 32-bit length.
    length_32: u8,
}

const STRING_MARKERS: LengthMarkers = LengthMarkers {
    inline: FIXSTR,
    inline_limit: 32,
    length_16: STR_16,
    length_32: STR_32,
};
const ARRAY_MARKERS: LengthMarkers = LengthMarkers {
    inline: FIXARRAY,
    inline_limit: 16,
    length_16: ARRAY_16,
    length_32: ARRAY_32,
};
const MAP_MARKERS: LengthMarkers = LengthMarkers {
    inline: FIXMAP,
    inline_limit: 16,
    length_16: MAP_16,
    length_32: MAP_32,
};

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
