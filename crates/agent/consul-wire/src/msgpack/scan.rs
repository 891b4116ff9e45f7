//! Finds where MessagePack values begin and end, without decoding them.
//!
//! Each value starts with a head, which gives its type and length. A scan jumps from head to head,
//! and counts the values still to come: an array or a map adds its contents to that count.
//! Invariant: scanning allocates nothing, and reads bytes again only if a head was incomplete.

use rmp::Marker;
pub use tribune_archive::Head;
use tribune_archive::HeadInput;

use super::CodecError;

/// Reads the head of a value, which gives its type and length, and advances `input` past it.
///
/// # Errors
/// Fails if the input ends within the head, or if the value has an extension type.
#[inline]
pub fn read_head(input: &mut &[u8]) -> Result<Head, CodecError> {
    Head::read(&mut Slice(input))
}

/// Lets `Head::read` consume bytes from the front of a slice.
struct Slice<'a, 'b>(&'a mut &'b [u8]);

impl HeadInput for Slice<'_, '_> {
    type Error = CodecError;

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(CodecError::Truncated)?;
        *self.0 = rest;
        Ok(*bytes)
    }

    fn unknown_marker(byte: u8) -> CodecError {
        CodecError::UnknownMarker(byte)
    }
}

/// Finds the end of one value in a buffer that grows.
#[derive(Clone, Copy, Debug)]
pub struct Scanner {
    /// The offset of the next value's head. After a long string, it may lie beyond the buffer's
    /// end.
    offset: usize,
    /// How many values, including nested ones, are known to follow from `offset` on.
    values_left: usize,
}

impl Default for Scanner {
    fn default() -> Scanner {
        Scanner {
            offset: 0,
            values_left: 1,
        }
    }
}

impl Scanner {
    /// Continues the scan. Returns the length of the value once the buffer contains all of it.
    ///
    /// # Errors
    /// Fails if the buffer does not contain MessagePack.
    pub fn advance(&mut self, buffer: &[u8]) -> Result<Option<usize>, CodecError> {
        while self.values_left > 0 {
            if let Some(length) = buffer.get(self.offset).copied().and_then(short_length) {
                self.offset += length;
                self.values_left -= 1;
                continue;
            }
            let mut rest = buffer.get(self.offset..).unwrap_or_default();
            let (content_bytes, nested_values) = match read_head(&mut rest) {
                Err(CodecError::Truncated) => return Ok(None),
                Err(error) => return Err(error),
                Ok(Head::Bytes(bytes)) => (bytes, 0),
                Ok(Head::Array(items)) => (0, items),
                Ok(Head::Map(pairs)) => (0, pairs.saturating_mul(2)),
                Ok(_) => (0, 0),
            };
            let head_end = buffer.len() - rest.len();
            self.offset = head_end.saturating_add(content_bytes);
            self.values_left = (self.values_left - 1).saturating_add(nested_values);
        }
        if self.offset > buffer.len() {
            return Ok(None);
        }
        Ok(Some(self.offset))
    }

    /// Returns a lower bound for the length of the value that is being scanned, in bytes.
    pub fn bytes_min(&self) -> usize {
        // Each remaining value takes at least one byte.
        self.offset.saturating_add(self.values_left)
    }

    /// Removes from `buffer` the bytes that the scanner has already passed. A caller uses this to
    /// skip a MessagePack value that is too long to hold in memory. The scanner can still find the
    /// end of that value, so that the next one can be read.
    pub fn discard(&mut self, buffer: &mut Vec<u8>) {
        let bytes = self.offset.min(buffer.len());
        buffer.drain(..bytes);
        self.offset -= bytes;
    }
}

/// Splits `input` into its first value and the bytes that follow that value.
///
/// # Errors
/// Fails if the input does not begin with a complete value.
#[inline]
pub fn split_value(input: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
    let length = match input.first().copied().and_then(short_length) {
        Some(length) => Some(length),
        None => Scanner::default().advance(input)?,
    };
    length
        .and_then(|length| input.split_at_checked(length))
        .ok_or(CodecError::Truncated)
}

/// Returns the length of a value if its first byte determines it. This fast path covers most of an
/// RPC request, namely the field names and their zero values.
#[inline]
fn short_length(first: u8) -> Option<usize> {
    match Marker::from_u8(first) {
        Marker::Null | Marker::False | Marker::True | Marker::FixPos(_) => Some(1),
        Marker::FixStr(bytes) => Some(1 + usize::from(bytes)),
        _ => None,
    }
}
