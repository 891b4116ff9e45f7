//! Parses the head of a response, and works out where its body ends.
//!
//! Source: RFC 9112, sections 6.3 and 9.3.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes};
use httparse::{Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use hyper::header::{HeaderMap, HeaderName, HeaderValue, InvalidHeaderValue};
use hyper::{Method, Request, Response, StatusCode};

use super::Http1Error;
use super::framing::Framing;
use crate::proxy::head::headers::list_items;

/// In trailers. A head with up to as many needs no allocation.
pub const FIELDS_MAX: usize = 100;

pub enum Head {
    Interim(StatusCode, HeaderMap),
    Final {
        response: Response<()>,
        framing: Framing,
        keeps_alive: bool,
    },
}

/// Takes a head from `unread`, if it is complete. A final one takes over the request's header map.
///
/// # Errors
/// If it is invalid, or its body has no clear length.
pub fn take<B>(
    unread: &mut Bytes,
    request: &mut Request<B>,
    fields_max: usize,
) -> Result<Option<Head>, Http1Error> {
    let mut usual = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut many = Vec::new();
    let fields = usual.get_mut(..fields_max).unwrap_or_else(|| {
        many.resize(fields_max, MaybeUninit::uninit());
        &mut many
    });
    let mut parsed = httparse::Response::new(&mut []);
    let outcome = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .parse_response_with_uninit_headers(&mut parsed, unread, fields)?;
    let Status::Complete(length) = outcome else {
        return Ok(None);
    };
    // A line without a valid name means nothing to a client, but one with an invalid value would be
    // missed. It is a fold over all bytes, so that the compiler tests many at once.
    let is_control = |byte: &u8| byte.is_ascii_control() & !matches!(byte, b'\t' | b'\r' | b'\n');
    if unread
        .split_at(length)
        .0
        .iter()
        .fold(false, |found, byte| found | is_control(byte))
    {
        return Err(Http1Error::Invalid("a control character in its head"));
    }
    let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
    let status = status.ok_or(httparse::Error::Status)?;
    let head = if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
        Head::Interim(status, header_map(HeaderMap::new(), parsed.headers, unread))
    } else {
        let framing = framing(request.method(), status, parsed.headers)?;
        let mut options = items_of(parsed.headers, "connection");
        let keeps_alive = parsed.version == Some(1)
            && framing != Framing::UntilClose
            && !options.any(|option| option.eq_ignore_ascii_case(b"close"));
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = header_map(
            std::mem::take(request.headers_mut()),
            parsed.headers,
            unread,
        );
        if parsed.reason != status.canonical_reason()
            && let Ok(reason) = ReasonPhrase::try_from(parsed.reason.unwrap_or_default().as_bytes())
        {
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

/// Chunks count even in HTTP/1.0, which has none: servers that send them mean them.
fn framing(
    method: &Method,
    status: StatusCode,
    fields: &[Header<'_>],
) -> Result<Framing, Http1Error> {
    if method == Method::HEAD || matches!(status.as_u16(), 101 | 204 | 304) {
        return Ok(Framing::Length(0));
    }
    if let Some(coding) = items_of(fields, "transfer-encoding").last() {
        let is_chunked = coding.eq_ignore_ascii_case(b"chunked");
        return Ok(if is_chunked {
            Framing::ChunkSize
        } else {
            Framing::UntilClose
        });
    }
    let mut lengths = items_of(fields, "content-length").map(|digits| {
        let digits = str::from_utf8(digits)
            .ok()
            .filter(|it| !it.starts_with(['+', '-']))?;
        // Most clients would read a larger one as negative.
        digits.parse().ok().map(i64::unsigned_abs)
    });
    match lengths.next() {
        None => Ok(Framing::UntilClose),
        Some(Some(first)) if lengths.all(|it| it == Some(first)) => Ok(Framing::Length(first)),
        Some(_) => Err(Http1Error::Invalid("an invalid Content-Length")),
    }
}

/// Replaces the contents of `map` with fields that were parsed from `source`.
pub fn header_map(mut map: HeaderMap, fields: &[Header<'_>], source: &Bytes) -> HeaderMap {
    map.clear();
    for field in fields {
        if let Ok(name) = HeaderName::from_bytes(field.name.as_bytes())
            && let Ok(value) = HeaderValue::from_maybe_shared(source.slice_ref(field.value))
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

fn items_of<'a>(fields: &[Header<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    let named = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(name));
    named.flat_map(|field| list_items(field.value))
}
