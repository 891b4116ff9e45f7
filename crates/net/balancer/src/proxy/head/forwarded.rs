//! Who the client of a request is, for instances: `Forwarded` and `X-Forwarded-*`.
//!
//! Most proxies write only one of the two, and some pass on what a client claims in the other. Both
//! say the same to an instance, and what a trusted proxy says in `X-Forwarded-*` counts more.
//! Source: RFC 7239.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};

use hyper::header::{FORWARDED, HOST, HeaderMap, HeaderName, HeaderValue};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The client of a request.
#[derive(Clone, Copy, Debug)]
pub struct ClientInfo<'a> {
    pub address: IpAddr,
    /// True if what it says about earlier clients counts.
    pub is_trusted: bool,
    pub has_tls: bool,
    pub last: &'a LastForwarded,
}

/// The host of a connection's last request, with its `Forwarded` and `X-Forwarded-For`.
pub type LastForwarded = RefCell<Option<(String, [Option<HeaderValue>; 2])>>;

/// One of the clients of a request, from the first to the last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// An address, or a word such as `unknown`.
    name: String,
    scheme: Option<String>,
    host: Option<String>,
}

/// Says who the client is. What it says itself is kept only if it is trusted.
pub fn add_client(headers: &mut HeaderMap, client: &ClientInfo<'_>) {
    let describes_client = |name: &&HeaderName| describes_client(name.as_str());
    let scheme = if client.has_tls { "https" } else { "http" };
    let host = headers.get(HOST).filter(|host| !host.is_empty()).cloned();
    if headers.keys().any(|name| describes_client(&name)) {
        // A trusted proxy sets the usual spellings. Any others come from its client.
        let is_claim = |name: &&HeaderName| {
            !client.is_trusted
                || name
                    .as_str()
                    .contains(|sign: char| sign != '-' && !sign.is_ascii_alphanumeric())
        };
        for name in headers
            .keys()
            .filter(describes_client)
            .filter(is_claim)
            .cloned()
            .collect::<Vec<_>>()
        {
            headers.remove(name);
        }
        if client.is_trusted {
            let host = host.and_then(|host| host.to_str().map(str::to_owned).ok());
            let this_hop = Node {
                name: client.address.to_string(),
                scheme: Some(scheme.to_owned()),
                host,
            };
            return add_to_earlier(headers, this_hop);
        }
    }
    let host_text = host.as_ref().and_then(|host| host.to_str().ok());
    let mut last = client.last.borrow_mut();
    last.take_if(|(host, _)| host != host_text.unwrap_or_default());
    let (_, values) = last.get_or_insert_with(|| {
        let mut forwarded = String::new();
        let address = client.address.to_string();
        write(&mut forwarded, &address, Some(scheme), host_text);
        (
            host_text.unwrap_or_default().to_owned(),
            [forwarded, address].map(|it| it.try_into().ok()),
        )
    });
    for (name, value) in [FORWARDED, X_FORWARDED_FOR].into_iter().zip(values) {
        if let Some(value) = value {
            headers.insert(name, value.clone());
        }
    }
    if let Some(host) = host {
        headers.insert(X_FORWARDED_HOST, host);
    }
    headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
}

/// Adds a client to the list that a trusted proxy has sent.
fn add_to_earlier(headers: &mut HeaderMap, this_hop: Node) {
    let [mut forwarded, mut addresses, schemes, hosts] = [
        FORWARDED,
        X_FORWARDED_FOR,
        X_FORWARDED_PROTO,
        X_FORWARDED_HOST,
    ]
    .map(|name| joined(headers, &name));
    let listed = parse(&forwarded).unwrap_or_default();
    let own_scheme = this_hop.scheme.clone();
    let own_host = this_hop.host.clone();
    let mut clients = match &*addresses {
        "" => listed.clone(),
        addresses => addresses
            .split(',')
            .map(|name| Node::new(address_of(name)))
            .collect(),
    };
    clients.push(this_hop);
    // These tell of the first client.
    if let Some(first) = clients.first_mut() {
        first.scheme = first_of(&schemes).or(first.scheme.take());
        first.host = first_of(&hosts).or(first.host.take());
    }
    let is_right = listed.len() + 1 == clients.len()
        && listed
            .iter()
            .zip(&clients)
            .all(|(listed, client)| client.agrees_with(listed));
    let known = if is_right { listed.len() } else { 0 };
    if !is_right {
        forwarded.clear();
    }
    for Node { name, scheme, host } in clients.iter().skip(known) {
        write(&mut forwarded, name, scheme.as_deref(), host.as_deref());
    }
    for client in clients.iter().skip(if addresses.is_empty() {
        0
    } else {
        clients.len() - 1
    }) {
        addresses += if addresses.is_empty() { "" } else { ", " };
        addresses += &client.name;
    }
    let first = listed
        .into_iter()
        .next()
        .filter(|_| is_right)
        .or(clients.into_iter().next());
    let Node { scheme, host, .. } = first.unwrap_or_default();
    for (name, value) in [
        (FORWARDED, Some(forwarded)),
        (X_FORWARDED_FOR, Some(addresses)),
    ] {
        headers.remove(&name);
        add_if_missing(headers, name, value);
    }
    add_if_missing(headers, X_FORWARDED_PROTO, scheme.or(own_scheme));
    add_if_missing(headers, X_FORWARDED_HOST, host.or(own_host));
}

