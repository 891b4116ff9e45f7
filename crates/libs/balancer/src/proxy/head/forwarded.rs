//! Tells an instance who the client of a request is, in `Forwarded` and `X-Forwarded-*`.
//!
//! Most proxies write only one of the two forms, and some pass on whatever a client claims in the
//! other. This module makes both forms agree. If a trusted proxy sends conflicting values,
//! `X-Forwarded-*` takes precedence.
//! Source: RFC 7239.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};

use hyper::header::{FORWARDED, HeaderMap, HeaderName, HeaderValue};

use super::lookup::{host_header, remove_headers_if};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The client of a request.
#[derive(Clone, Copy, Debug)]
pub struct ClientInfo<'a> {
    pub address: IpAddr,
    /// True if the client is a trusted proxy, whose forwarding headers are believed.
    pub is_trusted: bool,
    pub has_tls: bool,
    /// The connection's cache of formatted header values.
    pub last: &'a LastForwarded,
}

/// Caches the forwarding headers of a connection's last request, so that further requests for the
/// same host need not format them again.
pub type LastForwarded = RefCell<Option<CachedHeaders>>;

/// The values of `Forwarded` and `X-Forwarded-For` for one client and one host.
#[derive(Debug)]
pub struct CachedHeaders {
    host: Vec<u8>,
    forwarded: Option<HeaderValue>,
    forwarded_for: Option<HeaderValue>,
}

/// One hop in the chain of clients and proxies that a request has passed through.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Hop {
    /// The hop's IP address, or a placeholder such as `unknown`.
    name: String,
    scheme: Option<String>,
    host: Option<String>,
}

/// Adds the forwarding headers that identify the client. Forwarding headers that the client has
/// sent itself are only kept if it is a trusted proxy.
pub fn add_client(headers: &mut HeaderMap, client: &ClientInfo<'_>) {
    let scheme = if client.has_tls { "https" } else { "http" };
    let host = host_header(headers)
        .filter(|host| !host.is_empty())
        .cloned();
    let has_forwarding_headers = headers.keys().any(|name| describes_client(name.as_str()));
    if has_forwarding_headers {
        // Filter the headers of a trusted proxy too. It may have passed on a variant such as
        // `x_forwarded_for`, with which its own client could claim a false address.
        remove_untrusted(headers, client.is_trusted);
        if client.is_trusted {
            let host = host.and_then(|host| host.to_str().map(str::to_owned).ok());
            let this_hop = Hop {
                name: client.address.to_string(),
                scheme: Some(scheme.to_owned()),
                host,
            };
            return append_hop(headers, this_hop);
        }
    }

    set_single_hop(headers, client, scheme, host);
}

/// Sets forwarding headers that name only this client, which has sent none that can be believed.
fn set_single_hop(
    headers: &mut HeaderMap,
    client: &ClientInfo<'_>,
    scheme: &'static str,
    host: Option<HeaderValue>,
) {
    let host_bytes = host.as_ref().map_or(&b""[..], HeaderValue::as_bytes);
    let mut cache = client.last.borrow_mut();
    let is_for_other_host = cache
        .as_ref()
        .is_some_and(|cached| cached.host != host_bytes);
    if is_for_other_host {
        *cache = None;
    }
    let cached =
        cache.get_or_insert_with(|| CachedHeaders::new(client.address, scheme, host.as_ref()));
    if let Some(value) = &cached.forwarded {
        headers.insert(FORWARDED, value.clone());
    }
    if let Some(value) = &cached.forwarded_for {
        headers.insert(X_FORWARDED_FOR, value.clone());
    }
    if let Some(host) = host {
        headers.insert(X_FORWARDED_HOST, host);
    }
    headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
}

