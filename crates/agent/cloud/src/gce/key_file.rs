//! Google's file with application default credentials, and the requests that exchange them for an
//! access token.
//!
//! `KeyFile::access_token` first logs in, with a request that depends on the type of the
//! credentials. If the file names a service account to impersonate, a second request exchanges the
//! token from the login for a token of that account.
//!
//! Source: google-auth 2.63; Google's AIP-4117; RFC 7523, section 2.1; RFC 8693.

use std::path::PathBuf;

use hyper::Method;
use jiff::Timestamp;
use ring::signature::RsaKeyPair;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::external_account::TokenSource;
use super::universe;
use crate::call::{Call, decode_json};
use crate::error::{CallError, CloudError, SettingsError};
use crate::settings::read_file;
use crate::{jwt, oauth};

const IMPERSONATION_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const TOKEN_URI_DEFAULT: &str = "https://oauth2.googleapis.com/token";

/// The JSON file, with the fields of all types of credentials.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyFile {
    #[serde(rename = "type")]
    kind: Option<KeyKind>,
    pub project_id: Option<String>,
    pub quota_project_id: Option<String>,
    /// The domain of the installation of Google Cloud that the credentials belong to.
    universe_domain: String,
    token_uri: Option<String>,
    // The fields of the type `service_account`.
    client_email: String,
    private_key: String,
    private_key_id: String,
    // The fields of the type `authorized_user`.
    client_id: String,
    client_secret: String,
    refresh_token: String,
    // The fields of the type `external_account`.
    audience: String,
    subject_token_type: String,
    token_url: String,
    credential_source: TokenSource,
    workforce_pool_user_project: Option<String>,
    // The fields for impersonating a service account.
    service_account_impersonation_url: String,
    source_credentials: Option<Box<KeyFile>>,
    delegates: Vec<String>,
}

// `field_identifier` makes serde read the enum from a plain string, and store an unknown type in
// `Other`.
#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum KeyKind {
    ServiceAccount,
    AuthorizedUser,
    ExternalAccount,
    Other(String),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ImpersonatedToken {
    access_token: Option<String>,
}

impl KeyFile {
    pub fn read(path: PathBuf) -> Result<KeyFile, SettingsError> {
        match decode_json(&read_file(&path)?) {
            Ok(Some(file)) => Ok(file),
            Ok(None) | Err(_) => Err(SettingsError::NotAKeyFile { path }),
        }
    }

    /// Fails if the credentials belong to a separate installation of Google Cloud (a "universe"),
    /// but `url` or one of the login URLs belongs to the public Google Cloud.
    pub fn check_universe(&self, url: &str) -> Result<(), SettingsError> {
        let source = self.login_credentials();
        for used_url in [
            url,
            source.login_url(),
            &self.service_account_impersonation_url,
        ] {
            universe::check(&self.universe_domain, used_url)?;
            universe::check(&source.universe_domain, used_url)?;
        }
        Ok(())
    }

    /// Logs in with the credentials in this file, and returns an access token for `scope`. If the
    /// file names a service account to impersonate, the token belongs to that account.
    pub async fn access_token(&self, scope: &'static str) -> Result<String, CloudError> {
        let now = Timestamp::now();
        let url = &self.service_account_impersonation_url;
        if url.is_empty() {
            return oauth::access_token(&self.login(scope, now).await?).await;
        }
        let source = self.login_credentials();
        let login = source.login(IMPERSONATION_SCOPE, now).await?;
        let source_token = oauth::access_token(&login).await?;
        let call = self.impersonation_request(&source_token, scope);
        let response: ImpersonatedToken = call.json().await?;
        response
            .access_token
            .ok_or_else(|| call.failed(CallError::NoAccessToken))
    }

    /// Builds the request that exchanges `source_token` for a token of the impersonated account.
    fn impersonation_request(&self, source_token: &str, scope: &'static str) -> Call {
        let permission = "iam.serviceAccounts.getAccessToken";
        let url = self.service_account_impersonation_url.clone();
        // `Call::list` supplies the bearer token, and names `permission` if Google denies access.
        let call = Call {
            action: "impersonate the service account",
            method: Method::POST,
            body: json!({ "delegates": self.delegates, "scope": [scope] }).to_string(),
            ..Call::list(permission, url, source_token)
        };
        call.with_header("content-type", "application/json")
    }

