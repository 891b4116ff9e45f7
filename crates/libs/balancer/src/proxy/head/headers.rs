//! Validates and adapts the headers of a request and of its response as they pass the balancer.
//!
//! `prepare_request` normalizes the host and the path, joins the cookies, removes the hop-by-hop
//! headers, and adds the forwarding headers. `prepare_response` settles the body's length, and
//! removes the hop-by-hop headers. `prepare_for_http2` adapts a head that is sent over HTTP/2.
//!
//! Source: RFC 9110, section 7.6.1; RFC 9112, section 6.3.

use hyper::header::{
    self, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri, Version};

use super::forwarded::{ClientInfo, add_client, describes_client, is_spelling_of};
use super::lookup::{host_header, is_repeated, remove_headers_if};
use crate::matcher::host;
use crate::proxy::refusal::{Failure, Refusal};
use crate::request_lines::is_ignored_upgrade;

const HTTP2_SETTINGS: HeaderName = HeaderName::from_static("http2-settings");

/// The headers that apply to a single connection, which a proxy must not forward. They are strings
/// instead of `HeaderName`s, because a string comparison rejects most names by their length alone.
const HOP_BY_HOP: [&str; 6] = [
    "connection",
    "te",
    "transfer-encoding",
    "upgrade",
    "keep-alive",
    "proxy-connection",
];

/// The fields that are only allowed in the head of a message. Source: RFC 9110, section 6.5.1.
static NOT_IN_TRAILERS: [HeaderName; 10] = [
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::HOST,
    header::MAX_FORWARDS,
    header::SET_COOKIE,
    header::TRAILER,
];
static ALSO_NOT_IN_REQUEST_TRAILERS: [HeaderName; 3] =
    [header::COOKIE, header::EXPECT, header::PROXY_AUTHORIZATION];

/// Why a request cannot be passed on to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    #[error("CONNECT is not supported: tunnels need the protocol \"tcp\"")]
    Connect,
    #[error("the request has no Host header")]
    NoHost,
    #[error("the request has more than one Host header")]
    SeveralHosts,
    #[error("the host of the request is invalid")]
    InvalidHost,
    #[error("the path of the request is invalid")]
    InvalidPath,
    #[error("the cookies of the request are invalid")]
    InvalidCookies,
    #[error("the request has a transfer coding other than chunked")]
    TransferCoding,
}

impl From<BadRequest> for Refusal {
    fn from(error: BadRequest) -> Refusal {
        Refusal::new(StatusCode::BAD_REQUEST, error.to_string())
    }
}

/// Why a response cannot be passed on to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the instance's response uses a transfer coding other than chunked")]
pub struct UnsupportedCoding;

impl From<UnsupportedCoding> for Refusal {
    fn from(error: UnsupportedCoding) -> Refusal {
        Refusal::failed(StatusCode::BAD_GATEWAY, error.to_string(), Failure::Broken)
    }
}

/// Prepares a request for an instance. Returns true if the client wants another protocol on its
/// connection, such as WebSocket.
///
/// # Errors
/// Fails if the request is malformed or unsupported.
pub fn prepare_request(
    parts: &mut Parts,
    client: Option<&ClientInfo<'_>>,
) -> Result<bool, BadRequest> {
    normalize_target(parts)?;
    let has_connection_headers = parts
        .headers
        .keys()
        .any(|name| is_hop_by_hop(name) || name == HTTP2_SETTINGS);
    if has_connection_headers && has_other_coding(&parts.headers, &["chunked"]) {
        return Err(BadRequest::TransferCoding);
    }
    join_cookies(&mut parts.headers)?;
    let is_upgrade = if has_connection_headers {
        replace_connection_headers(&mut parts.headers, parts.version)
    } else {
        false
    };
    if let Some(client) = client {
        add_client(&mut parts.headers, client);
    }
    Ok(is_upgrade)
}

