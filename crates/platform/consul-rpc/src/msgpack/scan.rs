//! Finds where values begin and end, without decoding them.
//! Invariant: it allocates nothing, and looks at each byte at most once per complete head.

use rmp::Marker;

use super::CodecError;

/// A scalar, or the start of a value with its length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Head {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A string or bytes.
    Bytes(usize),
    Array(usize),
    Map(usize),
}

impl Head {
    /// Reads a head from the start of `input`, and advances it.
    ///
    /// # Errors
    /// If the input ends within the head, or has an extension type.
    pub fn read(input: &mut &[u8]) -> Result<Head, CodecError> {
        let [byte] = take(input)?;
        Ok(match Marker::from_u8(byte) {
            Marker::Null => Head::Nil,
            Marker::True => Head::Bool(true),
            Marker::False => Head::Bool(false),
            Marker::FixPos(number) => Head::Unsigned(number.into()),
            Marker::FixNeg(number) => Head::Signed(number.into()),
            Marker::U8 => Head::Unsigned(u8::from_be_bytes(take(input)?).into()),
            Marker::U16 => Head::Unsigned(u16::from_be_bytes(take(input)?).into()),
            Marker::U32 => Head::Unsigned(u32::from_be_bytes(take(input)?).into()),
            Marker::U64 => Head::Unsigned(u64::from_be_bytes(take(input)?)),
            Marker::I8 => Head::Signed(i8::from_be_bytes(take(input)?).into()),
            Marker::I16 => Head::Signed(i16::from_be_bytes(take(input)?).into()),
            Marker::I32 => Head::Signed(i32::from_be_bytes(take(input)?).into()),
            Marker::I64 => Head::Signed(i64::from_be_bytes(take(input)?)),
            Marker::F32 => Head::Float(f32::from_be_bytes(take(input)?).into()),
            Marker::F64 => Head::Float(f64::from_be_bytes(take(input)?)),
            Marker::FixStr(bytes) => Head::Bytes(bytes.into()),
            Marker::Str8 | Marker::Bin8 => Head::Bytes(length::<1>(input)?),
            Marker::Str16 | Marker::Bin16 => Head::Bytes(length::<2>(input)?),
            Marker::Str32 | Marker::Bin32 => Head::Bytes(length::<4>(input)?),
            Marker::FixArray(items) => Head::Array(items.into()),
            Marker::Array16 => Head::Array(length::<2>(input)?),
            Marker::Array32 => Head::Array(length::<4>(input)?),
            Marker::FixMap(pairs) => Head::Map(pairs.into()),
            Marker::Map16 => Head::Map(length::<2>(input)?),
            Marker::Map32 => Head::Map(length::<4>(input)?),
            _ => return Err(CodecError::UnknownMarker(byte)),
        })
    }
}

/// Finds the end of one value in a buffer that grows.
#[derive(Clone, Copy, Debug)]
pub struct Scanner {
    /// Where the next head is. That may be beyond the buffer, after a long string.
    offset: usize,
    values_left: usize,
}

impl Default for Scanner {
    fn default() -> Scanner {
        Scanner { offset: 0, values_left: 1 }
    }
}

impl Scanner {
    /// The length of the value, once the buffer contains all of it.
    ///
    /// # Errors
    /// If the buffer does not contain MessagePack.
    pub fn advance(&mut self, buffer: &[u8]) -> Result<Option<usize>, CodecError> {
        while self.values_left > 0 {
            let mut rest = buffer.get(self.offset..).unwrap_or_default();
            let (bytes, values) = match Head::read(&mut rest) {
                Err(CodecError::Truncated) => return Ok(None),
                Err(error) => return Err(error),
                Ok(Head::Bytes(bytes)) => (bytes, 0),
                Ok(Head::Array(items)) => (0, items),
                Ok(Head::Map(pairs)) => (0, pairs.saturating_mul(2)),
                Ok(_) => (0, 0),
            };
            self.offset = (buffer.len() - rest.len()).saturating_add(bytes);
            self.values_left = (self.values_left - 1).saturating_add(values);
        }
        Ok((self.offset <= buffer.len()).then_some(self.offset))
    }

    /// The value has at least this many bytes.
    pub fn bytes_min(&self) -> usize {
        self.offset.saturating_add(self.values_left)
    }

    /// Removes the bytes that were scanned, for a value that is too long to keep.
    pub fn discard(&mut self, buffer: &mut Vec<u8>) {
        let bytes = self.offset.min(buffer.len());
        buffer.drain(..bytes);
        self.offset -= bytes;
    }
}

/// The first value, and what follows it.
///
/// # Errors
/// If the input does not begin with a whole value.
pub fn split_value(input: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
    let length = Scanner::default().advance(input)?;
    length.and_then(|length| input.split_at_checked(length)).ok_or(CodecError::Truncated)
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], CodecError> {
    let (bytes, rest) = input.split_first_chunk().ok_or(CodecError::Truncated)?;
    *input = rest;
    Ok(*bytes)
}

fn length<const N: usize>(input: &mut &[u8]) -> Result<usize, CodecError> {
    Ok(take::<N>(input)?.into_iter().fold(0, |sum, byte| sum << 8 | usize::from(byte)))
}
