//! Finds a reachable address of an agent to join. The error messages match Consul's.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout, timeout_at};
use tribune_api::messages;
use tribune_http_api::options::parse_u64;

/// How long a join waits to resolve a name, and then to connect. Consul waits as long.
const REACH_TIME_MAX: Duration = Duration::from_secs(10);

/// Why this agent cannot reach the other agent that it was asked to join.
#[derive(Debug, thiserror::Error)]
pub enum ReachError {
    #[error("{}", messages::join_unresolved(name, host))]
    Unresolved { name: String, host: String },
    #[error(
        "{}",
        messages::join_failed(&address.to_string(), &format!("dial tcp {address}: {why}"))
    )]
    NoConnection { address: SocketAddr, why: String },
}

/// Resolves `name`, and returns the first of its addresses that accepts a connection. `port` is
/// used if `name` does not include a port.
///
/// # Errors
/// If the name has no address, or none of them accepts a connection in time.
pub async fn reach(name: &str, port: u16) -> Result<SocketAddr, ReachError> {
    let with_port = if name.parse::<SocketAddr>().is_ok() || has_port(name) {
        name.to_owned()
    } else {
        format!("{name}:{port}")
    };
    let host = with_port.rsplit_once(':').map_or("", |(host, _)| host);
    let unresolved = || ReachError::Unresolved {
        name: name.to_owned(),
        host: host.to_owned(),
    };
    if host.is_empty() {
        return Err(unresolved());
    }
    let found = timeout(REACH_TIME_MAX, lookup_host(with_port.clone())).await;
    let Ok(Ok(addresses)) = found else {
        return Err(unresolved());
    };
    first_reachable(addresses.collect())
        .await
        .map_err(|failure| failure.unwrap_or_else(unresolved))
}

/// Returns the first address that accepts a connection. If none does, the error is the first
/// failure, or `None` if the list is empty.
pub async fn first_reachable(addresses: Vec<SocketAddr>) -> Result<SocketAddr, Option<ReachError>> {
    let deadline = Instant::now() + REACH_TIME_MAX;
    let mut first_failure = None;
    for address in addresses {
        let why = match timeout_at(deadline, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Ok(address),
            Ok(Err(error)) => format!("connect: {}", tribune_client::io_text(&error)),
            Err(_) => "i/o timeout".to_owned(),
        };
        first_failure.get_or_insert(ReachError::NoConnection { address, why });
    }
    Err(first_failure)
}

/// True for `host:port`. False for a bare IPv6 address, whose last group may look like a port.
fn has_port(name: &str) -> bool {
    name.rsplit_once(':')
        .is_some_and(|(host, port)| !host.contains(':') && parse_u64(port).is_some())
}
