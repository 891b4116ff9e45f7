//! Decodes the framing of an HTTP/1.1 response body: a fixed length, chunks, or the end of the
//! connection.
//!
//! Source: RFC 9112, sections 6.3 and 7.1.

use bytes::{Buf as _, Bytes};
use httparse::Status;
use hyper::HeaderMap;
use hyper::body::Frame;

use super::Http1Error;
use super::head::{FIELDS_MAX, header_map};

const INVALID_CHUNK: Http1Error = Http1Error::Invalid("an invalid chunk");

/// What the decoder expects next in a body. The numbers count the bytes that remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// A body of known length. `Length(0)` is also the final state of every other framing.
    Length(u64),
    UntilClose,
    ChunkSize,
    Chunk(u64),
    Trailers,
}

impl Framing {
    /// Takes the next frame from `unread`. Returns `None` at the end of the body, or if more bytes
    /// are needed.
    ///
    /// # Errors
    /// Fails if a chunk or a trailer is invalid. Later calls then fail in the same way.
    pub fn take(&mut self, unread: &mut Bytes) -> Result<Option<Frame<Bytes>>, Http1Error> {
        while !unread.is_empty() {
            match self {
                Framing::Length(0) => break,
                Framing::UntilClose => return Ok(Some(Frame::data(std::mem::take(unread)))),
                Framing::Chunk(0) => match unread.first_chunk() {
                    None => break,
                    Some(b"\r\n") => {
                        unread.advance(2);
                        *self = Framing::ChunkSize;
                    }
                    Some(_) => return Err(INVALID_CHUNK),
                },
                Framing::Length(left) | Framing::Chunk(left) => {
                    let length = usize::try_from(*left)
                        .unwrap_or(usize::MAX)
                        .min(unread.len());
                    *left -= length as u64;
                    return Ok(Some(Frame::data(unread.split_to(length))));
                }
                Framing::ChunkSize => match take_chunk_size(unread)? {
                    None => break,
                    Some(0) => *self = Framing::Trailers,
                    Some(size) => *self = Framing::Chunk(size),
                },
                Framing::Trailers => {
                    let Some(trailers) = take_trailers(unread)? else {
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

/// Takes the line with a chunk's size from `unread`, if it is complete. httparse alone would accept
/// a line without a digit or with a line feed in an extension, and reject many leading zeros.
fn take_chunk_size(unread: &mut Bytes) -> Result<Option<u64>, Http1Error> {
    let line = unread
        .split_inclusive(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let has_digit = line.first().is_some_and(u8::is_ascii_hexdigit);
    let zeros = line.iter().take_while(|byte| **byte == b'0').count();
    match httparse::parse_chunk_size(line.split_at(zeros.saturating_sub(1)).1) {
        Ok(Status::Complete((_, size))) if has_digit => {
            unread.advance(line.len());
            Ok(Some(size))
        }
        Ok(Status::Partial) if !line.ends_with(b"\n") => Ok(None),
        _ => Err(INVALID_CHUNK),
    }
}

fn take_trailers(unread: &mut Bytes) -> Result<Option<HeaderMap>, Http1Error> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let Status::Complete((length, fields)) = httparse::parse_headers(unread, &mut fields)? else {
        return Ok(None);
    };
    let trailers = header_map(HeaderMap::new(), fields, unread);
    unread.advance(length);
    Ok(Some(trailers))
}