/// Normalizes a request so that `Host` contains exactly one valid host, and the URI contains only
/// the path and the query.
///
/// Source: RFC 9112, section 3.2; RFC 9113, section 8.3.1.
fn normalize_target(parts: &mut Parts) -> Result<(), BadRequest> {
    if parts.method == Method::CONNECT {
        return Err(BadRequest::Connect);
    }
    if is_repeated(&parts.headers, &HOST) {
        return Err(BadRequest::SeveralHosts);
    }
    let host_header = host_header(&parts.headers);
    let authority = parts.uri.authority();
    let sent_hosts = [
        host_header.map(HeaderValue::as_bytes),
        authority.map(|name| name.as_str().as_bytes()),
    ];
    if !sent_hosts.into_iter().flatten().all(host::is_valid) {
        return Err(BadRequest::InvalidHost);
    }
    match (authority, host_header) {
        // The request uses HTTP/2 or an absolute URI. The URI's authority replaces `Host`.
        (Some(authority), _) => {
            if parts.uri.scheme().is_none() {
                return Err(BadRequest::InvalidPath);
            }
            let host = authority
                .as_str()
                .parse()
                .map_err(|_| BadRequest::InvalidHost)?;
            parts.headers.insert(HOST, host);
            let path = parts
                .uri
                .path_and_query()
                .map_or("/".to_owned(), ToString::to_string);
            parts.uri = path.parse::<Uri>().map_err(|_| BadRequest::InvalidPath)?;
        }
        (None, Some(_)) => {}
        (None, None) if parts.version == Version::HTTP_10 => {
            parts.headers.insert(HOST, HeaderValue::from_static(""));
        }
        (None, None) => return Err(BadRequest::NoHost),
    }
    check_path(parts)
}

/// Accepts a URI that is only an absolute path with its query, or the `*` of an `OPTIONS` request.
fn check_path(parts: &Parts) -> Result<(), BadRequest> {
    let path = parts.uri.path();
    let is_plain_path = path.starts_with('/') && parts.uri.authority().is_none();
    if is_plain_path {
        return Ok(());
    }
    if path == "*" && parts.method == Method::OPTIONS {
        return Ok(());
    }
    Err(BadRequest::InvalidPath)
}

/// Replaces the path of a request, and keeps its query.
///
/// # Errors
/// Fails if the new path is not valid in a URI.
pub fn set_path(head: &mut Parts, mut path: String) -> Result<(), Refusal> {
    if let Some(query) = head.uri.query() {
        path.push('?');
        path.push_str(query);
    }
    head.uri = path.parse().map_err(|_| BadRequest::InvalidPath)?;
    Ok(())
}

/// Removes the fields from a request's trailers that are only allowed in its head. The proxy's
/// routing and access rules see only the head, so a client could otherwise slip these fields past
/// the rules.
pub fn clean_request_trailers(mut trailers: HeaderMap) -> HeaderMap {
    remove_headers_if(&mut trailers, |name| {
        let mut forbidden_names = NOT_IN_TRAILERS
            .iter()
            .chain(&ALSO_NOT_IN_REQUEST_TRAILERS)
            .map(HeaderName::as_str)
            .chain(HOP_BY_HOP);
        describes_client(name) || forbidden_names.any(|forbidden| is_spelling_of(name, forbidden))
    });
    trailers
}

/// Removes the fields from a response's trailers that are only allowed in its head. No rule of the
/// proxy depends on these fields, so other spellings may pass.
pub fn clean_response_trailers(mut trailers: HeaderMap) -> HeaderMap {
    remove_headers_if(&mut trailers, |name| {
        NOT_IN_TRAILERS.iter().any(|forbidden| forbidden == name) || HOP_BY_HOP.contains(&name)
    });
    trailers
}

#[inline]
fn is_hop_by_hop(name: &HeaderName) -> bool {
    HOP_BY_HOP.contains(&name.as_str())
}

/// Removes the headers that HTTP/2 forbids, which a route may have added.
///
/// Source: RFC 9113, section 8.2.2.
pub fn prepare_for_http2(headers: &mut HeaderMap) {
    // h2 rejects a `Content-Length` with many leading zeros, so the number is formatted again.
    let zero_padded = headers
        .get(CONTENT_LENGTH)
        .filter(|length| length.as_bytes().starts_with(b"0"));
    if let Some(value) = zero_padded
        && let Ok(text) = value.to_str()
        && let Ok(length) = text.parse::<u64>()
    {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    let is_forbidden = |(name, value): &(&HeaderName, &HeaderValue)| {
        let is_te_trailers = || *name == TE && *value == "trailers";
        is_hop_by_hop(name) && !is_te_trailers()
    };
    while let Some(name) = headers
        .iter()
        .find(is_forbidden)
        .map(|(name, _)| name.clone())
    {
        headers.remove(name);
    }
}

/// Removes the hop-by-hop headers of a request, except for `TE: trailers` and a supported upgrade.
/// Returns true if the request is such an upgrade.
///
/// Source: RFC 9110, sections 7.8 and 10.1.4.
fn replace_connection_headers(headers: &mut HeaderMap, version: Version) -> bool {
    let protocol = if version == Version::HTTP_11 {
        headers.get(UPGRADE).cloned()
    } else {
        None
    };
    let accepts_trailers = headers
        .get_all(TE)
        .iter()
        .any(|te| has_item(te.as_bytes(), "trailers"));
    let connection_lists_upgrade = remove_connection_headers(headers);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    headers.remove(HTTP2_SETTINGS);

    let Some(protocol) = protocol else {
        return false;
    };
    if !connection_lists_upgrade || is_ignored_upgrade(protocol.as_bytes()) {
        return false;
    }
    add_upgrade(headers, protocol);
    true
}

/// Adds the two headers with which a message names another protocol for its connection.
pub fn add_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(UPGRADE, protocol);
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
}

