//! Connects to the first address of a host that answers.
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

/// Starts each attempt a little after the one before. The caller limits the time.
///
/// # Errors
/// The last failed address and its error, or `None` for an empty list.
pub async fn connect(
    addresses: impl IntoIterator<Item = SocketAddr>,
) -> Result<TcpStream, Option<(SocketAddr, io::Error)>> {
    let attempt =
        |to: SocketAddr| async move { TcpStream::connect(to).await.map_err(|why| (to, why)) };
    let mut rest = alternating(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last = None;
    loop {
        attempts.extend(rest.next().map(attempt));
        match timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(failure))) => last = Some(failure),
            Ok(None) => return Err(last),
            Err(_) => {}
        }
    }
}

/// IPv4 and IPv6 take turns, so that a broken family costs one wait.
fn alternating(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut v4 = 0_usize..;
    let mut v6 = 0_usize..;
    let turn = |it: SocketAddr| (if it.is_ipv4() { v4.next() } else { v6.next() }, it);
    let mut all: Vec<_> = addresses.into_iter().map(turn).collect();
    all.sort_by_key(|(turn, _)| *turn);
    all.into_iter().map(|(_, address)| address).collect()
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
