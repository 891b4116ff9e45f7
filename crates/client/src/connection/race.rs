//! Connects to whichever address of a host accepts first, which is known as Happy Eyeballs.
//!
//! Source: RFC 8305, sections 4 and 5.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(300);

/// Tries the addresses with staggered starts, and returns the first connection that succeeds. The
/// caller must apply a timeout.
///
/// # Errors
/// Returns the last address that failed with its error, or `None` if there are no addresses.
pub async fn connect(
    addresses: impl IntoIterator<Item = SocketAddr>,
) -> Result<TcpStream, Option<(SocketAddr, io::Error)>> {
    let mut untried = alternating(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_failure = None;
    loop {
        if let Some(address) = untried.next() {
            attempts.push(async move {
                TcpStream::connect(address)
                    .await
                    .map_err(|error| (address, error))
            });
        }
        match timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(failure))) => last_failure = Some(failure),
            // No attempt is pending, and no address is left.
            Ok(None) => return Err(last_failure),
            // The pending attempts are slow, so the next address is tried alongside them.
            Err(_) => {}
        }
    }
}

/// Interleaves IPv4 and IPv6 addresses, so that a broken address family causes only one delay.
fn alternating(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut v4_count = 0_usize;
    let mut v6_count = 0_usize;
    // Each address is numbered within its family. A stable sort by that number interleaves them.
    let mut numbered = Vec::new();
    for address in addresses {
        let count = if address.is_ipv4() {
            &mut v4_count
        } else {
            &mut v6_count
        };
        numbered.push((*count, address));
        *count += 1;
    }
    numbered.sort_by_key(|(number, _)| *number);
    numbered.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_families_take_turns() {
        let all =
            ["[::1]:1", "[::1]:2", "127.0.0.1:3", "127.0.0.1:4"].map(|it| it.parse().unwrap());
        assert_eq!(
            Vec::from_iter(alternating(all).iter().map(SocketAddr::port)),
            [1, 3, 2, 4]
        );
    }

    #[tokio::test]
    async fn a_later_address_answers_for_one_that_fails() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let good = listener.local_addr().unwrap();
        let stream = connect([([127, 0, 0, 1], 0).into(), good]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), good);
    }
}
