//! Checks a JWT: its signature first, then its times, issuer and audience.
//!
//! Source: RFC 7519; recording acl/login for the error messages.

use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_os::clock::unix_time;
use tribune_state::acl::Credential;

use super::Method;
use super::error::{ClaimError, LoginError};
use super::fetch::text;
use super::keys::{ALGORITHMS, decode};
use super::method::MethodConfig;
use super::provider::{FETCH_PAUSE, Providers, RENEW_AFTER};

/// How far the clocks of the provider and this server may differ, unless `ClockSkewLeeway` is set.
const DEFAULT_SKEW_S: f64 = 60.0;
/// How long a JWT without an `exp` claim is valid, unless `ExpirationLeeway` is set.
const DEFAULT_LIFETIME_S: f64 = 150.0;

/// Verifies the signature and the standard claims of a JWT, and returns all of its claims.
pub(super) async fn verify(
    providers: &Providers,
    method: &Method,
    token: &Credential,
) -> Result<Value, LoginError> {
    let (header, payload, signature) = split_parts(token.expose().trim())?;

    let header_fields = decode_object(header)?;
    let allowed_algorithms = &method.config.algorithms;
    let algorithm = text(&header_fields, "/alg");
    let method_allows =
        allowed_algorithms.is_empty() || allowed_algorithms.iter().any(|name| name == algorithm);
    let has_critical_extension = header_fields.get("crit").is_some();
    if !ALGORITHMS.contains(&algorithm) || !method_allows || has_critical_extension {
        return Err(LoginError::AlgorithmNotAllowed);
    }

    let message = format!("{header}.{payload}");
    // A signature that is not valid base64 counts as empty, which no key accepts.
    let signature = decode(signature).unwrap_or_default();
    // The cached keys are tried first. If none matches, the provider may have rotated its keys,
    // so the second round uses fresh ones. Keys younger than `FETCH_PAUSE`, the shortest time
    // between two downloads, count as fresh.
    for (keys_age_max, is_last_round) in [(RENEW_AFTER, false), (FETCH_PAUSE, true)] {
        let provider = providers.of(method, keys_age_max).await?;
        if provider.keys.is_empty() && is_last_round {
            return Err(LoginError::NoUsableKey);
        }
        let is_signed = provider
            .keys
            .iter()
            .any(|key| key.has_signed(algorithm, &message, &signature));
        if is_signed {
            let claims = decode_object(payload)?;
            let issuer = text(&provider.discovery, "/issuer");
            check(&method.config, issuer, &claims, unix_time().as_secs_f64())?;
            return Ok(claims);
        }
    }
    Err(LoginError::InvalidSignature)
}

/// Splits a JWT into its header, payload and signature, which are still encoded.
fn split_parts(jwt: &str) -> Result<(&str, &str, &str), LoginError> {
    // A JWT has exactly three parts. Split into at most four, which is enough to detect and reject
    // input with too many dots.
    let parts: Vec<&str> = jwt.splitn(4, '.').collect();
    match parts.as_slice() {
        [""] => Err(LoginError::MissingJwt),
        &[header, payload, signature] => Ok((header, payload, signature)),
        _ => Err(LoginError::NotThreeParts),
    }
}

/// Decodes the header or the payload of a JWT.
fn decode_object(part: &str) -> Result<Value, LoginError> {
    decode(part)
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .filter(Value::is_object)
        .ok_or(LoginError::MalformedPart)
}

/// Checks the issuer, the times and the audience of a JWT. `issuer` comes from OIDC discovery, and
/// is empty if the method does not use it. `now` is in seconds since 1970.
pub(super) fn check(
    config: &MethodConfig,
    issuer: &str,
    claims: &Value,
    now: f64,
) -> Result<(), ClaimError> {
    let not_before = time_claim(claims, "nbf")?;
    let issued_at = time_claim(claims, "iat")?;
    let expires_at = time_claim(claims, "exp")?;
    let skew = leeway_s(config.clock_skew_leeway).unwrap_or(DEFAULT_SKEW_S);

    // `ExpirationLeeway` is used only to compute an expiry time for a JWT without `exp`. Likewise,
    // `NotBeforeLeeway` only computes a start time for a JWT with neither `nbf` nor `iat`. Source:
    // Consul 1.8.7, observed.
    let claimed_start = match (not_before, issued_at) {
        (Some(not_before), Some(issued_at)) => Some(not_before.max(issued_at)),
        _ => not_before.or(issued_at),
    };
    let lifetime = leeway_s(config.expiration_leeway).unwrap_or(DEFAULT_LIFETIME_S);
    let valid_until = expires_at
        .or(claimed_start.map(|start| start + lifetime))
        .ok_or(ClaimError::NoTime)?;
    let derived_start = leeway_s(config.not_before_leeway).map(|leeway| valid_until - leeway);
    let valid_from = claimed_start.or(derived_start);

    for expected in [issuer, &config.bound_issuer] {
        if !expected.is_empty() && expected != text(claims, "/iss") {
            return Err(ClaimError::OtherIssuer);
        }
    }
    if valid_from.is_some_and(|start| now + skew < start) {
        let only_iat_is_in_future =
            issued_at == valid_from && not_before.is_none_or(|start| start <= now + skew);
        return Err(if only_iat_is_in_future {
            ClaimError::IssuedInFuture
        } else {
            ClaimError::NotValidYet
        });
    }
    if now - skew > valid_until {
        return Err(ClaimError::Expired);
    }
    if !accepts_audiences(config, list(claims.get("aud"))) {
        return Err(ClaimError::OtherAudience);
    }
    Ok(())
}

/// Reads an optional claim that holds a time, in seconds since 1970.
fn time_claim(claims: &Value, name: &'static str) -> Result<Option<f64>, ClaimError> {
    claims
        .get(name)
        .map(|time| time.as_f64().ok_or(ClaimError::NotANumber(name)))
        .transpose()
}

/// Converts a configured leeway to seconds. Zero means that the leeway is not set.
fn leeway_s(leeway: GoDuration) -> Option<f64> {
    if leeway.0 == 0 {
        return None;
    }
    Some(leeway.to_std().as_secs_f64())
}

/// Returns true if a JWT's audiences include one of `BoundAudiences` and the OIDC client id, as far
/// as those are set. A method that sets neither accepts only a JWT without an audience.
fn accepts_audiences(config: &MethodConfig, audiences: &[Value]) -> bool {
    if config.bound_audiences.is_empty() && config.client_id.is_empty() {
        return audiences.is_empty();
    }
    let is_audience = |name: &String| audiences.iter().any(|audience| audience == name);
    let matches_bound =
        config.bound_audiences.is_empty() || config.bound_audiences.iter().any(is_audience);
    let matches_client = config.client_id.is_empty() || is_audience(&config.client_id);
    matches_bound && matches_client
}

/// Returns the values of a claim that may be either a list or a single value.
pub(super) fn list(claim: Option<&Value>) -> &[Value] {
    match claim {
        None | Some(Value::Null) => &[],
        Some(Value::Array(values)) => values,
        Some(one) => std::slice::from_ref(one),
    }
}
