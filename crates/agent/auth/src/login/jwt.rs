//! Checks a JWT: its signature first, then its times, issuer and audience.
//!
//! Source: RFC 7519; recording acl/login for the texts.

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

/// How far the clocks of the provider and this server may differ, unless the method says so.
const SKEW_S: f64 = 60.0;
/// How long a JWT without `exp` lasts.
const LIFE_S: f64 = 150.0;

/// The claims of a valid JWT.
pub(super) async fn verify(
    providers: &Providers,
    method: &Method,
    token: &Credential,
) -> Result<Value, LoginError> {
    let (header, payload, signature) =
        match *token.expose().trim().splitn(4, '.').collect::<Vec<_>>() {
            [""] => return Err(LoginError::MissingJwt),
            [header, payload, signature] => (header, payload, signature),
            _ => return Err(LoginError::NotThreeParts),
        };
    let json = |part| {
        let value = decode(part).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        value
            .filter(Value::is_object)
            .ok_or(LoginError::MalformedPart)
    };
    let fields = json(header)?;
    let allowed = &method.config.algorithms;
    let algorithm = text(&fields, "/alg");
    let is_allowed = ALGORITHMS.contains(&algorithm)
        && (allowed.is_empty() || allowed.iter().any(|name| name == algorithm));
    if !is_allowed || fields.get("crit").is_some() {
        return Err(LoginError::AlgorithmNotAllowed);
    }
    let message = format!("{header}.{payload}");
    let signature = decode(signature).unwrap_or_default();
    for age_max in [RENEW_AFTER, FETCH_PAUSE] {
        let provider = providers.of(method, age_max).await?;
        if provider.keys.is_empty() && age_max == FETCH_PAUSE {
            return Err(LoginError::NoUsableKey);
        }
        if provider
            .keys
            .iter()
            .any(|key| key.has_signed(algorithm, &message, &signature))
        {
            let claims = json(payload)?;
            let issuer = text(&provider.discovery, "/issuer");
            check(&method.config, issuer, &claims, unix_time().as_secs_f64())?;
            return Ok(claims);
        }
    }
    Err(LoginError::InvalidSignature)
}

/// `issuer` is empty without OIDC discovery. `now` is in seconds since 1970.
pub(super) fn check(
    config: &MethodConfig,
    issuer: &str,
    claims: &Value,
    now: f64,
) -> Result<(), ClaimError> {
    let time = |name: &'static str| {
        claims
            .get(name)
            .map(|at| at.as_f64().ok_or(ClaimError::NotANumber(name)))
            .transpose()
    };
    let seconds = |span: GoDuration| (span.0 != 0).then(|| span.to_std().as_secs_f64());
    let skew = seconds(config.clock_skew_leeway).unwrap_or(SKEW_S);
    // The other two leeways only stand in for missing claims. Source: Consul 1.8.7, observed.
    let begins = time("nbf")?
        .into_iter()
        .chain(time("iat")?)
        .reduce(f64::max);
    let ends = time("exp")?
        .or(begins.map(|at| at + seconds(config.expiration_leeway).unwrap_or(LIFE_S)))
        .ok_or(ClaimError::NoTime)?;
    let begins = begins.or(seconds(config.not_before_leeway).map(|leeway| ends - leeway));
    if [issuer, &config.bound_issuer]
        .iter()
        .any(|wanted| !wanted.is_empty() && *wanted != text(claims, "/iss"))
    {
        return Err(ClaimError::OtherIssuer);
    }
    if begins.is_some_and(|at| now + skew < at) {
        let is_iat = time("iat")? == begins && time("nbf")?.is_none_or(|at| at <= now + skew);
        return Err(if is_iat {
            ClaimError::IssuedInFuture
        } else {
            ClaimError::NotValidYet
        });
    }
    if now - skew > ends {
        return Err(ClaimError::Expired);
    }
    let audiences = list(claims.get("aud"));
    let has = |name: &String| audiences.iter().any(|audience| audience == name);
    let fits = match (
        config.bound_audiences.is_empty(),
        config.client_id.is_empty(),
    ) {
        (true, true) => audiences.is_empty(),
        (is_unbound, has_no_client) => {
            (is_unbound || config.bound_audiences.iter().any(has))
                && (has_no_client || has(&config.client_id))
        }
    };
    if fits {
        Ok(())
    } else {
        Err(ClaimError::OtherAudience)
    }
}

/// A claim may have one value in place of a list.
pub(super) fn list(claim: Option<&Value>) -> &[Value] {
    match claim {
        None | Some(Value::Null) => &[],
        Some(Value::Array(all)) => all,
        Some(one) => std::slice::from_ref(one),
    }
}
