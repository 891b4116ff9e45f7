//! Encodes the responses to an HTTP/1 client.
//!
//! Invariant: only this file determines a body's framing, whatever the response's headers claim.
//! Source: RFC 9112, sections 4, 6, 7.1 and 9.3.

use std::time::SystemTime;

use hyper::StatusCode;
use hyper::ext::ReasonPhrase;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, DATE, HeaderMap, HeaderName, TRAILER, TRANSFER_ENCODING,
};
use hyper::http::response::Parts;

use super::ConnectionError;
use crate::proxy::head::headers::{clean_trailers, has_item};
use crate::proxy::http1::fields::{announced_trailers, put_chunk_size, put_field, put_last_chunk};

/// What a request says about the response that its client can handle.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recipient {
    pub is_http10: bool,
    /// True for the method `HEAD`.
    pub wants_only_head: bool,
    pub accepts_trailers: bool,
    /// True if the connection may carry another request after the response.
    pub keeps_alive: bool,
}

/// The framing that the head of a response has announced for its body.
pub enum BodyFormat {
    /// The number of bytes that remain to be written.
    Length(u64),
    /// A body of unknown length. Only the trailers with these names are passed on.
    Chunked { trailers: Vec<HeaderName> },
    /// A body of unknown length for HTTP/1.0, which ends when the connection closes.
    UntilClose,
}

/// What happens to the connection once a response is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterResponse {
    NextRequest,
    Close,
    SwitchProtocols,
}

/// Appends the head of a response to `output`. `length` is the length of its body, if known.
pub fn put_head(
    head: &Parts,
    length: Option<u64>,
    recipient: Recipient,
    output: &mut Vec<u8>,
) -> (BodyFormat, AfterResponse) {
    put_status_line(head, recipient, output);
    let status_allows_body = !matches!(head.status.as_u16(), 100..200 | 204 | 304);
    let has_body = status_allows_body && !recipient.wants_only_head;
    // The length is written below, except for `HEAD`, where only the instance may know it.
    let keeps_length = recipient.wants_only_head && head.headers.contains_key(CONTENT_LENGTH);
    let mut has_date = false;
    let mut says_close = false;
    for (name, value) in &head.headers {
        has_date |= name == DATE;
        says_close |= name == CONNECTION && has_item(value.as_bytes(), "close");
        let is_sent = if name == CONTENT_LENGTH {
            keeps_length
        } else if name == TRAILER {
            has_body && !recipient.is_http10
        } else {
            name != TRANSFER_ENCODING
        };
        if is_sent {
            put_field(name, value.as_bytes(), output);
        }
    }

    let format = if has_body {
        put_framing(&head.headers, length, recipient, output)
    } else {
        // The proxy's own response has a body even for `HEAD`, of which only the length is sent.
        if recipient.wants_only_head
            && status_allows_body
            && !keeps_length
            && let Some(length @ 1..) = length
        {
            put_length(length, output);
        }
        BodyFormat::Length(0)
    };

    let ends_by_closing = matches!(format, BodyFormat::UntilClose);
    let after_response = if head.status == StatusCode::SWITCHING_PROTOCOLS {
        AfterResponse::SwitchProtocols
    } else if says_close {
        AfterResponse::Close
    } else if ends_by_closing || !recipient.keeps_alive {
        put_field(&CONNECTION, b"close", output);
        AfterResponse::Close
    } else {
        if recipient.is_http10 {
            put_field(&CONNECTION, b"keep-alive", output);
        }
        AfterResponse::NextRequest
    };
    if !has_date {
        let now = httpdate::fmt_http_date(SystemTime::now());
        put_field(&DATE, now.as_bytes(), output);
    }
    output.extend_from_slice(b"\r\n");
    (format, after_response)
}

fn put_status_line(head: &Parts, recipient: Recipient, output: &mut Vec<u8>) {
    let version = if recipient.is_http10 {
        b"HTTP/1.0 "
    } else {
        b"HTTP/1.1 "
    };
    let reason = match head.extensions.get::<ReasonPhrase>() {
        Some(custom) => custom.as_bytes(),
        None => head.status.canonical_reason().unwrap_or("").as_bytes(),
    };
    output.extend_from_slice(version);
    output.extend_from_slice(head.status.as_str().as_bytes());
    output.push(b' ');
    output.extend_from_slice(reason);
    output.extend_from_slice(b"\r\n");
}

/// Chooses the format of a body, and appends the header that announces it.
fn put_framing(
    headers: &HeaderMap,
    length: Option<u64>,
    recipient: Recipient,
    output: &mut Vec<u8>,
) -> BodyFormat {
    if let Some(length) = length {
        put_length(length, output);
        return BodyFormat::Length(length);
    }
    if recipient.is_http10 {
        return BodyFormat::UntilClose;
    }
    put_field(&TRANSFER_ENCODING, b"chunked", output);
    let trailers = if recipient.accepts_trailers {
        announced_trailers(headers)
    } else {
        Vec::new()
    };
    BodyFormat::Chunked { trailers }
}

fn put_length(length: u64, output: &mut Vec<u8>) {
    let mut digits = itoa::Buffer::new();
    put_field(&CONTENT_LENGTH, digits.format(length).as_bytes(), output);
}

impl BodyFormat {
    /// Returns true once all bytes of a body of known length have been written.
    pub fn is_complete(&self) -> bool {
        matches!(self, BodyFormat::Length(0))
    }

    /// Counts `data_bytes` more bytes of the body. Appends what must come before them, and returns
    /// what must come after them.
    ///
    /// # Errors
    /// Fails if the body would be longer than announced.
    pub(super) fn begin_data(
        &mut self,
        data_bytes: usize,
        output: &mut Vec<u8>,
    ) -> Result<&'static [u8], ConnectionError> {
        match self {
            BodyFormat::Length(remaining) => {
                let fewer = remaining.checked_sub(data_bytes as u64);
                *remaining = fewer.ok_or(ConnectionError::WrongLength)?;
                Ok(b"")
            }
            // An empty chunk would end the body.
            BodyFormat::Chunked { .. } if data_bytes > 0 => {
                put_chunk_size(data_bytes, output);
                Ok(b"\r\n")
            }
            BodyFormat::Chunked { .. } | BodyFormat::UntilClose => Ok(b""),
        }
    }

    /// Appends the end of the body.
    ///
    /// # Errors
    /// Fails if the body was shorter than announced.
    pub(super) fn put_end(
        &self,
        received_trailers: Option<HeaderMap>,
        output: &mut Vec<u8>,
    ) -> Result<(), ConnectionError> {
        match self {
            BodyFormat::Length(0) | BodyFormat::UntilClose => {}
            BodyFormat::Length(_) => return Err(ConnectionError::WrongLength),
            BodyFormat::Chunked { trailers } => {
                let received = clean_trailers(received_trailers.unwrap_or_default());
                put_last_chunk(&received, trailers, output);
            }
        }
        Ok(())
    }
}