impl CachedHeaders {
    fn new(client: IpAddr, scheme: &str, host: Option<&HeaderValue>) -> CachedHeaders {
        let host_text = host.and_then(|host| host.to_str().ok());
        let address = client.to_string();
        let mut forwarded = String::new();
        write_hop(&mut forwarded, &address, Some(scheme), host_text);
        CachedHeaders {
            host: host.map_or_else(Vec::new, |host| host.as_bytes().to_vec()),
            forwarded: forwarded.try_into().ok(),
            forwarded_for: address.try_into().ok(),
        }
    }
}

/// Removes the forwarding headers that cannot be believed. A trusted proxy only sets the standard
/// spellings, so a variant such as `x_forwarded_for` comes from that proxy's client.
#[cold]
fn remove_untrusted(headers: &mut HeaderMap, is_trusted: bool) {
    remove_headers_if(headers, |name| {
        describes_client(name) && (!is_trusted || has_unusual_spelling(name))
    });
}

fn has_unusual_spelling(name: &str) -> bool {
    name.contains(|character: char| character != '-' && !character.is_ascii_alphanumeric())
}

/// Appends this hop to the forwarding headers that a trusted proxy has sent, and makes them list
/// the same hops.
///
/// - The earlier hops come from `X-Forwarded-For`, or else from `Forwarded`.
/// - The original scheme and host come from `X-Forwarded-Proto` and `X-Forwarded-Host`, or else
///   from the first hop, or else from this hop.
/// - The received text of `Forwarded` is kept if it agrees with `X-Forwarded-*`, because it may say
///   more about each hop. Otherwise, it is rebuilt.
fn append_hop(headers: &mut HeaderMap, this_hop: Hop) {
    let mut forwarded = joined(headers, &FORWARDED);
    let mut forwarded_for = joined(headers, &X_FORWARDED_FOR);
    // An invalid `Forwarded` header is treated as absent.
    let forwarded_hops = parse(&forwarded).unwrap_or_default();
    // `X-Forwarded-For` lists only addresses. If no other header says which scheme and host the
    // original client requested, use the scheme and host of the request that this proxy has
    // received.
    let own_scheme = this_hop.scheme.clone();
    let own_host = this_hop.host.clone();

    let chain = chain_of(headers, &forwarded_for, &forwarded_hops, this_hop);

    let keeps_forwarded = lacks_only_last_hop(&forwarded_hops, &chain);
    if keeps_forwarded {
        let missing_hops = chain.get(forwarded_hops.len()..).unwrap_or_default();
        write_hops(&mut forwarded, missing_hops);
    } else {
        forwarded.clear();
        write_hops(&mut forwarded, &chain);
    }
    complete_forwarded_for(&mut forwarded_for, &chain);

    // The first hop supplies the scheme and the host that the original client used.
    let hops_as_forwarded = if keeps_forwarded && !forwarded_hops.is_empty() {
        forwarded_hops
    } else {
        chain
    };
    let first_hop = hops_as_forwarded.into_iter().next().unwrap_or_default();
    replace_header(headers, FORWARDED, forwarded);
    replace_header(headers, X_FORWARDED_FOR, forwarded_for);
    add_if_missing(headers, X_FORWARDED_PROTO, first_hop.scheme.or(own_scheme));
    add_if_missing(headers, X_FORWARDED_HOST, first_hop.host.or(own_host));
}

/// Lists all hops, from the original client to `this_hop`. The earlier ones come from
/// `X-Forwarded-For`, or from `Forwarded` if the former is absent.
fn chain_of(
    headers: &HeaderMap,
    forwarded_for: &str,
    forwarded_hops: &[Hop],
    this_hop: Hop,
) -> Vec<Hop> {
    let mut chain = if forwarded_for.is_empty() {
        forwarded_hops.to_vec()
    } else {
        forwarded_for
            .split(',')
            .map(|name| Hop::new(address_of(name)))
            .collect()
    };
    chain.push(this_hop);
    // `X-Forwarded-Proto` and `X-Forwarded-Host` describe the request as the original client sent
    // it, so they belong to the first hop in the list.
    if let Some(first) = chain.first_mut() {
        first.scheme = first_of(&joined(headers, &X_FORWARDED_PROTO)).or(first.scheme.take());
        first.host = first_of(&joined(headers, &X_FORWARDED_HOST)).or(first.host.take());
    }
    chain
}

