//! What routes can see of a request or a connection. Everything is borrowed, so that a lookup
//! allocates nothing.

use std::net::{IpAddr, SocketAddr};

#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The [name](crate::settings::Listener::name) of the listener.
    pub listener: &'a str,
    pub is_tls: bool,
    pub method: &'a str,
    /// As the client sent it, perhaps with a port.
    pub host: &'a str,
    /// Without the query.
    pub path: &'a str,
    /// Without the `?`; empty if there is none.
    pub query: &'a str,
    pub headers: &'a dyn Headers,
    /// The address of the client, or the one that a trusted proxy names.
    pub client: IpAddr,
}

/// A connection that a TCP route may take.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    pub listener: &'a str,
    /// None if the client does not start with TLS; empty if its handshake names no server.
    pub server_name: Option<&'a str>,
    pub client: IpAddr,
}

pub trait Headers {
    /// True if any value of a header passes the test. The name is in lower case.
    fn any(&self, name: &str, test: &dyn Fn(&[u8]) -> bool) -> bool;
}

pub struct NoHeaders;

impl Request<'_> {
    /// True with TLS, or if a trusted proxy says that its client has TLS. The claim of any other
    /// client must have been removed from the headers.
    pub fn is_secure(&self) -> bool {
        let starts_secure = |schemes: &[u8]| {
            let first = schemes
                .split(|byte| *byte == b',')
                .next()
                .unwrap_or_default()
                .trim_ascii();
            first.eq_ignore_ascii_case(b"https") || first.eq_ignore_ascii_case(b"wss")
        };
        self.is_tls || self.headers.any("x-forwarded-proto", &starts_secure)
    }
}

impl Headers for NoHeaders {
    fn any(&self, _name: &str, _test: &dyn Fn(&[u8]) -> bool) -> bool {
        false
    }
}

impl Headers for Vec<(String, String)> {
    fn any(&self, name: &str, test: &dyn Fn(&[u8]) -> bool) -> bool {
        self.iter()
            .any(|(sent, value)| sent.eq_ignore_ascii_case(name) && test(value.as_bytes()))
    }
}

impl<'a> From<Connection<'a>> for Request<'a> {
    /// Conditions see the server name as the host.
    fn from(connection: Connection<'a>) -> Request<'a> {
        Request {
            listener: connection.listener,
            is_tls: connection.server_name.is_some(),
            method: "",
            host: connection.server_name.unwrap_or_default(),
            path: "",
            query: "",
            headers: &NoHeaders,
            client: connection.client,
        }
    }
}

/// The addresses in one value of `X-Forwarded-For`. Other words, such as `unknown`, are skipped.
pub fn forwarded_addresses(value: &[u8]) -> impl Iterator<Item = IpAddr> {
    value.split(|byte| *byte == b',').filter_map(|item| {
        let text = str::from_utf8(item.trim_ascii()).ok()?;
        match text.parse::<SocketAddr>() {
            Ok(with_port) => Some(with_port.ip()),
            Err(_) => text.trim_matches(['[', ']']).parse().ok(),
        }
    })
}

/// The token in the path of an ACME challenge.
///
/// Source: RFC 8555, section 8.3.
pub fn challenge_token(path: &str) -> Option<&str> {
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    (!token.is_empty() && token.bytes().all(is_base64url)).then_some(token)
}
