//! Login by browser: the authorization code flow. Its two steps may reach different servers, so no
//! server remembers the first. The state carries what is needed, signed with the method's secret
//! and the client's nonce. The provider accepts each code once.
//!
//! Source: OpenID Connect Core 1.0, section 3.1; RFC 7636.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tribune_os::clock::unix_time;
use tribune_state::acl::Credential;

use super::binding::Claims;
use super::error::{LoginError, ProviderError};
use super::fetch::{Endpoint, FetchError, text};
use super::keys::{decode, encode};
use super::provider::{Providers, RENEW_AFTER};
use super::{Identity, Method, jwt};
use crate::agent_tokens::new_id;

/// How long a person may take to log in.
const LOGIN_TIME_S: u64 = 600;

#[derive(Serialize, Deserialize)]
struct State {
    nonce: String,
    until_s: u64,
    redirect_uri: String,
    meta: BTreeMap<String, String>,
}

/// The page of the provider.
pub(super) async fn begin(
    providers: &Providers,
    method: &Method,
    redirect_uri: String,
    meta: BTreeMap<String, String>,
    client_nonce: &Credential,
) -> Result<String, LoginError> {
    let config = &method.config;
    if !config.redirect_uris.contains(&redirect_uri) {
        return Err(LoginError::RedirectNotAllowed(redirect_uri));
    }
    let provider = providers.of(method, RENEW_AFTER).await?;
    let state = State {
        nonce: new_id(),
        until_s: unix_time().as_secs() + LOGIN_TIME_S,
        redirect_uri,
        meta,
    };
    let key = key(method, client_nonce);
    let content = encode(serde_json::json!(state).to_string());
    let verifier = verifier(method, &key, &state);
    let challenge = verifier.map(|text| encode(digest::digest(&digest::SHA256, text.as_bytes())));
    let fields = [
        ("response_type", "code"),
        ("client_id", &config.client_id),
        ("redirect_uri", &state.redirect_uri),
        (
            "scope",
            &[&["openid".to_owned()], &config.scopes[..]]
                .concat()
                .join(" "),
        ),
        ("acr_values", &config.acr_values.join(" ")),
        ("nonce", &state.nonce),
        (
            "state",
            &format!("{content}.{}", encode(hmac::sign(&key, content.as_bytes()))),
        ),
        ("code_challenge", challenge.as_deref().unwrap_or_default()),
        (
            "code_challenge_method",
            if challenge.is_some() { "S256" } else { "" },
        ),
    ];
    url(
        text(&provider.discovery, "/authorization_endpoint"),
        &fields,
    )
    .ok_or(LoginError::NoLoginPage)
}

/// Trades the code for the claims of the person.
pub(super) async fn finish(
    providers: &Providers,
    method: &Method,
    (state, client_nonce): (&str, &Credential),
    code: &Credential,
) -> Result<Identity, LoginError> {
    let config = &method.config;
    let key = key(method, client_nonce);
    let state = open(&key, state).ok_or(LoginError::InvalidState)?;
    let provider = providers.of(method, RENEW_AFTER).await?;
    let at = |name| Endpoint::new(text(&provider.discovery, name), &config.discovery_ca);
    let verifier = verifier(method, &key, &state).unwrap_or_default();
    let fields = [
        ("grant_type", "authorization_code"),
        ("code", code.expose()),
        ("redirect_uri", &state.redirect_uri),
        ("code_verifier", &verifier),
    ];
    let tokens = redeem(
        &at("/token_endpoint")?,
        method,
        &provider.discovery,
        &fields,
    )
    .await?;
    if text(&tokens, "/id_token").is_empty() {
        return Err(LoginError::NoIdToken);
    }
    let mut claims = jwt::verify(providers, method, &text(&tokens, "/id_token").into()).await?;
    if text(&claims, "/nonce") != state.nonce {
        return Err(LoginError::OtherNonce);
    }
    let mut refusal = None;
    if let Ok(endpoint) = at("/userinfo_endpoint") {
        let added = add_userinfo(&endpoint, text(&tokens, "/access_token"), &mut claims).await;
        refusal = added.err().map(|why| (endpoint, why));
    }
    if config.logs_claims {
        tracing::debug!(method = method.name, %claims, "the claims of a login");
    }
    let claims = Claims::mapped(method, &claims, refusal.is_none())?;
    // AD FS and Entra ID refuse an access token that is for the application itself.
    if let Some((endpoint, why)) = refusal.filter(|_| !claims.unknown.is_empty()) {
        endpoint.report(why);
    }
    let logout = Some(&*config.logout_url)
        .filter(|url| !url.is_empty())
        .unwrap_or(text(&provider.discovery, "/end_session_endpoint"));
    let back = config
        .logout_redirect_uris
        .first()
        .map_or("", String::as_str);
    let logout_url = url(
        logout,
        &[
            ("client_id", &config.client_id),
            ("post_logout_redirect_uri", back),
        ],
    )
    .unwrap_or_default();
    Ok(Identity {
        claims,
        meta: state.meta,
        logout_url,
    })
}