/// Returns true if `received` describes the same hops as `chain`, except for the last one.
fn lacks_only_last_hop(received: &[Hop], chain: &[Hop]) -> bool {
    received.len() + 1 == chain.len()
        && chain
            .iter()
            .zip(received)
            .all(|(hop, received_hop)| hop.is_confirmed_by(received_hop))
}

/// Makes `forwarded_for`, the value of `X-Forwarded-For`, list every hop in `chain`. An empty value
/// gets all the hops. Any other value already lists the earlier hops, so only the last one is
/// appended.
fn complete_forwarded_for(forwarded_for: &mut String, chain: &[Hop]) {
    let hops_listed = if forwarded_for.is_empty() {
        0
    } else {
        chain.len() - 1
    };
    for hop in chain.iter().skip(hops_listed) {
        if !forwarded_for.is_empty() {
            *forwarded_for += ", ";
        }
        *forwarded_for += &hop.name;
    }
}

/// Replaces all values of a header. If `value` is not valid in a header, the header is removed.
fn replace_header(headers: &mut HeaderMap, name: HeaderName, value: String) {
    headers.remove(&name);
    add_if_missing(headers, name, Some(value));
}

fn add_if_missing(headers: &mut HeaderMap, name: HeaderName, value: Option<String>) {
    if let Some(Ok(value)) = value.map(String::into_bytes).map(HeaderValue::try_from) {
        headers.entry(name).or_insert(value);
    }
}

impl Hop {
    fn new(name: String) -> Hop {
        Hop {
            name,
            ..Hop::default()
        }
    }

    /// Returns true if `other`, a hop from `Forwarded`, agrees with this hop. It may add a scheme
    /// or a host that this hop lacks, because `X-Forwarded-For` lists only addresses.
    fn is_confirmed_by(&self, other: &Hop) -> bool {
        let agrees =
            |value: &Option<String>, other: &Option<String>| value.is_none() || value == other;
        self.name == other.name
            && agrees(&self.scheme, &other.scheme)
            && agrees(&self.host, &other.host)
    }
}

fn write_hops(text: &mut String, hops: &[Hop]) {
    for Hop { name, scheme, host } in hops {
        write_hop(text, name, scheme.as_deref(), host.as_deref());
    }
}

/// Appends one hop to the value of a `Forwarded` header.
fn write_hop(text: &mut String, name: &str, scheme: Option<&str>, host: Option<&str>) {
    *text += if text.is_empty() { "for=" } else { ", for=" };
    if name.contains(':') && name.parse::<IpAddr>().is_ok() {
        // An IPv6 address needs brackets and quotes.
        *text += "\"[";
        *text += name;
        *text += "]\"";
    } else if !name.is_empty() && is_word(name) {
        *text += name;
    } else {
        *text += "unknown";
    }
    if let Some(scheme) = scheme.filter(|scheme| is_word(scheme)) {
        *text += ";proto=";
        *text += scheme;
    }
    // A valid host contains no quote or backslash. Either one could break out of the quoted string
    // and inject another hop.
    if let Some(host) = host.filter(|host| !host.contains(['"', '\\'])) {
        *text += ";host=\"";
        *text += host;
        *text += "\"";
    }
}

