//! Login by browser: the authorization code flow. Its two steps may reach different servers, so no
//! server remembers the first. Instead the `state` parameter carries what the second step needs,
//! signed with the method's secret and the client's nonce. The provider accepts each code once.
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

/// The content of OIDC's `state` parameter. A server signs it when it sends the user to the
/// identity provider, and gets it back when the user returns to complete the login.
#[derive(Serialize, Deserialize)]
struct State {
    /// A random value that the provider must repeat in the ID token.
    nonce: String,
    /// When the login expires, in seconds since 1970.
    until_s: u64,
    redirect_uri: String,
    meta: BTreeMap<String, String>,
}

/// Starts a login, and returns the URL of the provider's login page.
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

    let key = signing_key(method, client_nonce);
    let content = encode(serde_json::json!(state).to_string());
    let signature = encode(hmac::sign(&key, content.as_bytes()));
    let verifier = pkce_verifier(method, &key, &state);
    let challenge =
        verifier.map(|verifier| encode(digest::digest(&digest::SHA256, verifier.as_bytes())));
    let challenge_method = if challenge.is_some() { "S256" } else { "" };
    let mut scopes = vec!["openid"];
    scopes.extend(config.scopes.iter().map(String::as_str));

    // Fields with an empty value are left out of the URL.
    let fields = [
        ("response_type", "code"),
        ("client_id", &config.client_id),
        ("redirect_uri", &state.redirect_uri),
        ("scope", &scopes.join(" ")),
        ("acr_values", &config.acr_values.join(" ")),
        ("nonce", &state.nonce),
        ("state", &format!("{content}.{signature}")),
        ("code_challenge", challenge.as_deref().unwrap_or_default()),
        ("code_challenge_method", challenge_method),
    ];
    let login_page = text(&provider.discovery, "/authorization_endpoint");
    browser_url(login_page, &fields).ok_or(LoginError::NoLoginPage)
}

/// Completes a login by exchanging the authorization code for the user's claims.
pub(super) async fn finish(
    providers: &Providers,
    method: &Method,
    signed_state: &str,
    client_nonce: &Credential,
    code: &Credential,
) -> Result<Identity, LoginError> {
    let config = &method.config;
    let key = signing_key(method, client_nonce);
    let state = verify_state(&key, signed_state).ok_or(LoginError::InvalidState)?;
    let provider = providers.of(method, RENEW_AFTER).await?;
    let endpoint_at =
        |pointer| Endpoint::new(text(&provider.discovery, pointer), &config.discovery_ca);

    let verifier = pkce_verifier(method, &key, &state).unwrap_or_default();
    let fields = [
        ("grant_type", "authorization_code"),
        ("code", code.expose()),
        ("redirect_uri", &state.redirect_uri),
        ("code_verifier", &verifier),
    ];
    let token_endpoint = endpoint_at("/token_endpoint")?;
    let tokens = redeem_code(&token_endpoint, method, &provider.discovery, &fields).await?;

    let id_token = text(&tokens, "/id_token");
    if id_token.is_empty() {
        return Err(LoginError::NoIdToken);
    }
    let mut claims = jwt::verify(providers, method, &id_token.into()).await?;
    if text(&claims, "/nonce") != state.nonce {
        return Err(LoginError::OtherNonce);
    }

    let mut userinfo_failure = None;
    if let Ok(endpoint) = endpoint_at("/userinfo_endpoint") {
        let added = add_userinfo(&endpoint, text(&tokens, "/access_token"), &mut claims).await;
        userinfo_failure = added.err().map(|error| (endpoint, error));
    }
    if config.logs_claims {
        tracing::debug!(method = method.name, %claims, "the claims of a login");
    }
    let has_all_claims = userinfo_failure.is_none();
    let mapped_claims = Claims::mapped(method, &claims, has_all_claims)?;
    let lacks_mapped_claim = !mapped_claims.unknown.is_empty();
    // A failed userinfo request is logged only if a mapped claim is missing. AD FS and Entra ID
    // routinely refuse it, if the access token was issued for the application itself.
    if let Some((endpoint, error)) = userinfo_failure
        && lacks_mapped_claim
    {
        endpoint.report(error);
    }

    Ok(Identity {
        claims: mapped_claims,
        meta: state.meta,
        logout_url: logout_url(method, &provider.discovery).unwrap_or_default(),
    })
}

/// Returns the URL at which the user can log out of the provider, if there is one.
fn logout_url(method: &Method, discovery: &Value) -> Option<String> {
    let config = &method.config;
    let page = if config.logout_url.is_empty() {
        text(discovery, "/end_session_endpoint")
    } else {
        &config.logout_url
    };
    let redirect_uri = config
        .logout_redirect_uris
        .first()
        .map_or("", String::as_str);
    let fields = [
        ("client_id", config.client_id.as_str()),
        ("post_logout_redirect_uri", redirect_uri),
    ];
    browser_url(page, &fields)
}

