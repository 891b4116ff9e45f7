//! What changes in the headers of a request and of its answer on their way through the balancer.
//!
//! Source: RFC 9110, section 7.6.1; RFC 9112, section 6.3.

use hyper::header::{
    self, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri, Version};

use super::forwarded::{ClientInfo, add_client, describes_client, is_spelling_of};
use crate::matcher::host;
use crate::proxy::refusal::Refusal;
use crate::request_lines::is_ignored_upgrade;

const HTTP2_SETTINGS: HeaderName = HeaderName::from_static("http2-settings");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

/// The headers that are only for one connection.
static HOP_BY_HOP: [HeaderName; 6] = [
    CONNECTION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
    KEEP_ALIVE,
    PROXY_CONNECTION,
];

/// An instance might act on these, although no rule has seen them. Source: RFC 9110, 6.5.1.
static NOT_IN_TRAILERS: [HeaderName; 13] = [
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::COOKIE,
    header::EXPECT,
    header::HOST,
    header::MAX_FORWARDS,
    header::PROXY_AUTHORIZATION,
    header::SET_COOKIE,
    header::TRAILER,
];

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

/// Prepares a request for an instance. Returns true if the client wants another protocol on its
/// connection, such as WebSocket.
///
/// # Errors
/// Why the request is refused.
pub fn prepare_request(
    parts: &mut Parts,
    client: Option<&ClientInfo<'_>>,
) -> Result<bool, BadRequest> {
    take_target(parts)?;
    let has_connection_headers = parts
        .headers
        .keys()
        .any(|name| HOP_BY_HOP.contains(name) || name == HTTP2_SETTINGS);
    if has_connection_headers && has_other_coding(&parts.headers, &["chunked"]) {
        return Err(BadRequest::TransferCoding);
    }
    join_cookies(&mut parts.headers)?;
    let is_upgrade =
        has_connection_headers && replace_connection_headers(&mut parts.headers, parts.version);
    if let Some(client) = client {
        add_client(&mut parts.headers, client);
    }
    Ok(is_upgrade)
}

