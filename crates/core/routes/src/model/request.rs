//! The parts of an HTTP request or a TCP connection that the conditions of a load balancer's routes
//! can test. Everything is borrowed, so that finding a route allocates nothing.

use std::net::{IpAddr, SocketAddr};

use tribune_balancer_core::matcher::host;

/// An HTTP request for which a route is to be found.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The [name](crate::settings::Listener::name) of the listener.
    pub listener: &'a str,
    pub is_tls: bool,
    pub method: &'a str,
    /// The host as the client sent it, possibly with a port.
    pub host: &'a str,
    /// The path of the URL, without the query.
    pub path: &'a str,
    /// The query string without the leading `?`. Empty if the URL has none.
    pub query: &'a str,
    pub headers: &'a dyn Headers,
    /// The address of the client. Behind a trusted proxy, this is the address that it reports.
    pub client: IpAddr,
}

/// The properties of an incoming connection that the load balancer uses to choose a TCP route.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    pub listener: &'a str,
    /// The server name (SNI) of the TLS handshake. `None` if the client does not start with TLS,
    /// and empty if its handshake contains no server name.
    pub server_name: Option<&'a str>,
    pub client: IpAddr,
}

/// Read access to the headers of a request.
pub trait Headers {
    /// True if any value of the header passes the test. `name` must be in lower case.
    fn any(&self, name: &str, test: &dyn Fn(&[u8]) -> bool) -> bool;
}

/// An empty set of headers.
pub struct NoHeaders;

impl Request<'_> {
    /// True if the request uses TLS, or if a trusted proxy reports that its client does. The caller
    /// must already have removed `X-Forwarded-Proto` from requests of untrusted peers.
    pub fn is_secure(&self) -> bool {
        self.is_tls
            || self
                .headers
                .any("x-forwarded-proto", &is_first_scheme_secure)
    }

    /// Returns the port that the client has asked for: the one in its host, or else the default
    /// port of its scheme.
    pub fn port(&self) -> u16 {
        match host::port(self.host) {
            Some(port) => port,
            None if self.is_secure() => 443,
            None => 80,
        }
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
            .any(|(header, value)| header.eq_ignore_ascii_case(name) && test(value.as_bytes()))
    }
}

impl<'a> From<Connection<'a>> for Request<'a> {
    /// Presents a connection as a request, so that host conditions test its TLS server name.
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

/// True if the first scheme in a value of `X-Forwarded-Proto` is one that uses TLS.
fn is_first_scheme_secure(schemes: &[u8]) -> bool {
    let first = schemes
        .split(|byte| *byte == b',')
        .next()
        .unwrap_or_default()
        .trim_ascii();
    first.eq_ignore_ascii_case(b"https") || first.eq_ignore_ascii_case(b"wss")
}

/// The addresses in one value of `X-Forwarded-For`. Other words, such as `unknown`, are skipped.
pub fn forwarded_addresses(value: &[u8]) -> impl Iterator<Item = IpAddr> {
    value
        .split(|byte| *byte == b',')
        .filter_map(forwarded_address)
}

/// Reads one entry of `X-Forwarded-For`, which may have a port.
pub(super) fn forwarded_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    match text.parse::<SocketAddr>() {
        Ok(with_port) => Some(with_port.ip()),
        Err(_) => text.trim_matches(['[', ']']).parse().ok(),
    }
}

/// The token in the path of an ACME challenge.
///
/// Source: RFC 8555, section 8.3.
pub fn challenge_token(path: &str) -> Option<&str> {
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    let is_valid = !token.is_empty() && token.bytes().all(is_base64url);
    is_valid.then_some(token)
}
