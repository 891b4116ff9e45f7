//! Finds the address of an agent to join. The errors have Consul's texts.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout, timeout_at};
use tribune_api::messages;
use tribune_http_api::options::parse_u64;

/// How long a join waits for an address, as in Consul.
const REACH_TIME_MAX: Duration = Duration::from_secs(10);

/// Why an agent to join cannot be reached.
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

/// The first address of `name` that accepts a connection. `port` is for a name without one.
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
    let unresolved = || ReachError::Unresolved { name: name.to_owned(), host: host.to_owned() };
    if host.is_empty() {
        return Err(unresolved());
    }
    let found = timeout(REACH_TIME_MAX, lookup_host(with_port.clone())).await;
    let Ok(Ok(addresses)) = found else { return Err(unresolved()) };
    first_reachable(addresses.collect()).await.map_err(|failure| failure.unwrap_or_else(unresolved))
}

/// The first address that accepts a connection, or else the first failure, if there is one.
async fn first_reachable(addresses: Vec<SocketAddr>) -> Result<SocketAddr, Option<ReachError>> {
    let deadline = Instant::now() + REACH_TIME_MAX;
    let mut failure = None;
    for address in addresses {
        let why = match timeout_at(deadline, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Ok(address),
            Ok(Err(error)) => format!("connect: {}", tribune_client::io_text(&error)),
            Err(_) => "i/o timeout".to_owned(),
        };
        failure.get_or_insert(ReachError::NoConnection { address, why });
    }
    Err(failure)
}

fn has_port(name: &str) -> bool {
    name.rsplit_once(':')
        .is_some_and(|(host, port)| !host.contains(':') && parse_u64(port).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_join_returns_the_reason() {
        let why = async |name| reach(name, 8301).await.unwrap_err().to_string();
        assert_eq!(why("").await, "Failed to resolve : lookup : no such host");
        let refused = "dial tcp 127.0.0.1:1: connect: connection refused";
        let refused = messages::join_failed("127.0.0.1:1", refused);
        assert_eq!(why("127.0.0.1:1").await, refused);
    }

    #[tokio::test]
    async fn a_join_tries_each_address_of_a_name() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed = SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), open.port());
        assert_eq!(first_reachable(vec![closed, open]).await.unwrap(), open);
    }
}