/// Asks the provider's userinfo endpoint, and adds the claims that the ID token lacks.
async fn add_userinfo(
    endpoint: &Endpoint,
    access_token: &str,
    claims: &mut Value,
) -> Result<(), FetchError> {
    let userinfo = endpoint
        .send(Some(&format!("Bearer {access_token}")), None)
        .await?;
    let wrong_user =
        || FetchError::Failed("its response is not about the person who logs in".into());
    if subject(&userinfo) != subject(claims) {
        return Err(wrong_user());
    }
    let (Value::Object(claims), Value::Object(userinfo)) = (claims, userinfo) else {
        return Err(wrong_user());
    };
    // A null claim counts as absent, so the userinfo may replace it.
    claims.retain(|_, value| !value.is_null());
    for (name, value) in userinfo {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

/// Returns the `sub` claim as a string. Some providers send it as a number.
fn subject(claims: &Value) -> Option<String> {
    match claims.get("sub")? {
        Value::String(subject) => Some(subject.clone()),
        other => Some(other.to_string()),
    }
}

/// Exchanges an authorization code for the provider's tokens.
///
/// A provider expects the client secret either by basic authentication or in the request body, and
/// discovery does not say which applies to this client. So this function tries one of the two, and
/// tries the second if the provider refuses the first. That is safe, because a provider that
/// refuses the client has not used up the code.
async fn redeem_code(
    endpoint: &Endpoint,
    method: &Method,
    discovery: &Value,
    fields: &[(&str, &str)],
) -> Result<Value, ProviderError> {
    let client_id = method.config.client_id.as_str();
    let client_secret = method.config.client_secret.expose();
    let credentials = format!("{}:{}", escaped(client_id), escaped(client_secret));
    let basic = format!("Basic {}", BASE64_STANDARD.encode(credentials));
    let client_fields = [("client_id", client_id), ("client_secret", client_secret)];
    let send = |uses_basic: bool| {
        let content_type = "application/x-www-form-urlencoded";
        if uses_basic {
            endpoint.send(Some(&basic), Some((content_type, form(fields))))
        } else {
            let body = form(&[fields, &client_fields].concat());
            endpoint.send(None, Some((content_type, body)))
        }
    };

    let supported = jwt::list(discovery.get("token_endpoint_auth_methods_supported"));
    let prefers_basic = supported.is_empty() || supported.contains(&"client_secret_basic".into());
    // Status 200 can be a refusal too, because some providers report an error only in the body. Do
    // not retry after `invalid_grant`, which means that the authorization code itself is bad.
    let tokens = match send(prefers_basic).await {
        Err(FetchError::Refused { status, code })
            if matches!(status.as_u16(), 200 | 400 | 401 | 403)
                && code != Some("invalid_grant") =>
        {
            send(!prefers_basic).await
        }
        tokens => tokens,
    };
    tokens.map_err(|error| endpoint.report(error))
}

/// Derives the key that signs the state of a login. Every server derives the same key.
fn signing_key(method: &Method, client_nonce: &Credential) -> hmac::Key {
    let parts = serde_json::json!([method.name, method.config.client_secret, client_nonce]);
    hmac::Key::new(hmac::HMAC_SHA256, parts.to_string().as_bytes())
}

/// Decodes the `state` parameter. Returns `None` if its signature is wrong or it has expired.
fn verify_state(key: &hmac::Key, signed_state: &str) -> Option<State> {
    let (content, signature) = signed_state.split_once('.')?;
    hmac::verify(key, content.as_bytes(), &decode(signature)?).ok()?;
    let state: State = serde_json::from_slice(&decode(content)?).ok()?;
    (unix_time().as_secs() < state.until_s).then_some(state)
}

/// Derives the PKCE code verifier of a login. Returns `None` if the method has turned PKCE off.
fn pkce_verifier(method: &Method, key: &hmac::Key, state: &State) -> Option<String> {
    if method.config.uses_pkce == Some(false) {
        return None;
    }
    Some(encode(hmac::sign(key, state.nonce.as_bytes())))
}

/// Appends query parameters to the URL of a provider's page. Returns `None` unless the scheme is
/// HTTP or HTTPS, because a browser will open the result.
fn browser_url(page: &str, fields: &[(&str, &str)]) -> Option<String> {
    if !page.starts_with("https://") && !page.starts_with("http://") {
        return None;
    }
    let separator = if page.contains('?') { '&' } else { '?' };
    Some(format!("{page}{separator}{}", form(fields)))
}

/// Encodes fields as `name=value&name=value`, leaving out those with an empty value.
fn form(fields: &[(&str, &str)]) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(name, value)| format!("{name}={}", escaped(value)))
        .collect::<Vec<_>>()
        .join("&")
}

/// Percent-encodes every character except those that RFC 3986 calls unreserved.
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
            assert_eq!(verify_state(&key, &signed).is_some(), is_accepted, "{case}");
        }
    }
}