/// Returns true if a value can appear in a `Forwarded` header without quotes.
fn is_word(value: &str) -> bool {
    value
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Parses the value of a `Forwarded` header. Returns `None` if it is invalid.
fn parse(text: &str) -> Option<Vec<Hop>> {
    split(text, ',')
        .filter(|element| !element.trim().is_empty())
        .map(parse_element)
        .collect()
}

/// Parses one hop of a `Forwarded` header, such as `for=192.0.2.1;proto=https`.
fn parse_element(element: &str) -> Option<Hop> {
    let mut hop = Hop::default();
    for pair in split(element, ';').filter(|pair| !pair.trim().is_empty()) {
        let (name, value) = pair.split_once('=')?;
        let value = unquoted(value.trim())?;
        match name.trim().to_ascii_lowercase().as_str() {
            "for" => hop.name = address_of(&value),
            "proto" => hop.scheme = Some(value),
            "host" => hop.host = Some(value),
            _ => {}
        }
    }
    Some(hop)
}

/// Splits a string at each separator that is outside of double quotes.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    text.split(move |next: char| {
        let was_escaped = is_escaped;
        is_escaped = false;
        match next {
            '\\' => is_escaped = is_quoted && !was_escaped,
            '"' if !was_escaped => is_quoted = !is_quoted,
            _ => {}
        }
        next == separator && !is_quoted
    })
}

/// Removes the quotes and backslash escapes from a value. Returns `None` if they are malformed.
fn unquoted(text: &str) -> Option<String> {
    let Some(quoted) = text.strip_prefix('"') else {
        if text.contains('"') {
            return None;
        }
        return Some(text.to_owned());
    };
    let mut plain = String::new();
    let mut letters = quoted.strip_suffix('"')?.chars();
    while let Some(letter) = letters.next() {
        plain.push(if letter == '\\' {
            letters.next()?
        } else {
            letter
        });
    }
    Some(plain)
}

/// Strips the port and the brackets from an IP address. Any other name is returned unchanged.
fn address_of(name: &str) -> String {
    let name = name.trim();
    let with_port = name
        .parse::<SocketAddr>()
        .ok()
        .map(|address| address.ip().to_string());
    let in_brackets = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'));
    with_port.unwrap_or_else(|| in_brackets.unwrap_or(name).to_owned())
}

/// Returns the first item of a comma-separated list, unless it is empty.
fn first_of(list: &str) -> Option<String> {
    list.split(',')
        .next()
        .map(str::trim)
        .filter(|first| !first.is_empty())
        .map(str::to_owned)
}

/// True for headers that tell an instance about the client.
pub fn describes_client(name: &str) -> bool {
    let begins_like = |known: &str| {
        name.get(..known.len())
            .is_some_and(|start| is_spelling_of(start, known))
    };
    begins_like("x-forwarded-") || begins_like("x-real-ip") || begins_like("forwarded")
}

/// Returns true if a header name equals `known`, with any punctuation in place of its hyphens.
/// Programs that turn headers into variables treat `_`, `.` and other punctuation like `-`.
pub fn is_spelling_of(name: &str, known: &str) -> bool {
    name.len() == known.len()
        && name
            .bytes()
            .zip(known.bytes())
            .all(|(byte, expected)| match expected {
                b'-' => !byte.is_ascii_alphanumeric(),
                _ => byte == expected,
            })
}

/// Returns the address of the original client: the last one in `X-Forwarded-For` that is not a
/// trusted proxy. [`HashKey::Client`](crate::settings::HashKey::Client) hashes this address.
///
/// Call `add_client` on the headers first. It fills in `X-Forwarded-For` if a trusted proxy has
/// sent only `Forwarded`, which this function does not read.
pub fn origin(headers: &HeaderMap, address: IpAddr, is_trusted: impl Fn(IpAddr) -> bool) -> IpAddr {
    if !is_trusted(address) {
        return address;
    }
    let addresses = joined(headers, &X_FORWARDED_FOR);
    // Each proxy appends its client's address to `X-Forwarded-For`. So read that list from its end,
    // and stop at the first address that is not a trusted proxy. Also stop before an entry that is
    // not an IP address.
    let mut client = address;
    for name in addresses.rsplit(',') {
        let Ok(earlier) = address_of(name).parse::<IpAddr>() else {
            break;
        };
        client = earlier;
        if !is_trusted(client) {
            break;
        }
    }
    client
}

