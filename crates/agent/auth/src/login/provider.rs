//! The keys and addresses that a provider publishes. They are fetched again from time to time, and
//! when a signature fits none of the keys. A provider that fails for a while stops no login.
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

pub(super) const RENEW_AFTER: Duration = Duration::from_secs(300);
/// Anybody can send a bad signature, and must not flood the provider by that.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// Older keys are not trusted, even if the provider is down.
const KEYS_AGE_MAX: Duration = Duration::from_secs(3600);
/// With the limit of a fetch, this bounds the memory.
const PROVIDERS_MAX: usize = 128;
const KEYS_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct Provider {
    pub keys: Vec<PublicKey>,
    /// Null without OIDC discovery.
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
    at: Instant,
    /// After a failure, this has the earlier keys as long as they are trusted.
    result: FetchResult,
}

type FetchResult = Result<Arc<Provider>, ProviderError>;

impl LastFetch {
    fn new(now: Instant, fetched: FetchResult, previous: Option<LastFetch>) -> LastFetch {
        let earlier = previous.and_then(|previous| previous.result.ok());
        let earlier = earlier.filter(|provider| provider.is_trusted(now));
        LastFetch {
            at: now,
            result: fetched.or_else(|why| earlier.ok_or(why)),
        }
    }

    /// True if logins use its result, and do not ask the provider again.
    fn is_valid(&self, now: Instant, age_max: Duration) -> bool {
        match &self.result {
            Ok(provider) => now < self.at + age_max && provider.is_trusted(now),
            Err(_) => now < self.at + FETCH_PAUSE,
        }
    }
}

/// By the settings of their methods.
#[derive(Debug, Default)]
pub(super) struct Providers(
    Mutex<Cache<Credential, Arc<tokio::sync::Mutex<Option<LastFetch>>>, PROVIDERS_MAX>>,
);

impl Providers {
    /// The provider of a method. It is asked if the last attempt is older than `age_max`.
    pub async fn of(
        &self,
        method: &Method,
        age_max: Duration,
    ) -> Result<Arc<Provider>, ProviderError> {
        let place = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let place = all
                .find(&method.details.config, |place| Some(place.clone()))
                .unwrap_or_default();
            all.insert(method.details.config.clone(), place.clone(), 1);
            place
        };
        let mut last = place.lock().await;
        if let Some(last) = last
            .as_ref()
            .filter(|last| last.is_valid(Instant::now(), age_max))
        {
            return last.result.clone();
        }
        let fetched = fetch(method).await.map(Arc::new);
        let attempt = LastFetch::new(Instant::now(), fetched, last.take());
        last.insert(attempt).result.clone()
    }
}

async fn fetch(method: &Method) -> Result<Provider, ProviderError> {
    let config = &method.config;
    let mut provider = Provider {
        keys: method.static_keys()?,
        discovery: Value::Null,
        fetched_at: Instant::now(),
    };
    let of_keys = match config.discovery_url.trim_end_matches('/') {
        _ if !provider.keys.is_empty() => return Ok(provider),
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
    let set = of_keys.json(None, None).await?;
    let keys = set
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
