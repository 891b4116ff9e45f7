//! Connects by TCP to a host and port, with errors in the words of Go's dialer.
//! The caller limits the time.

use tokio::net::TcpStream;
use tribune_client::{io_text, race};

use super::resolve::Resolver;

/// Connects to `host:port`. It tries all addresses of a name, each a little later.
pub(super) async fn dial(address: &str, resolver: &Resolver) -> Result<TcpStream, String> {
    let found = resolver.find(address).await.map_err(|why| format!("dial tcp: {why}"))?;
    race::connect(found).await.map_err(|last| match last {
        Some((address, error)) => format!("dial tcp {address}: connect: {}", io_text(&error)),
        None => format!("dial tcp: lookup {}: no such host", host(address)),
    })
}

/// The host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}
