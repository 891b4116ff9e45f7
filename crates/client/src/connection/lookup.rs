//! Remembers the addresses of names that were slow to resolve. While the first name server is down,
//! each lookup waits five seconds for it, and one login needs up to five lookups.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A name server that works answers sooner.
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(2);
/// Longer than a login, and shorter than the usual TTL.
const KEPT_TIME: Duration = Duration::from_secs(30);
const SLOW_NAMES_MAX: usize = 256;

/// Maps a host and port to the time at which its addresses expire, and to the addresses.
type Remembered = HashMap<String, (Instant, Vec<SocketAddr>)>;

static SLOW: LazyLock<Mutex<Remembered>> = LazyLock::new(Mutex::default);

pub(super) async fn unless_remembered(
    authority: String,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
) -> io::Result<Vec<SocketAddr>> {
    let slow = || SLOW.lock().unwrap_or_else(PoisonError::into_inner);
    let began = Instant::now();
    if let Some((_, addresses)) = slow().get(&authority).filter(|(until, _)| began < *until) {
        return Ok(addresses.clone());
    }
    let addresses = lookup.await?;
    if began.elapsed() >= SLOW_LOOKUP_TIME {
        let mut slow = slow();
        if slow.len() >= SLOW_NAMES_MAX {
            slow.clear();
        }
        slow.insert(authority, (Instant::now() + KEPT_TIME, addresses.clone()));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_lookup_is_remembered_and_not_for_long() {
        let find = async |port, seconds| {
            let lookup = async {
                advance(Duration::from_secs(seconds)).await;
                Ok(vec![([127, 0, 0, 1], port).into()])
            };
            unless_remembered("slow.test:1".to_owned(), lookup)
                .await
                .unwrap()[0]
                .port()
        };
        assert_eq!(
            [find(1, 0).await, find(2, 5).await, find(3, 5).await],
            [1, 2, 2]
        );
        advance(KEPT_TIME).await;
        assert_eq!(find(4, 0).await, 4);
    }
}
