//! Encodes the heads of the responses to an HTTP/1 client.
//!
//! Invariant: only this file determines a body's framing, whatever the response's headers claim.
//! Source: RFC 9112, sections 4, 6 and 9.3.

use std::time::SystemTime;

use hyper::StatusCode;
use hyper::ext::ReasonPhrase;
use hyper::header::{CONNECTION, CONTENT_LENGTH, DATE, HeaderMap, TRAILER, TRANSFER_ENCODING};
use hyper::http::response::Parts;

use crate::proxy::head::headers::has_item;
use crate::proxy::http1::body_format::BodyFormat;
use crate::proxy::http1::fields::{put_field, put_length};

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
    if recipient.accepts_trailers {
        BodyFormat::chunked_with_trailers(headers)
    } else {
        BodyFormat::Chunked {
            trailers: Vec::new(),
        }
    }
}
