//! Caches the addresses of host names that were slow to resolve. While the first name server is
//! down, each lookup waits five seconds for it, and a single login needs up to five lookups.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The result of a DNS lookup is cached only if the lookup took at least this long. Such a delay
/// suggests that a name server is down, and that the next lookup would be slow too.
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(2);
/// How long addresses stay cached. This covers the several HTTP requests that one ACL login makes,
/// but is shorter than the usual TTL of a DNS record.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// The most host names that the cache of slow DNS lookups holds. When the cache is full, it is
/// emptied.
const SLOW_NAMES_MAX: usize = 256;

/// The results of DNS lookups that took a long time, by `host:port`. Fast lookups are not cached,
/// because they are cheap to repeat.
type AddressCache = HashMap<String, CachedLookup>;

struct CachedLookup {
    expires_at: Instant,
    addresses: Vec<SocketAddr>,
}

static CACHE: LazyLock<Mutex<AddressCache>> = LazyLock::new(Mutex::default);

/// Returns the addresses of `authority` (`host:port`) from the cache, or else runs the DNS query
/// `lookup`.
///
/// The result is cached only if the query was slow, which suggests that a name server is down and
/// that the next query would be slow too. A fast query is cheap to repeat, and repeating it keeps
/// the addresses up to date.
pub(super) async fn resolve_cached(
    authority: String,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
) -> io::Result<Vec<SocketAddr>> {
    let lock_cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    let began = Instant::now();
    if let Some(cached) = lock_cache().get(&authority)
        && began < cached.expires_at
    {
        return Ok(cached.addresses.clone());
    }

    let addresses = lookup.await?;
    if began.elapsed() >= SLOW_LOOKUP_TIME {
        let mut cache = lock_cache();
        if cache.len() >= SLOW_NAMES_MAX {
            cache.clear();
        }
        let cached = CachedLookup {
            expires_at: Instant::now() + CACHE_TTL,
            addresses: addresses.clone(),
        };
        cache.insert(authority, cached);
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
            resolve_cached("slow.test:1".to_owned(), lookup)
                .await
                .unwrap()[0]
                .port()
        };
        assert_eq!(
            [find(1, 0).await, find(2, 5).await, find(3, 5).await],
            [1, 2, 2]
        );
        advance(CACHE_TTL).await;
        assert_eq!(find(4, 0).await, 4);
    }
}
