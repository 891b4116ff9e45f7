//! Encodes the framing of an HTTP/1 body, for requests to instances and responses to clients.
//! `framing` is the decoder.
//!
//! Source: RFC 9112, sections 6.3 and 7.1.

use hyper::header::{HeaderMap, HeaderName, TRAILER};

use super::fields::put_field;
use crate::proxy::head::headers::list_items;

/// The framing that the head of a message has announced for its body.
pub enum BodyFormat {
    /// The number of bytes that remain to be written.
    Length(u64),
    /// A body of unknown length. Only the trailers with these names are passed on.
    Chunked { trailers: Vec<HeaderName> },
    /// A response of unknown length for HTTP/1.0, which ends when the connection closes.
    UntilClose,
}

#[derive(Debug, thiserror::Error)]
#[error("the length of the body differs from the announced one")]
pub struct WrongLength;

impl BodyFormat {
    /// Returns the chunked format that allows the trailers which the header `Trailer` lists.
    pub fn chunked_with_trailers(headers: &HeaderMap) -> BodyFormat {
        let lists = headers.get_all(TRAILER).iter();
        let trailers = lists
            .flat_map(|value| list_items(value.as_bytes()))
            .filter_map(|name| HeaderName::from_bytes(name).ok())
            .collect();
        BodyFormat::Chunked { trailers }
    }

    /// Returns true once all bytes of a body of known length have been written.
    pub fn is_complete(&self) -> bool {
        matches!(self, BodyFormat::Length(0))
    }

    /// Counts `data_bytes` more bytes of the body. Appends what must come before them, and returns
    /// what must come after them.
    ///
    /// # Errors
    /// Fails if the body would be longer than announced.
    pub fn begin_data(
        &mut self,
        data_bytes: usize,
        output: &mut Vec<u8>,
    ) -> Result<&'static [u8], WrongLength> {
        match self {
            BodyFormat::Length(remaining) => {
                *remaining = remaining
                    .checked_sub(data_bytes as u64)
                    .ok_or(WrongLength)?;
                Ok(b"")
            }
            // An empty chunk would end the body.
            BodyFormat::Chunked { .. } if data_bytes > 0 => {
                output.extend_from_slice(format!("{data_bytes:X}\r\n").as_bytes());
                Ok(b"\r\n")
            }
            BodyFormat::Chunked { .. } | BodyFormat::UntilClose => Ok(b""),
        }
    }

    /// Appends the end of the body, including any `received_trailers` that were announced.
    ///
    /// # Errors
    /// Fails if the body was shorter than announced.
    pub fn put_end(
        &self,
        received_trailers: Option<HeaderMap>,
        output: &mut Vec<u8>,
    ) -> Result<(), WrongLength> {
        match self {
            BodyFormat::Length(0) | BodyFormat::UntilClose => {}
            BodyFormat::Length(_) => return Err(WrongLength),
            BodyFormat::Chunked { trailers } => {
                output.extend_from_slice(b"0\r\n");
                for (name, value) in &received_trailers.unwrap_or_default() {
                    if trailers.contains(name) {
                        put_field(name, value.as_bytes(), output);
                    }
                }
                output.extend_from_slice(b"\r\n");
            }
        }
        Ok(())
    }
}
