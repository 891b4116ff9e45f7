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

/// The time of the last attempt, and what counts since then.
type LastFetch = Option<(Instant, Result<Arc<Provider>, ProviderError>)>;

/// By the settings of their methods.
#[derive(Debug, Default)]
pub(super) struct Providers(
    Mutex<Cache<Credential, Arc<tokio::sync::Mutex<LastFetch>>, PROVIDERS_MAX>>,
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
            let place =
                all.find(&method.details.config, |place| Some(place.clone())).unwrap_or_default();
            all.insert(method.details.config.clone(), place.clone(), 1);
            place
        };
        let mut last = place.lock().await;
        let old = match &*last {
            Some((at, known)) if at.elapsed() < known.as_ref().map_or(FETCH_PAUSE, |_| age_max) => {
                return known.clone();
            }
            Some((_, Ok(old))) if old.fetched_at.elapsed() < KEYS_AGE_MAX => Some(old.clone()),
            _ => None,
        };
        let known = fetch(method).await.map(Arc::new).or_else(|why| old.ok_or(why));
        *last = Some((Instant::now(), known.clone()));
        known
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
            provider.discovery =
                Endpoint::new(&url, &config.discovery_ca)?.json(None, None).await?;
            if text(&provider.discovery, "/issuer").trim_end_matches('/') != issuer {
                return Err(ProviderError::OtherIssuer);
            }
            Endpoint::new(text(&provider.discovery, "/jwks_uri"), &config.discovery_ca)?
        }
    };
    let set = of_keys.json(None, None).await?;
    let keys = set.get("keys").and_then(Value::as_array).ok_or(ProviderError::NoKeySet)?;
    Ok(Provider {
        keys: keys.iter().filter_map(PublicKey::from_jwk).take(KEYS_MAX).collect(),
        ..provider
    })
}