    /// Returns the credentials to log in with. A file of the type `impersonated_service_account`
    /// uses its `source_credentials`, and any other file uses its own.
    fn login_credentials(&self) -> &KeyFile {
        self.source_credentials.as_deref().unwrap_or(self)
    }

    fn login_url(&self) -> &str {
        match self.kind {
            Some(KeyKind::ExternalAccount) => &self.token_url,
            _ => self.token_uri.as_deref().unwrap_or(TOKEN_URI_DEFAULT),
        }
    }

    /// Builds the request that exchanges these credentials for an access token.
    async fn login(&self, scope: &'static str, now: Timestamp) -> Result<Call, CloudError> {
        let url = self.login_url();
        match &self.kind {
            Some(KeyKind::ServiceAccount) => {
                let assertion = self.assertion(url, scope, now);
                let assertion = assertion.ok_or(SettingsError::InvalidPrivateKey)?;
                let fields = [
                    ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
                    ("assertion", &assertion),
                ];
                Ok(Call::login(url.to_owned(), &fields).with_secret(&assertion))
            }
            Some(KeyKind::AuthorizedUser) => {
                let fields = [
                    ("client_id", self.client_id.as_str()),
                    ("client_secret", &self.client_secret),
                    ("refresh_token", &self.refresh_token),
                    ("grant_type", "refresh_token"),
                ];
                let call = Call::login(url.to_owned(), &fields);
                Ok(call
                    .with_secret(&self.refresh_token)
                    .with_secret(&self.client_secret))
            }
            Some(KeyKind::ExternalAccount) => self.external_account_login(scope).await,
            Some(KeyKind::Other(kind)) => {
                Err(SettingsError::UnsupportedKeyFile(kind.clone()).into())
            }
            None => Err(SettingsError::UnsupportedKeyFile(String::new()).into()),
        }
    }

    /// Builds the request that exchanges a token of another identity provider for one of Google.
    async fn external_account_login(&self, scope: &str) -> Result<Call, CloudError> {
        if !self.client_id.is_empty() {
            return Err(SettingsError::UnsupportedKeyFile(
                "external_account with client_id".into(),
            )
            .into());
        }
        let token = self.credential_source.read().await?;
        let project = self.workforce_pool_user_project.as_ref();
        let options = project.map(|project| json!({ "userProject": project }).to_string());
        let fields = [
            (
                "grant_type",
                "urn:ietf:params:oauth:grant-type:token-exchange",
            ),
            (
                "requested_token_type",
                "urn:ietf:params:oauth:token-type:access_token",
            ),
            ("audience", &self.audience),
            ("subject_token_type", &self.subject_token_type),
            ("subject_token", &token),
            ("scope", scope),
            ("options", &options.unwrap_or_default()),
        ];
        Ok(Call::login(self.token_url.clone(), &fields).with_secret(&token))
    }

    /// Returns a JWT that is signed with the service account's key, or `None` if the key is
    /// invalid.
    fn assertion(&self, audience: &str, scope: &'static str, now: Timestamp) -> Option<String> {
        let header = JwtHeader {
            alg: "RS256",
            typ: "JWT",
            kid: &self.private_key_id,
        };
        let claims = JwtClaims {
            iss: &self.client_email,
            scope,
            aud: audience,
            iat: now.as_second(),
            exp: now.as_second() + jwt::LIFETIME_S,
        };
        jwt::sign(&self.rsa_key()?, &header, &claims)
    }

    /// Parses the service account's private key. A template that generated the file may have
    /// escaped the key's line breaks twice, so a literal `\n` is accepted too.
    fn rsa_key(&self) -> Option<RsaKeyPair> {
        jwt::rsa_key(&self.private_key.replace("\\n", "\n"))
    }
}

#[derive(Serialize)]
struct JwtHeader<'a> {
    alg: &'static str,
    typ: &'static str,
    kid: &'a str,
}

#[derive(Serialize)]
struct JwtClaims<'a> {
    iss: &'a str,
    scope: &'static str,
    aud: &'a str,
    iat: i64,
    exp: i64,
}