/// Joins all values of the header `name` into one comma-separated list.
///
/// A byte that is not ASCII is replaced with `?`. Skipping the whole value instead could lose the
/// client's address, which a trusted proxy may have appended to that value.
fn joined(headers: &HeaderMap, name: &HeaderName) -> String {
    let mut list = String::new();
    for (position, value) in headers.get_all(name).iter().enumerate() {
        if position > 0 {
            list.push_str(", ");
        }
        for byte in value.as_bytes() {
            list.push(if byte.is_ascii() {
                char::from(*byte)
            } else {
                '?'
            });
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use hyper::header::HOST;

    use super::*;
    use crate::selection::hash_of;

    fn add(sent: &[(&'static str, &str)], is_trusted: bool) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in [&[("host", "web")], sent].concat() {
            headers.append(name, value.as_bytes().try_into().unwrap());
        }
        add_client(
            &mut headers,
            &ClientInfo {
                address: [10, 0, 0, 9].into(),
                is_trusted,
                has_tls: false,
                last: &Default::default(),
            },
        );
        headers
    }

    #[test]
    fn a_byte_that_is_not_ascii_does_not_hide_the_address_that_a_proxy_appended() {
        let proxy = IpAddr::from([10, 0, 0, 9]);
        let headers = add(&[("x-forwarded-for", "é, 203.0.113.7")], true);
        let client = origin(&headers, proxy, |address| address == proxy);
        assert_eq!(client, IpAddr::from([203, 0, 113, 7]));
    }

    #[test]
    fn both_descriptions_of_the_clients_say_the_same() {
        let this_hop = "for=10.0.0.9;proto=http;host=\"web\"";
        for (sent, forwarded, [addresses, scheme, host]) in [
            (&[][..], "", ["10.0.0.9", "http", "web"]),
            (
                &[
                    ("x-forwarded-for", "1.1.1.1"),
                    ("x-forwarded-proto", "https"),
                ],
                "for=1.1.1.1;proto=https",
                ["1.1.1.1, 10.0.0.9", "https", "web"],
            ),
            // A port, as some clouds add it, an IPv6 address, and a word.
            (
                &[
                    ("x-forwarded-for", "1.1.1.1:80, 2::1,unknown"),
                    ("x-forwarded-host", "a.b"),
                ],
                "for=1.1.1.1;host=\"a.b\", for=\"[2::1]\", for=unknown",
                ["1.1.1.1:80, 2::1,unknown, 10.0.0.9", "http", "a.b"],
            ),
            (
                &[(
                    "forwarded",
                    "For=\"[2::1]:80\";proto=https;host=a.b;by=_x, for=10.0.0.8",
                )],
                "For=\"[2::1]:80\";proto=https;host=a.b;by=_x, for=10.0.0.8",
                ["2::1, 10.0.0.8, 10.0.0.9", "https", "a.b"],
            ),
            // What a client claims, and the proxy only passes on.
            (
                &[
                    ("forwarded", "for=6.6.6.6;proto=https"),
                    ("x-forwarded-for", "1.1.1.1"),
                ],
                "for=1.1.1.1",
                ["1.1.1.1, 10.0.0.9", "http", "web"],
            ),
            (
                &[
                    ("forwarded", "for=1.1.1.1;proto=http"),
                    ("x-forwarded-for", "1.1.1.1"),
                    ("x-forwarded-proto", "https"),
                ],
                "for=1.1.1.1;proto=https",
                ["1.1.1.1, 10.0.0.9", "https", "web"],
            ),
            (
                &[
                    ("forwarded", "for=1.1.1.1;proto=https"),
                    ("x-forwarded-for", "1.1.1.1"),
                ],
                "for=1.1.1.1;proto=https",
                ["1.1.1.1, 10.0.0.9", "https", "web"],
            ),
        ] {
            let headers = add(sent, true);
            let expected = [forwarded, this_hop].join(if forwarded.is_empty() { "" } else { ", " });
            assert_eq!(headers["forwarded"], expected, "{sent:?}");
            let names = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host"];
            assert_eq!(
                names.map(|name| headers[name].to_str().unwrap()),
                [addresses, scheme, host]
            );
        }
        let headers = add(&[("x-forwarded-proto", "https")], true);
        assert_eq!(
            headers["forwarded"],
            "for=10.0.0.9;proto=https;host=\"web\""
        );
    }

    #[test]
    fn nothing_of_other_clients_about_them_gets_through() {
        let names = [
            "x-forwarded-port",
            "x_forwarded_for",
            "x-real-ip",
            "forwarded",
            "x-for",
        ];
        let headers = add(&names.map(|name| (name, "evil")), false);
        let evil = headers.iter().filter(|(_, value)| *value == "evil");
        assert_eq!(
            evil.map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
            ["x-for"]
        );
        assert_eq!(headers["x-forwarded-for"], "10.0.0.9");
        let headers = add(&[("x_forwarded_for", "evil"), ("x.real.ip", "evil")], true);
        assert!(headers.values().all(|value| value != "evil"), "{headers:?}");
    }

    #[test]
    fn a_host_cannot_add_a_client() {
        let mut text = String::new();
        write_hop(
            &mut text,
            "10.0.0.9",
            Some("http"),
            Some("x\", for=9.9.9.9;host=\"y"),
        );
        assert_eq!(text, "for=10.0.0.9;proto=http");
    }

    #[test]
    fn what_is_written_can_be_read_and_any_other_text_is_harmless() {
        let random = &mut hash_of(b"a seed", 7);
        let pieces = [
            "for=", "1.2.3.4", "2::1", "\"", "\\", ",", ";", "=", "host", "[", "]", " ", "é",
        ];
        for _ in 0..2000 {
            let mut next = |count: usize| {
                *random = hash_of(&[], *random);
                usize::try_from(*random >> 8).unwrap() % count
            };
            let odd: String = (0..next(12)).map(|_| pieces[next(pieces.len())]).collect();
            let read = parse(&odd);
            let mut text = String::new();
            let name = ["1.2.3.4", "2::1", "unknown"][next(3)];
            write_hop(&mut text, name, Some("https"), None);
            write_hop(&mut text, &odd, None, Some(&odd));
            let nodes = parse(&text).unwrap_or_else(|| panic!("{text}"));
            assert_eq!((nodes.len(), &*nodes[0].name), (2, name), "{text} {read:?}");
        }
    }

    #[test]
    fn the_origin_is_the_last_client_that_is_no_proxy() {
        let proxies = |address: IpAddr| address.to_string().starts_with("10.");
        let origin = |list: &str, address: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(X_FORWARDED_FOR, list.parse().unwrap());
            origin(&headers, address.parse().unwrap(), proxies).to_string()
        };
        assert_eq!(
            origin("1.1.1.1, 2.2.2.2:80, 10.0.0.2", "10.0.0.1"),
            "2.2.2.2"
        );
        assert_eq!(origin("1.1.1.1", "3.3.3.3"), "3.3.3.3");
        assert_eq!(origin("unknown, 10.0.0.2", "10.0.0.1"), "10.0.0.2");
    }

    #[test]
    fn requests_of_one_connection_each_name_their_own_host() {
        let last = &LastForwarded::default();
        let client = ClientInfo {
            address: [10, 0, 0, 9].into(),
            is_trusted: false,
            has_tls: false,
            last,
        };
        for host in ["a", "a", "b"] {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            add_client(&mut headers, &client);
            assert_eq!(
                headers[FORWARDED],
                format!("for=10.0.0.9;proto=http;host=\"{host}\"")
            );
        }
    }
}