/// Returns true if a message uses a transfer coding that is not in `known`. The balancer cannot
/// forward such a body.
fn has_other_coding(headers: &HeaderMap, known: &[&str]) -> bool {
    let is_known = |coding: &[u8]| {
        known
            .iter()
            .any(|name| coding.eq_ignore_ascii_case(name.as_bytes()))
    };
    headers
        .get_all(TRANSFER_ENCODING)
        .iter()
        .any(|coding| !is_known(coding.as_bytes()))
}

/// The comma-separated items of a header.
pub fn list_items(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Returns true if the comma-separated items of a header include `wanted`, in any case.
pub fn has_item(value: &[u8], wanted: &str) -> bool {
    list_items(value).any(|item| item.eq_ignore_ascii_case(wanted.as_bytes()))
}

/// Joins several `Cookie` headers into one, because HTTP/2 may send each cookie separately.
///
/// Source: RFC 9113, section 8.2.3.
fn join_cookies(headers: &mut HeaderMap) -> Result<(), BadRequest> {
    if !is_repeated(headers, &COOKIE) {
        return Ok(());
    }
    let cookies: Vec<&[u8]> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    let joined = HeaderValue::from_bytes(&cookies.join(&b"; "[..]));
    headers.insert(COOKIE, joined.map_err(|_| BadRequest::InvalidCookies)?);
    Ok(())
}

/// Prepares the headers of an instance's response for the client.
///
/// # Errors
/// Fails if the balancer cannot forward the response's body.
pub fn prepare_response(headers: &mut HeaderMap) -> Result<(), UnsupportedCoding> {
    let has_connection_headers = headers.keys().any(is_hop_by_hop);
    if has_connection_headers {
        if has_other_coding(headers, &["chunked", "identity"]) {
            return Err(UnsupportedCoding);
        }
        // `Transfer-Encoding` determines the body's length, and overrides any `Content-Length`.
        if headers.contains_key(TRANSFER_ENCODING) {
            headers.remove(CONTENT_LENGTH);
        }
        remove_connection_headers(headers);
    }
    keep_one_content_length(headers);
    Ok(())
}

/// Reduces `Content-Length` to a single value. A backend may repeat the same length, in several
/// headers or as a comma-separated list, but a client may reject a response that does so.
fn keep_one_content_length(headers: &mut HeaderMap) {
    let Some(first_value) = headers.get(CONTENT_LENGTH) else {
        return;
    };
    let is_list = first_value.as_bytes().contains(&b',');
    if !is_list && !is_repeated(headers, &CONTENT_LENGTH) {
        return;
    }
    let first_item = list_items(first_value.as_bytes())
        .next()
        .unwrap_or_default();
    let length = HeaderValue::from_bytes(first_item);
    headers.remove(CONTENT_LENGTH);
    if let Ok(length) = length {
        headers.insert(CONTENT_LENGTH, length);
    }
}

/// Removes the hop-by-hop headers, including those that `Connection` lists. Returns true if
/// `Connection` lists `upgrade`.
pub fn remove_connection_headers(headers: &mut HeaderMap) -> bool {
    let mut lists_upgrade = false;
    if headers.contains_key(CONNECTION) {
        let values: Vec<HeaderValue> = headers.get_all(CONNECTION).iter().cloned().collect();
        let lists = values.iter().filter_map(|value| value.to_str().ok());
        for name in lists.flat_map(|list| list.split(',')).map(str::trim) {
            lists_upgrade |= name.eq_ignore_ascii_case("upgrade");
            // Remove each header that `Connection` lists, except for `Host`. Otherwise, a client
            // could send `Connection: host` to strip the `Host` that the balancer has set or
            // validated.
            if let Ok(name) = name.parse::<HeaderName>()
                && name != HOST
            {
                headers.remove(name);
            }
        }
    }
    while let Some(name) = headers.keys().find(|name| is_hop_by_hop(name)).cloned() {
        headers.remove(name);
    }
    lists_upgrade
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn prepare(
        headers: &[(&str, &str)],
        is_trusted: bool,
    ) -> Result<(bool, HeaderMap), BadRequest> {
        let request = headers
            .iter()
            .fold(Request::get("/a?b"), |request, (name, value)| {
                request.header(*name, *value)
            });
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        let client = ClientInfo {
            address: [10, 0, 0, 9].into(),
            is_trusted,
            has_tls: false,
            last: &Default::default(),
        };
        prepare_request(&mut parts, Some(&client)).map(|upgrades| (upgrades, parts.headers))
    }

    #[test]
    fn headers_of_the_connection_end_at_the_balancer() {
        let sent = [
            ("host", "web"),
            ("connection", "close, X-Secret, Host"),
            ("x-secret", "1"),
            ("keep-alive", "timeout=5"),
            ("te", "gzip;q=0.5, Trailers"),
            ("accept", "*/*"),
        ];
        let (upgrades, headers) = prepare(&sent, false).unwrap();
        let mut names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let added = ["x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"];
        assert_eq!(
            names,
            [&["accept", "forwarded", "host", "te"][..], &added].concat()
        );
        assert!(!upgrades);
    }

    #[test]
    fn http2_and_tls_do_not_begin_behind_the_balancer() {
        for offer in ["websocket, H2C", "TLS/1.2"] {
            let sent = [
                ("host", "web"),
                ("connection", "Upgrade"),
                ("upgrade", offer),
            ];
            let (upgrades, headers) = prepare(&sent, false).unwrap();
            assert!(!upgrades && !headers.contains_key("upgrade"));
        }
    }

    #[test]
    fn a_request_for_another_protocol_stays_one() {
        let sent = [
            ("host", "web"),
            ("connection", "Upgrade"),
            ("upgrade", "websocket"),
        ];
        let (upgrades, headers) = prepare(&sent, false).unwrap();
        assert!(upgrades);
        assert_eq!(
            (&headers["upgrade"], &headers["connection"]),
            (&"websocket".parse().unwrap(), &"upgrade".parse().unwrap())
        );
    }

    #[test]
    fn an_answer_has_one_length_at_most() {
        for (sent, expected) in [
            (
                &[("content-length", "5"), ("transfer-encoding", "chunked")][..],
                None,
            ),
            (
                &[("content-length", "5"), ("content-length", "5")],
                Some("5"),
            ),
            (&[("content-length", "5, 5")], Some("5")),
            (&[("content-length", "5")], Some("5")),
        ] {
            let parse = |(name, value): &(&str, &str)| {
                (
                    name.parse::<HeaderName>().unwrap(),
                    value.parse::<HeaderValue>().unwrap(),
                )
            };
            let mut headers = HeaderMap::new();
            headers.extend(
                sent.iter()
                    .map(parse)
                    .map(|(name, value)| (Some(name), value)),
            );
            prepare_response(&mut headers).unwrap();
            let lengths: Vec<_> = headers.get_all("content-length").iter().collect();
            assert_eq!(lengths, expected.as_slice(), "{sent:?}");
        }
    }

    #[test]
    fn cookies_become_one_header() {
        let sent = [("host", "web"), ("cookie", "a=1"), ("cookie", "b=2")];
        let (_, headers) = prepare(&sent, false).unwrap();
        assert_eq!(
            headers.get_all("cookie").iter().collect::<Vec<_>>(),
            ["a=1; b=2"]
        );
    }

    #[test]
    fn a_request_must_have_one_host() {
        assert!(prepare(&[], false).is_err());
        assert!(prepare(&[("host", "a"), ("host", "b")], false).is_err());
        assert!(prepare(&[("host", "other.example/a?")], false).is_err());
    }

    #[test]
    fn an_absolute_uri_needs_no_path_before_its_query() {
        let (mut parts, ()) = hyper::Request::get("http://web?q")
            .body(())
            .unwrap()
            .into_parts();
        prepare_request(&mut parts, None).unwrap();
        assert_eq!(parts.uri, "/?q");
    }
}