#[cfg(test)]
mod tests {
    use base64::prelude::*;
    use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
    use serde_json::Value;

    use super::*;
    use crate::gce::READ_ONLY_SCOPE;

    fn read(content: &str) -> Result<KeyFile, SettingsError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        KeyFile::read(file.path().to_owned())
    }

    async fn login(content: &str) -> Result<Call, CloudError> {
        read(content)?
            .login(READ_ONLY_SCOPE, Timestamp::from_second(1000).unwrap())
            .await
    }

    #[tokio::test]
    async fn a_service_account_signs_the_same_assertion_with_any_line_ends() {
        let account = json!({
            "type": "service_account", "client_email": "join@shop.test", "private_key_id": "k1",
            "private_key": include_str!("../testdata/rsa.pem"), "universe_domain": "googleapis.com",
        });
        let content = format!("{account:#}");
        let call = login(&content).await.unwrap();
        let windows = format!("\u{feff}{}", content.replace('\n', "\r\n"));
        assert_eq!(login(&windows).await.unwrap().body, call.body);
        let escaped_twice = content.replace(r"\n", r"\\n");
        assert_eq!(login(&escaped_twice).await.unwrap().body, call.body);
        assert_eq!(call.url, TOKEN_URI_DEFAULT);

        let (_, assertion) = call.body.split_once("&assertion=").unwrap();
        assert_eq!(call.secrets, [assertion]);
        let (message, signature) = assertion.rsplit_once('.').unwrap();
        let bytes = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).unwrap();
        let key = read(&content).unwrap().rsa_key().unwrap();
        let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public());
        public
            .verify(message.as_bytes(), &bytes(signature))
            .unwrap();

        let parts = message
            .split('.')
            .map(|part| serde_json::from_slice(&bytes(part)).unwrap());
        let header = json!({ "alg": "RS256", "typ": "JWT", "kid": "k1" });
        let claims = json!({
            "iss": "join@shop.test", "scope": READ_ONLY_SCOPE, "aud": call.url,
            "iat": 1000, "exp": 1600,
        });
        assert_eq!(parts.collect::<Vec<Value>>(), [header, claims]);
    }

    #[tokio::test]
    async fn a_user_sends_the_refresh_token() {
        let user = r#"{"type": "authorized_user", "client_id": "gcloud", "client_secret": "s",
            "refresh_token": "1//r", "token_uri": "https://login.test", "project_id": null}"#;
        let call = login(user).await.unwrap();
        assert_eq!(call.url, "https://login.test");
        let form =
            "client_id=gcloud&client_secret=s&refresh_token=1%2F%2Fr&grant_type=refresh_token";
        assert_eq!(call.body, form);
    }

    #[tokio::test]
    async fn an_unusable_file_is_explained_but_not_shown() {
        for (content, expected) in [
            ("hush", "is not a JSON key file"),
            (r#""hush""#, "is not a JSON key file"),
            ("null", "is not a JSON key file"),
            (
                r#"{"type": "gdch_service_account"}"#,
                "the type \"gdch_service_account\" are not supported",
            ),
            (
                r#"{"type": "service_account", "private_key": "hush"}"#,
                "is not an RSA key",
            ),
        ] {
            let message = login(content).await.err().unwrap().to_string();
            assert!(
                message.contains(expected) && !message.contains("hush"),
                "{message}"
            );
        }
    }

    #[test]
    fn credentials_of_another_universe_never_go_to_the_public_one() {
        let public = "https://compute.googleapis.com";
        let own = "https://compute.own.test";
        let foreign = json!({ "universe_domain": "own.test", "token_uri": own });
        for (file, url, is_allowed) in [
            (json!({}), public, true),
            (json!({ "universe_domain": "googleapis.com" }), public, true),
            (foreign.clone(), own, true),
            (foreign.clone(), public, false),
            (json!({ "source_credentials": foreign }), public, false),
            (json!({ "universe_domain": "own.test" }), own, false),
        ] {
            let result = read(&file.to_string()).unwrap().check_universe(url);
            assert_eq!(result.is_ok(), is_allowed, "{file} {url}");
        }
    }
}
