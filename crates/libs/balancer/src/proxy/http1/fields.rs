//! Helpers for the header fields of HTTP/1 messages. They serve the connections from clients, and
//! the connections to instances.

use std::mem::MaybeUninit;

use httparse::Header;
use hyper::header::{CONTENT_LENGTH, HeaderName};

use crate::proxy::head::headers::list_items;

/// The number of header fields for which `FieldSpace` has room on the stack.
const STACK_FIELDS: usize = 100;

/// The room that httparse needs for the fields of a message.
pub struct FieldSpace<'a> {
    stack: [MaybeUninit<Header<'a>>; STACK_FIELDS],
    heap: Vec<MaybeUninit<Header<'a>>>,
}

impl<'a> FieldSpace<'a> {
    #[inline]
    pub fn new() -> FieldSpace<'a> {
        FieldSpace {
            stack: [const { MaybeUninit::uninit() }; STACK_FIELDS],
            heap: Vec::new(),
        }
    }

    /// Returns room for exactly `count` fields, which is on the stack unless they are too many.
    #[inline]
    pub fn for_fields(&mut self, count: usize) -> &mut [MaybeUninit<Header<'a>>] {
        self.stack.get_mut(..count).unwrap_or_else(|| {
            self.heap.resize(count, MaybeUninit::uninit());
            &mut self.heap
        })
    }
}

/// Parses the value of `Content-Length`.
pub fn parse_length(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let mut length: u64 = 0;
    for byte in digits {
        let digit = char::from(*byte).to_digit(10)?;
        length = length.checked_mul(10)?.checked_add(digit.into())?;
    }
    // The length must fit into an `i64`, because most programs would read a larger one as negative.
    i64::try_from(length).is_ok().then_some(length)
}

/// Returns true if the last coding in a value of `Transfer-Encoding` is `chunked`.
#[inline]
pub fn ends_with_chunked(codings: &[u8]) -> bool {
    let last_coding = list_items(codings).last();
    last_coding.is_some_and(|coding| coding.eq_ignore_ascii_case(b"chunked"))
}

#[inline]
pub fn put_field(name: &HeaderName, value: &[u8], output: &mut Vec<u8>) {
    output.extend_from_slice(name.as_ref());
    output.extend_from_slice(b": ");
    output.extend_from_slice(value);
    output.extend_from_slice(b"\r\n");
}

pub fn put_length(length: u64, output: &mut Vec<u8>) {
    let mut digits = itoa::Buffer::new();
    put_field(&CONTENT_LENGTH, digits.format(length).as_bytes(), output);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_consists_of_digits_and_fits_into_an_i64() {
        let largest = Some(i64::MAX.unsigned_abs());
        assert_eq!(parse_length(b"009223372036854775807"), largest);
        for invalid in ["", "9223372036854775808", "+1", "-0", "1 2", "1a", "\u{b2}"] {
            assert_eq!(parse_length(invalid.as_bytes()), None, "{invalid:?}");
        }
    }
}
