//! Caches the keys and endpoints that an identity provider publishes. They are fetched again
//! periodically, and when a signature matches none of the keys. While a provider is briefly
//! unavailable, logins continue with the cached keys.
//!
//! Source: OpenID Connect Discovery 1.0.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;
use tribune_state::acl::Credential;
use tribune_state::cache::Cache;

use super::Method;
use super::error::ProviderError;
use super::fetch::{Endpoint, text};
use super::keys::PublicKey;

/// How long fetched keys are used before the provider is asked again.
pub(super) const RENEW_AFTER: Duration = Duration::from_secs(300);
/// The shortest time between two downloads of an identity provider's keys. A login with a bad
/// signature triggers a download, so without this pause anybody could flood the provider with
/// requests.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// Keys that were fetched longer ago than this are not trusted, even if the provider is down.
const KEYS_AGE_MAX: Duration = Duration::from_secs(3600);
/// The most providers in the cache. Together with the size limit of a fetch, this bounds memory.
const PROVIDERS_MAX: usize = 128;
/// The most keys that are kept from one provider.
const KEYS_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct Provider {
    pub keys: Vec<PublicKey>,
    /// The provider's OIDC discovery document, or null if the method does not use discovery.
    pub discovery: Value,
    fetched_at: Instant,
}

impl Provider {
    fn is_trusted(&self, now: Instant) -> bool {
        now < self.fetched_at + KEYS_AGE_MAX
    }
}

/// The last attempt to fetch the keys of a provider.
#[derive(Debug)]
struct LastFetch {
    /// When the agent last tried to fetch the identity provider's signing keys, successfully or
    /// not. If that fetch failed, `result` may still hold keys from an earlier time.
    at: Instant,
    /// The identity provider's keys, or the error of the fetch. After a failed fetch, this still
    /// holds the previously fetched keys if they are younger than `KEYS_AGE_MAX`.
    result: FetchResult,
}

type FetchResult = Result<Arc<Provider>, ProviderError>;

impl LastFetch {
    fn new(now: Instant, fetched: FetchResult, previous: Option<LastFetch>) -> LastFetch {
        let earlier_provider = previous
            .and_then(|previous| previous.result.ok())
            .filter(|provider| provider.is_trusted(now));
        LastFetch {
            at: now,
            result: fetched.or_else(|error| earlier_provider.ok_or(error)),
        }
    }

    /// Returns true if this fetch is recent enough for a login to use, without fetching again.
    ///
    /// `age_max` limits the time since the last attempt. The keys may be older than that attempt,
    /// if it has failed, so their own age is checked too. An error is reused for `FETCH_PAUSE`.
    fn is_valid(&self, now: Instant, age_max: Duration) -> bool {
        match &self.result {
            Ok(provider) => now < self.at + age_max && provider.is_trusted(now),
            Err(_) => now < self.at + FETCH_PAUSE,
        }
    }
}

/// The last fetch from each provider, keyed by the JSON `Config` of its auth method.
#[derive(Debug, Default)]
pub(super) struct Providers(Mutex<Cache<Credential, FetchSlot, PROVIDERS_MAX>>);

/// The last fetch from one provider, or `None` before the first. Its lock is separate from that of
/// the whole cache, so that a slow provider does not delay logins with other providers.
type FetchSlot = Arc<tokio::sync::Mutex<Option<LastFetch>>>;

impl Providers {
    /// Returns the provider of an auth method, and fetches its keys again if the last attempt is
    /// older than `age_max`.
    pub async fn of(
        &self,
        method: &Method,
        age_max: Duration,
    ) -> Result<Arc<Provider>, ProviderError> {
        let slot = self.slot(method);

        // The lock is held during the fetch, so that concurrent logins share one request.
        let mut last = slot.lock().await;
        if let Some(last) = last.as_ref()
            && last.is_valid(Instant::now(), age_max)
        {
            return last.result.clone();
        }
        let fetched = fetch(method).await.map(Arc::new);
        let attempt = LastFetch::new(Instant::now(), fetched, last.take());
        last.insert(attempt).result.clone()
    }

    /// Returns the cache entry of an auth method, and creates an empty one if there is none.
    fn slot(&self, method: &Method) -> FetchSlot {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = cache
            .find(&method.details.config, |slot| Some(slot.clone()))
            .unwrap_or_default();
        // The cache limits the number of providers, not their bytes.
        let size = 1;
        cache.insert(method.details.config.clone(), slot.clone(), size);
        slot
    }
}

/// Gets the keys of an auth method from the first source that it configures: keys in the
/// configuration itself, OIDC discovery, or the URL of a key set.
async fn fetch(method: &Method) -> Result<Provider, ProviderError> {
    let config = &method.config;
    let mut provider = Provider {
        keys: method.static_keys()?,
        discovery: Value::Null,
        fetched_at: Instant::now(),
    };
    if !provider.keys.is_empty() {
        return Ok(provider);
    }

    // Fetch the provider's key set, from `keys_url` or from the URL in its OIDC discovery document.
    // The key set and the discovery document are public, so `json(None, None)` sends neither
    // credentials nor a body.
    let keys_endpoint = match config.discovery_url.trim_end_matches('/') {
        "" => Endpoint::new(&config.keys_url, &config.keys_ca)?,
        issuer => {
            let url = format!("{issuer}/.well-known/openid-configuration");
            provider.discovery = Endpoint::new(&url, &config.discovery_ca)?
                .json(None, None)
                .await?;
            if text(&provider.discovery, "/issuer").trim_end_matches('/') != issuer {
                return Err(ProviderError::OtherIssuer);
            }
            Endpoint::new(text(&provider.discovery, "/jwks_uri"), &config.discovery_ca)?
        }
    };
    let key_set = keys_endpoint.json(None, None).await?;
    let keys = key_set
        .get("keys")
        .and_then(Value::as_array)
        .ok_or(ProviderError::NoKeySet)?;
    Ok(Provider {
        keys: keys
            .iter()
            .filter_map(PublicKey::from_jwk)
            .take(KEYS_MAX)
            .collect(),
        ..provider
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn success(now: Instant) -> LastFetch {
        let provider = Provider {
            keys: Vec::new(),
            discovery: Value::Null,
            fetched_at: now,
        };
        LastFetch::new(now, Ok(Arc::new(provider)), None)
    }

    fn failure(now: Instant, previous: LastFetch) -> LastFetch {
        LastFetch::new(now, Err(ProviderError::NoKeySet), Some(previous))
    }

    #[test]
    fn keys_are_fetched_again_after_five_minutes() {
        let start = Instant::now();
        let last = success(start);
        assert!(last.is_valid(start + 4 * MINUTE, RENEW_AFTER));
        assert!(!last.is_valid(start + 5 * MINUTE, RENEW_AFTER));
    }

    #[test]
    fn the_keys_of_a_provider_that_is_down_expire_an_hour_after_they_were_fetched() {
        let start = Instant::now();
        let last = failure(start + 59 * MINUTE, success(start));
        assert!(last.result.is_ok());
        assert!(last.is_valid(start + 59 * MINUTE, RENEW_AFTER));

        let expiry = start + 60 * MINUTE;
        assert!(!last.is_valid(expiry, RENEW_AFTER));
        let last = failure(expiry, last);
        assert!(last.result.is_err());
        assert!(!last.is_valid(expiry + FETCH_PAUSE, RENEW_AFTER));
    }
}