fn add_if_missing(headers: &mut HeaderMap, name: HeaderName, value: Option<String>) {
    if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
        headers.entry(name).or_insert(value);
    }
}

impl Node {
    fn new(name: String) -> Node {
        Node {
            name,
            ..Node::default()
        }
    }

    /// False if another description is about another client, or contradicts this one.
    fn agrees_with(&self, other: &Node) -> bool {
        let agrees =
            |value: &Option<String>, other: &Option<String>| value.is_none() || value == other;
        self.name == other.name
            && agrees(&self.scheme, &other.scheme)
            && agrees(&self.host, &other.host)
    }
}

/// Adds a client to the text of `Forwarded`.
fn write(text: &mut String, name: &str, scheme: Option<&str>, host: Option<&str>) {
    let is_word = |name: &str| {
        name.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    *text += if text.is_empty() { "for=" } else { ", for=" };
    match name {
        // An IPv6 address needs quotes.
        name if name.contains(':') && name.parse::<IpAddr>().is_ok() => {
            *text += "\"[";
            *text += name;
            *text += "]\"";
        }
        name => {
            *text += if !name.is_empty() && is_word(name) {
                name
            } else {
                "unknown"
            }
        }
    }
    if let Some(scheme) = scheme.filter(|scheme| is_word(scheme)) {
        *text += ";proto=";
        *text += scheme;
    }
    // What has a quote is not a host, but could end the text and add another client.
    if let Some(host) = host.filter(|host| !host.contains(['"', '\\'])) {
        *text += ";host=\"";
        *text += host;
        *text += "\"";
    }
}

/// Reads the text of `Forwarded`. None if it is not valid.
fn parse(text: &str) -> Option<Vec<Node>> {
    let read = |element| {
        let mut node = Node::default();
        for pair in split(element, ';').filter(|pair| !pair.trim().is_empty()) {
            let (name, value) = pair.split_once('=')?;
            let value = unquoted(value.trim())?;
            match name.trim().to_ascii_lowercase().as_str() {
                "for" => node.name = address_of(&value),
                "proto" => node.scheme = Some(value),
                "host" => node.host = Some(value),
                _ => {}
            }
        }
        Some(node)
    };
    split(text, ',')
        .filter(|element| !element.trim().is_empty())
        .map(read)
        .collect()
}

/// The parts between separators that are not in quotes.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    text.split(move |next: char| {
        let was_escaped = std::mem::take(&mut is_escaped);
        match next {
            '\\' => is_escaped = is_quoted && !was_escaped,
            '"' if !was_escaped => is_quoted = !is_quoted,
            _ => {}
        }
        next == separator && !is_quoted
    })
}

fn unquoted(text: &str) -> Option<String> {
    let Some(quoted) = text.strip_prefix('"') else {
        return (!text.contains('"')).then(|| text.to_owned());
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

/// An address without its port and brackets, or any other name as it is.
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

/// Programs that make variables of headers take `_`, `.` and other signs for `-`.
pub fn is_spelling_of(name: &str, known: &str) -> bool {
    let is_same =
        |(byte, known): (u8, u8)| byte == known || known == b'-' && !byte.is_ascii_alphanumeric();
    name.len() == known.len() && name.bytes().zip(known.bytes()).all(is_same)
}

/// The address that [`HashKey::Client`](crate::settings::HashKey::Client) stands for: the last one
/// that is not a trusted proxy. The headers have been prepared for an instance.
pub fn origin(headers: &HeaderMap, address: IpAddr, is_trusted: impl Fn(IpAddr) -> bool) -> IpAddr {
    if !is_trusted(address) {
        return address;
    }
    let addresses = joined(headers, &X_FORWARDED_FOR);
    let mut last = address;
    for next in addresses
        .rsplit(',')
        .map_while(|address| address_of(address).parse().ok())
    {
        last = next;
        if !is_trusted(next) {
            break;
        }
    }
    last
}

/// The values of a header in one list, with `?` for each byte that is not ASCII. A value with such
/// a byte still counts, because a trusted proxy may have appended the client's address to it.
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
    use super::*;
    use crate::selection::hash_of;

    fn add(sent: &[(&'static str, &str)], is_trusted: bool) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in [&[("host", "web")], sent].concat() {
            headers.append(name, value.parse().unwrap());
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
        write(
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
            write(&mut text, name, Some("https"), None);
            write(&mut text, &odd, None, Some(&odd));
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
