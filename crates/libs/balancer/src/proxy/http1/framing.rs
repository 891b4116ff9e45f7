//! Decodes the framing of an HTTP/1.1 body: a fixed length, chunks, or the end of the connection.
//!
//! Each chunk is a line with its size, that much data, and a CRLF. A chunk of size 0 ends the data,
//! and is followed by the trailers.
//!
//! Source: RFC 9112, sections 6.3 and 7.1.

use std::ops::Deref;

use bytes::{Buf, Bytes};
use httparse::Status;
use hyper::HeaderMap;
use hyper::body::Frame;

use super::error::Http1Error;
use super::head::header_map;

/// Trailers may have this many fields, even if fewer headers are allowed.
const TRAILER_LIMIT_MIN: usize = 100;
const INVALID_CHUNK: Http1Error = Http1Error::Invalid("an invalid chunk");

/// What the decoder expects next in a body. The numbers count the bytes that remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// A body of known length. `Length(0)` is also the final state of every other framing.
    Length(u64),
    /// A body that ends when the connection closes.
    UntilClose,
    /// The line that gives the size of the next chunk.
    ChunkSize,
    /// The data of a chunk. At `Chunk(0)`, only the CRLF after the data remains.
    Chunk(u64),
    /// The header fields after the last chunk.
    Trailers,
}

/// Says how the lines of trailers may end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LineEnds {
    /// Only with CRLF. This is for requests, because a proxy in front of this one might read a bare
    /// line feed differently, and expect the next request elsewhere.
    Strict,
    /// With CRLF or a bare line feed.
    Lenient,
}

impl Framing {
    /// Returns how many bytes of the body are still to come, if that is known.
    pub fn bytes_left(self) -> Option<u64> {
        if let Framing::Length(left) = self {
            Some(left)
        } else {
            None
        }
    }

    /// Takes the next frame from `unread`. Returns `None` at the end of the body, or if more bytes
    /// are needed. Trailers may have `fields_max` fields, or `TRAILER_LIMIT_MIN` if that is more.
    ///
    /// # Errors
    /// Fails if a chunk or a trailer is invalid. Later calls then fail in the same way.
    pub fn take(
        &mut self,
        unread: &mut (impl Buf + Deref<Target = [u8]>),
        line_ends: LineEnds,
        fields_max: usize,
    ) -> Result<Option<Frame<Bytes>>, Http1Error> {
        while !unread.is_empty() {
            match self {
                Framing::Length(0) => break,
                Framing::UntilClose => {
                    return Ok(Some(Frame::data(unread.copy_to_bytes(unread.len()))));
                }
                Framing::Chunk(0) => match unread.first_chunk::<2>() {
                    None => break,
                    Some(b"\r\n") => {
                        unread.advance(2);
                        *self = Framing::ChunkSize;
                    }
                    Some(_) => return Err(INVALID_CHUNK),
                },
                Framing::Length(remaining) | Framing::Chunk(remaining) => {
                    let length = usize::try_from(*remaining)
                        .unwrap_or(usize::MAX)
                        .min(unread.len());
                    *remaining -= length as u64;
                    return Ok(Some(Frame::data(unread.copy_to_bytes(length))));
                }
                Framing::ChunkSize => match take_chunk_size(unread)? {
                    None => break,
                    Some(0) => *self = Framing::Trailers,
                    Some(size) => *self = Framing::Chunk(size),
                },
                Framing::Trailers => {
                    let Some(trailers) = take_trailers(unread, line_ends, fields_max)? else {
                        break;
                    };
                    *self = Framing::Length(0);
                    if trailers.is_empty() {
                        return Ok(None);
                    }
                    return Ok(Some(Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }
}

/// Takes the line with a chunk's size from `unread`, if the line is complete.
///
/// This wraps httparse's parser. In addition, it rejects a line without a digit, rejects a line
/// feed inside a chunk extension, and accepts any number of leading zeros.
fn take_chunk_size(
    unread: &mut (impl Buf + Deref<Target = [u8]>),
) -> Result<Option<u64>, Http1Error> {
    let line = unread
        .split_inclusive(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let has_digit = line.first().is_some_and(u8::is_ascii_hexdigit);
    // Skip the leading zeros except the last one, which may be the whole size.
    let leading_zeros = line.iter().take_while(|byte| **byte == b'0').count();
    let (_, trimmed_line) = line.split_at(leading_zeros.saturating_sub(1));
    match httparse::parse_chunk_size(trimmed_line) {
        Ok(Status::Complete((_, size))) if has_digit => {
            unread.advance(line.len());
            Ok(Some(size))
        }
        Ok(Status::Partial) if !line.ends_with(b"\n") => Ok(None),
        // A line that has ended while httparse wants more has a bare line feed.
        _ => Err(INVALID_CHUNK),
    }
}

fn take_trailers(
    unread: &mut (impl Buf + Deref<Target = [u8]>),
    line_ends: LineEnds,
    fields_max: usize,
) -> Result<Option<HeaderMap>, Http1Error> {
    // Most bodies have no trailers, and need no room for them.
    if unread.starts_with(b"\r\n") {
        unread.advance(2);
        return Ok(Some(HeaderMap::new()));
    }
    let line_count = memchr::memchr_iter(b'\n', unread).count();
    let room = line_count.min(fields_max.max(TRAILER_LIMIT_MIN));
    let mut fields = vec![httparse::EMPTY_HEADER; room];
    let Status::Complete((length, fields)) = httparse::parse_headers(unread, &mut fields)? else {
        return Ok(None);
    };
    let (parsed_bytes, _) = unread.split_at(length);
    let mut lines = parsed_bytes.split_inclusive(|byte| *byte == b'\n');
    if line_ends == LineEnds::Strict && !lines.all(|line| line.ends_with(b"\r\n")) {
        return Err(INVALID_CHUNK);
    }
    let trailers = header_map(HeaderMap::new(), fields, Bytes::copy_from_slice);
    unread.advance(length);
    Ok(Some(trailers))
}