/// Adds the claims that the ID token lacks.
async fn add_userinfo(
    endpoint: &Endpoint,
    access_token: &str,
    claims: &mut Value,
) -> Result<(), FetchError> {
    let more = endpoint
        .send(Some(&format!("Bearer {access_token}")), None)
        .await?;
    // Some providers send it as a number.
    let subject = |all: &Value| {
        all.get("sub")
            .map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned))
    };
    let is_same = subject(&more) == subject(claims);
    let (Value::Object(claims), Value::Object(more), true) = (claims, more, is_same) else {
        return Err(FetchError::Failed(
            "its response is not about the person who logs in".into(),
        ));
    };
    claims.retain(|_, value| !value.is_null());
    more.into_iter()
        .for_each(|(name, value)| _ = claims.entry(name).or_insert(value));
    Ok(())
}

/// A client is registered for one of the two ways to send its secret, and discovery does not say
/// which. A provider that refuses the client has not used up the code.
async fn redeem(
    endpoint: &Endpoint,
    Method { config, .. }: &Method,
    discovery: &Value,
    fields: &[(&str, &str)],
) -> Result<Value, ProviderError> {
    let client = [
        ("client_id", config.client_id.as_str()),
        ("client_secret", config.client_secret.expose()),
    ];
    let basic = format!(
        "Basic {}",
        BASE64_STANDARD.encode(client.map(|(_, text)| escaped(text)).join(":"))
    );
    let send = |is_basic: bool| {
        let body = if is_basic {
            form(fields)
        } else {
            form(&[fields, &client].concat())
        };
        endpoint.send(
            is_basic.then_some(&basic),
            Some(("application/x-www-form-urlencoded", body)),
        )
    };
    let ways = jwt::list(discovery.get("token_endpoint_auth_methods_supported"));
    let is_basic = ways.is_empty() || ways.contains(&"client_secret_basic".into());
    let tokens = match send(is_basic).await {
        Err(FetchError::Refused { status, code })
            if matches!(status.as_u16(), 200 | 400 | 401 | 403)
                && code != Some("invalid_grant") =>
        {
            send(!is_basic).await
        }
        tokens => tokens,
    };
    tokens.map_err(|why| endpoint.report(why))
}

fn key(method: &Method, client_nonce: &Credential) -> hmac::Key {
    let parts = serde_json::json!([method.name, method.config.client_secret, client_nonce]);
    hmac::Key::new(hmac::HMAC_SHA256, parts.to_string().as_bytes())
}

fn open(key: &hmac::Key, state: &str) -> Option<State> {
    let (content, signature) = state.split_once('.')?;
    hmac::verify(key, content.as_bytes(), &decode(signature)?).ok()?;
    let state: State = serde_json::from_slice(&decode(content)?).ok()?;
    (unix_time().as_secs() < state.until_s).then_some(state)
}

fn verifier(method: &Method, key: &hmac::Key, state: &State) -> Option<String> {
    (method.config.uses_pkce != Some(false))
        .then(|| encode(hmac::sign(key, state.nonce.as_bytes())))
}

/// None unless it is a page of the web: a browser will open it.
fn url(page: &str, fields: &[(&str, &str)]) -> Option<String> {
    let sign = if page.contains('?') { '&' } else { '?' };
    (page.starts_with("https://") || page.starts_with("http://"))
        .then(|| format!("{page}{sign}{}", form(fields)))
}

fn form(fields: &[(&str, &str)]) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(name, value)| format!("{name}={}", escaped(value)))
        .collect::<Vec<_>>()
        .join("&")
}

fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_refused_once_it_has_expired() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"key");
        let now_s = unix_time().as_secs();
        for (case, until_s, is_accepted) in [
            ("ten minutes left", now_s + 600, true),
            ("no time left", now_s, false),
            ("expired long ago", 0, false),
        ] {
            let state = serde_json::json!({
                "nonce": "n", "until_s": until_s, "redirect_uri": "", "meta": {},
            });
            let content = encode(state.to_string());
            let signed = format!("{content}.{}", encode(hmac::sign(&key, content.as_bytes())));
            assert_eq!(open(&key, &signed).is_some(), is_accepted, "{case}");
        }
    }
}
