//! Parses the head (status line and header fields) of an HTTP/1 response, and works out its
//! framing: how the end of its body is recognised.
//!
//! Source: RFC 9112, sections 6.3 and 9.3.

use bytes::{Buf as _, Bytes};
use httparse::{Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use hyper::header::{HeaderMap, HeaderValue, InvalidHeaderValue};
use hyper::{Method, Request, Response, StatusCode};

use super::error::Http1Error;
use super::fields::{FieldSpace, ends_with_chunked, parse_length};
use super::framing::Framing;
use super::names;
use crate::proxy::head::headers::{has_item, list_items};

pub enum Head {
    /// A 1xx response other than 101, which the final response will follow.
    Interim(StatusCode, HeaderMap),
    Final {
        response: Response<()>,
        framing: Framing,
        /// True if the connection can carry another request after this response.
        keeps_alive: bool,
    },
}

/// What the header fields of a response say about its body and its connection.
#[derive(Default)]
struct ResponseAnnouncements {
    length: Option<u64>,
    has_invalid_length: bool,
    /// `None` without `Transfer-Encoding`. Otherwise, whether its last coding is `chunked`.
    is_chunked: Option<bool>,
    wants_close: bool,
}

/// Takes a response head from `unread`, if it is complete. Unless the response is interim (1xx),
/// this leaves `request` without headers: to save an allocation, its `HeaderMap` is reused for the
/// response.
///
/// # Errors
/// Fails if the head is invalid, or does not determine the length of the body.
pub fn take<B>(
    unread: &mut Bytes,
    request: &mut Request<B>,
    fields_max: usize,
) -> Result<Option<Head>, Http1Error> {
    let mut space = FieldSpace::new();
    let mut parsed = httparse::Response::new(&mut []);
    let outcome = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .parse_response_with_uninit_headers(&mut parsed, unread, space.for_fields(fields_max))?;
    let Status::Complete(length) = outcome else {
        return Ok(None);
    };
    // httparse is configured to skip invalid header lines. It would also skip a real header whose
    // value contains a control character, and the client would get the response without that
    // header. Reject such a response instead.
    let (head_bytes, _) = unread.split_at(length);
    if has_control_character(head_bytes) {
        return Err(Http1Error::Invalid("a control character in its head"));
    }

    let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
    let status = status.ok_or(httparse::Error::Status)?;
    let share = |value: &[u8]| unread.slice_ref(value);
    let head = if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
        Head::Interim(status, header_map(HeaderMap::new(), parsed.headers, share))
    } else {
        let announced = ResponseAnnouncements::of(parsed.headers);
        let framing = announced.framing(request.method(), status)?;
        // httparse reports only the minor version.
        let is_http11 = parsed.version == Some(1);
        let keeps_alive = is_http11 && framing != Framing::UntilClose && !announced.wants_close;
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() =
            header_map(std::mem::take(request.headers_mut()), parsed.headers, share);
        if let Some(reason) = custom_reason(&parsed, status) {
            response.extensions_mut().insert(reason);
        }
        Head::Final {
            response,
            framing,
            keeps_alive,
        }
    };
    unread.advance(length);
    Ok(Some(head))
}

/// Returns the reason phrase of the status line, if it is valid and not the standard one.
#[inline]
fn custom_reason(parsed: &httparse::Response<'_, '_>, status: StatusCode) -> Option<ReasonPhrase> {
    if parsed.reason == status.canonical_reason() {
        return None;
    }
    ReasonPhrase::try_from(parsed.reason.unwrap_or_default().as_bytes()).ok()
}

/// Returns true if `bytes` contains a control character other than a tab or a line ending.
///
/// The loop has no branches, so that the compiler can vectorize it. `matches!`, `&&` or an early
/// return would each prevent that, and make the check several times slower.
#[inline]
fn has_control_character(bytes: &[u8]) -> bool {
    const DELETE: u8 = 0x7f;

    let is_forbidden = |byte: u8| {
        let is_control = (byte < b' ') | (byte == DELETE);
        is_control & (byte != b'\t') & (byte != b'\r') & (byte != b'\n')
    };
    bytes
        .iter()
        .fold(false, |found, byte| found | is_forbidden(*byte))
}

impl ResponseAnnouncements {
    #[inline]
    fn of(fields: &[Header<'_>]) -> ResponseAnnouncements {
        let mut announced = ResponseAnnouncements::default();
        for Header { name, value } in fields {
            if name.eq_ignore_ascii_case("content-length") {
                for length in list_items(value).map(parse_length) {
                    // The length may be repeated, but all values must be valid and equal.
                    let differs = announced.length.is_some() && announced.length != length;
                    announced.has_invalid_length |= length.is_none() || differs;
                    announced.length = length;
                }
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                announced.is_chunked = Some(ends_with_chunked(value));
            } else if name.eq_ignore_ascii_case("connection") {
                announced.wants_close |= has_item(value, "close");
            }
        }
        announced
    }

    /// Determines how the body of a response is delimited. Chunked coding is honoured even in
    /// HTTP/1.0, which does not define it, because servers that announce it do use it.
    #[inline]
    fn framing(&self, method: &Method, status: StatusCode) -> Result<Framing, Http1Error> {
        if method == Method::HEAD || matches!(status.as_u16(), 101 | 204 | 304) {
            return Ok(Framing::Length(0));
        }
        match self.is_chunked {
            Some(true) => Ok(Framing::ChunkSize),
            Some(false) => Ok(Framing::UntilClose),
            None if self.has_invalid_length => {
                Err(Http1Error::Invalid("an invalid Content-Length"))
            }
            None => Ok(self.length.map_or(Framing::UntilClose, Framing::Length)),
        }
    }
}

/// Replaces the contents of `map` with `fields`. `to_bytes` shares or copies the bytes of a value.
pub fn header_map(
    mut map: HeaderMap,
    fields: &[Header<'_>],
    to_bytes: impl Fn(&[u8]) -> Bytes,
) -> HeaderMap {
    map.clear();
    for field in fields {
        if let Ok(name) = names::parse(field.name)
            && let Ok(value) = HeaderValue::from_maybe_shared(to_bytes(field.value))
                .or_else(|_| unfolded(field.value))
        {
            map.append(name, value);
        }
    }
    map
}

/// Joins the lines of a folded value with spaces. Source: RFC 9112, section 5.2.
fn unfolded(value: &[u8]) -> Result<HeaderValue, InvalidHeaderValue> {
    let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    HeaderValue::from_bytes(
        &lines
            .filter(|line| !line.is_empty())
            .collect::<Vec<_>>()
            .join(&b' '),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tabs_and_line_endings_are_allowed_control_characters() {
        for byte in 0..=u8::MAX {
            let is_forbidden = byte.is_ascii_control() && !b"\t\r\n".contains(&byte);
            assert_eq!(has_control_character(&[b'a', byte, b'a']), is_forbidden);
        }
    }
}