/// Leaves one valid host in `Host`, and only the path and the query in the target.
///
/// Source: RFC 9112, section 3.2; RFC 9113, section 8.3.1.
fn take_target(parts: &mut Parts) -> Result<(), BadRequest> {
    if parts.method == Method::CONNECT {
        return Err(BadRequest::Connect);
    }
    let mut hosts = parts.headers.get_all(HOST).iter();
    let sent = hosts.next();
    let authority = parts.uri.authority();
    if hosts.next().is_some() {
        return Err(BadRequest::SeveralHosts);
    }
    let names = [
        sent.map(HeaderValue::as_bytes),
        authority.map(|name| name.as_str().as_bytes()),
    ];
    if !names.into_iter().flatten().all(host::is_valid) {
        return Err(BadRequest::InvalidHost);
    }
    match (authority, sent) {
        // HTTP/2, or an absolute URI, which replaces the header.
        (Some(authority), _) => {
            parts.uri.scheme().ok_or(BadRequest::InvalidPath)?;
            parts.headers.insert(
                HOST,
                authority
                    .as_str()
                    .parse()
                    .map_err(|_| BadRequest::InvalidHost)?,
            );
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
    let path = parts.uri.path();
    let is_path = path.starts_with('/') && parts.uri.authority().is_none();
    (is_path || path == "*" && parts.method == Method::OPTIONS)
        .then_some(())
        .ok_or(BadRequest::InvalidPath)
}

/// Replaces the path of a request, and keeps its query.
///
/// # Errors
/// If the new one is not valid.
pub fn set_path(head: &mut Parts, mut path: String) -> Result<(), Refusal> {
    path.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
    let invalid = |_| BadRequest::InvalidPath;
    head.uri = path.parse().map_err(invalid)?;
    Ok(())
}

/// The trailers of a request, without those that only its head may have.
pub fn clean_trailers(mut trailers: HeaderMap) -> HeaderMap {
    let is_of_head = |name: &&HeaderName| {
        let mut known = NOT_IN_TRAILERS.iter().chain(&HOP_BY_HOP);
        describes_client(name.as_str())
            || known.any(|known| is_spelling_of(name.as_str(), known.as_str()))
    };
    for name in trailers
        .keys()
        .filter(is_of_head)
        .cloned()
        .collect::<Vec<_>>()
    {
        trailers.remove(name);
    }
    trailers
}

/// Removes what HTTP/2 forbids, which a route may have added. Source: RFC 9113, section 8.2.2.
pub fn prepare_for_http2(headers: &mut HeaderMap) {
    // h2 refuses a length with many leading zeros.
    let padded = headers
        .get(CONTENT_LENGTH)
        .filter(|length| length.as_bytes().starts_with(b"0"));
    if let Some(length) = padded.and_then(|length| length.to_str().ok()?.parse::<u64>().ok()) {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    let is_forbidden = |(name, value): &(&HeaderName, &HeaderValue)| {
        HOP_BY_HOP.contains(name) && (*name != TE || *value != "trailers")
    };
    while let Some(name) = headers
        .iter()
        .find(is_forbidden)
        .map(|(name, _)| name.clone())
    {
        headers.remove(name);
    }
}

/// Keeps only `TE: trailers` and the upgrade headers. Returns true for an upgrade.
///
/// Source: RFC 9110, sections 7.8 and 10.1.4.
fn replace_connection_headers(headers: &mut HeaderMap, version: Version) -> bool {
    let protocol = headers
        .get(UPGRADE)
        .filter(|_| version == Version::HTTP_11)
        .cloned();
    let is_trailers = |coding: &[u8]| coding.eq_ignore_ascii_case(b"trailers");
    let has_trailers = headers
        .get_all(TE)
        .iter()
        .any(|te| list_items(te.as_bytes()).any(is_trailers));
    let wants_upgrade = remove_connection_headers(headers);
    if has_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    headers.remove(HTTP2_SETTINGS);
    let upgrades =
        protocol.filter(|protocol| wants_upgrade && !is_ignored_upgrade(protocol.as_bytes()));
    let is_upgrade = upgrades.is_some();
    if let Some(protocol) = upgrades {
        headers.insert(UPGRADE, protocol);
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    is_upgrade
}

/// True if a body has another transfer coding than these. The balancer cannot pass it on.
pub fn has_other_coding(headers: &HeaderMap, known: &[&str]) -> bool {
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

/// HTTP/2 may send each cookie in a header of its own.
///
/// Source: RFC 9113, section 8.2.3.
fn join_cookies(headers: &mut HeaderMap) -> Result<(), BadRequest> {
    if headers.get_all(COOKIE).iter().nth(1).is_none() {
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

/// Prepares the headers of an answer for a client.
pub fn prepare_answer(headers: &mut HeaderMap) {
    // Chunks say how long the body is, whatever else the instance claims.
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    // Equal lengths, which hyper accepts.
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter();
    if let Some(first) = lengths.next()
        && (lengths.next().is_some() || first.as_bytes().contains(&b','))
    {
        let length = list_items(first.as_bytes()).next().unwrap_or_default();
        let length = HeaderValue::from_bytes(length);
        headers.remove(CONTENT_LENGTH);
        headers.extend(length.ok().map(|length| (CONTENT_LENGTH, length)));
    }
    remove_connection_headers(headers);
}

/// Removes the headers that are only for one connection. True if `Connection` names `upgrade`.
pub fn remove_connection_headers(headers: &mut HeaderMap) -> bool {
    let mut upgrades = false;
    if headers.contains_key(CONNECTION) {
        let named: Vec<HeaderValue> = headers.get_all(CONNECTION).iter().cloned().collect();
        let names = named.iter().filter_map(|value| value.to_str().ok());
        for name in names.flat_map(|value| value.split(',')).map(str::trim) {
            upgrades |= name.eq_ignore_ascii_case("upgrade");
            // A client must not remove what the balancer adds.
            if let Ok(name) = name.parse::<HeaderName>().map_err(drop).and_then(allowed) {
                headers.remove(name);
            }
        }
    }
    while let Some(name) = headers
        .keys()
        .find(|name| HOP_BY_HOP.contains(name))
        .cloned()
    {
        headers.remove(name);
    }
    upgrades
}

fn allowed(name: HeaderName) -> Result<HeaderName, ()> {
    if name == HOST { Err(()) } else { Ok(name) }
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
            prepare_answer(&mut headers);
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
