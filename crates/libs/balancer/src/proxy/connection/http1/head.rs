//! Parses the head (request line and header fields) of an HTTP/1 request, and works out where its
//! body ends.
//!
//! Invariant: the headers of a parsed request announce the length of its body in at most one way.
//! Source: RFC 9112, sections 3, 6 and 9.3.

use bytes::Bytes;
use httparse::{Header, ParserConfig};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, TE, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri, Version};

use super::response::Recipient;
use crate::proxy::head::headers::has_item;
use crate::proxy::http1::fields::{FieldSpace, ends_with_chunked, parse_length};
use crate::proxy::http1::framing::Framing;
use crate::proxy::http1::names;
use crate::request_lines::Reader;

/// The longest request target that the type `Uri` can hold.
const TARGET_BYTES_MAX: usize = 65_534;

/// What the head of a request means for its connection.
pub struct RequestTerms {
    /// How the end of the request's body is found.
    pub framing: Framing,
    pub recipient: Recipient,
}

/// Why the bytes from a client are not a request that the proxy can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHead {
    #[error("the request is not valid HTTP: {0}")]
    Syntax(httparse::Error),
    #[error("the URL of the request is invalid")]
    Target,
    #[error("the URL of the request is too long")]
    TargetTooLong,
    #[error("the request has an invalid Content-Length")]
    Length,
    #[error("the request has an invalid Transfer-Encoding")]
    Coding,
    #[error("the head of the request is longer than max_header_bytes")]
    TooLong,
    #[error("the request has more headers than max_headers")]
    TooManyFields,
    #[error("the name of a header is too long")]
    NameTooLong,
}

/// What the header fields of a request say about its body and its connection.
#[derive(Default)]
struct RequestAnnouncements {
    length: Option<u64>,
    /// True if there is a `Content-Length`, even one that is ignored.
    has_length_field: bool,
    /// `None` without `Transfer-Encoding`. Otherwise, whether its last coding is `chunked`.
    is_chunked: Option<bool>,
    wants_close: bool,
    wants_keep_alive: bool,
    accepts_trailers: bool,
}

impl InvalidHead {
    pub fn status(self) -> StatusCode {
        match self {
            InvalidHead::Syntax(_)
            | InvalidHead::Target
            | InvalidHead::Length
            | InvalidHead::Coding => StatusCode::BAD_REQUEST,
            InvalidHead::TargetTooLong => StatusCode::URI_TOO_LONG,
            InvalidHead::TooLong | InvalidHead::TooManyFields | InvalidHead::NameTooLong => {
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
            }
        }
    }
}

impl From<httparse::Error> for InvalidHead {
    fn from(error: httparse::Error) -> InvalidHead {
        match error {
            httparse::Error::TooManyHeaders => InvalidHead::TooManyFields,
            other => InvalidHead::Syntax(other),
        }
    }
}

/// Parses the head in `bytes` into `parts`, which must be empty. Returns `None`, and leaves `parts`
/// empty, if the bytes are only the start of a head.
///
/// # Errors
/// Fails if the head is invalid, or does not determine the length of the body.
#[inline]
pub fn parse(
    bytes: Bytes,
    parts: &mut Parts,
    fields_max: usize,
) -> Result<Option<RequestTerms>, InvalidHead> {
    // Percent-encode the characters that `Uri` rejects but other servers accept, such as quotes.
    let bytes = Reader::Proxy.encode_head(&bytes).map_or(bytes, Bytes::from);
    let mut space = FieldSpace::new();
    let mut parsed = httparse::Request::new(&mut []);
    let status = ParserConfig::default().parse_request_with_uninit_headers(
        &mut parsed,
        &bytes,
        space.for_fields(fields_max),
    )?;
    if status.is_partial() {
        return Ok(None);
    }
    // A complete head always has these two.
    let method = parsed.method.unwrap_or_default();
    let target = parsed.path.unwrap_or_default();
    if target.len() > TARGET_BYTES_MAX {
        return Err(InvalidHead::TargetTooLong);
    }

    parts.method = Method::from_bytes(method.as_bytes()).map_err(|_| httparse::Error::Token)?;
    parts.uri = Uri::from_maybe_shared(bytes.slice_ref(target.as_bytes()))
        .map_err(|_| InvalidHead::Target)?;
    // httparse reports only the minor version.
    let is_http10 = parsed.version == Some(0);
    if is_http10 {
        parts.version = Version::HTTP_10;
    }
    let announced = add_fields(parsed.headers, &bytes, &mut parts.headers)?;

    let framing = match announced.is_chunked {
        None => Framing::Length(announced.length.unwrap_or(0)),
        Some(true) if !is_http10 => Framing::ChunkSize,
        Some(_) => return Err(InvalidHead::Coding),
    };
    // With both `Content-Length` and `Transfer-Encoding`, the chunks decide. A proxy in front of
    // this one may have used the length instead, so no further request is read.
    let has_two_lengths = announced.is_chunked.is_some() && announced.has_length_field;
    if has_two_lengths {
        parts.headers.remove(CONTENT_LENGTH);
    }
    let is_persistent = announced.wants_keep_alive || !is_http10;
    let recipient = Recipient {
        is_http10,
        wants_only_head: parts.method == Method::HEAD,
        accepts_trailers: announced.accepts_trailers,
        keeps_alive: is_persistent && !announced.wants_close && !has_two_lengths,
    };
    Ok(Some(RequestTerms { framing, recipient }))
}

/// Adds fields that were parsed from `source` to `headers`, and returns what they announce.
#[inline]
fn add_fields(
    fields: &[Header<'_>],
    source: &Bytes,
    headers: &mut HeaderMap,
) -> Result<RequestAnnouncements, InvalidHead> {
    let mut announced = RequestAnnouncements::default();
    for field in fields {
        // httparse has already checked the characters of the name.
        let name = names::parse(field.name).map_err(|_| InvalidHead::NameTooLong)?;
        if name == CONTENT_LENGTH {
            announced.has_length_field = true;
            // Like hyper, ignore a length that follows `Transfer-Encoding`, even an invalid one.
            if announced.is_chunked.is_some() {
                continue;
            }
            let length = parse_length(field.value).ok_or(InvalidHead::Length)?;
            match announced.length.replace(length) {
                None => {}
                // Keep only the first of equal lengths.
                Some(earlier) if earlier == length => continue,
                Some(_) => return Err(InvalidHead::Length),
            }
        } else if name == TRANSFER_ENCODING {
            announced.is_chunked = Some(ends_with_chunked(field.value));
        } else if name == CONNECTION {
            announced.wants_close |= has_item(field.value, "close");
            announced.wants_keep_alive |= has_item(field.value, "keep-alive");
        } else if name == TE {
            announced.accepts_trailers |= has_item(field.value, "trailers");
        }
        let value = HeaderValue::from_maybe_shared(source.slice_ref(field.value))
            .map_err(|_| httparse::Error::HeaderValue)?;
        headers
            .try_append(name, value)
            .map_err(|_| InvalidHead::TooManyFields)?;
    }
    Ok(announced)
}
