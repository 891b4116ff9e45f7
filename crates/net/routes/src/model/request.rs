//! What routes can see of a request or a connection. Everything is borrowed, so that a lookup
//! allocates nothing.

use std::net::IpAddr;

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

impl Headers for NoHeaders {
    fn any(&self, _name: &str, _test: &dyn Fn(&[u8]) -> bool) -> bool {
        false
    }
}

impl Headers for Vec<(String, String)> {
    fn any(&self, name: &str, test: &dyn Fn(&[u8]) -> bool) -> bool {
        self.iter().any(|(sent, value)| sent.eq_ignore_ascii_case(name) && test(value.as_bytes()))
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
