//! Google's file with the key of a service account or the login of `gcloud`, and the request that
//! exchanges either for an access token.
//!
//! Source: google-auth 2.63; RFC 7523, section 2.1.

use std::env;

use base64::prelude::*;
use jiff::Timestamp;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use serde::{Deserialize, Serialize};
use tribune_client::outside::variable;
use tribune_config::CloudJoin;

use crate::call::{Call, decode_json};
use crate::error::SettingsError;
use crate::settings::read_file;

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";
const TOKEN_URI_DEFAULT: &str = "https://oauth2.googleapis.com/token";
/// The most that Google accepts is an hour.
const ASSERTION_LIFETIME_S: i64 = 600;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyFile {
    #[serde(rename = "type")]
    kind: Option<KeyKind>,
    pub project_id: Option<String>,
    token_uri: Option<String>,
    // A service account has these.
    client_email: String,
    private_key: String,
    private_key_id: String,
    // A user has these.
    client_id: String,
    client_secret: String,
    refresh_token: String,
}

// `field_identifier` reads the enum from a bare string, and keeps an unknown one.
#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum KeyKind {
    ServiceAccount,
    AuthorizedUser,
    Unsupported(String),
}

impl KeyFile {
    /// The file that the entry or the environment names, or else the one that `gcloud` writes.
    pub fn find(join: &CloudJoin) -> Result<Option<KeyFile>, SettingsError> {
        let of_gcloud = || {
            let path = env::home_dir()?.join(".config/gcloud/application_default_credentials.json");
            path.exists().then(|| path.display().to_string())
        };
        let path = join
            .value("credentials_file")
            .map(str::to_owned)
            .or_else(|| variable("GOOGLE_APPLICATION_CREDENTIALS"))
            .or_else(of_gcloud);
        let Some(path) = path else { return Ok(None) };
        match decode_json(&read_file(&path)?) {
            Ok(Some(file)) => Ok(Some(file)),
            Ok(None) | Err(_) => Err(SettingsError::NotAKeyFile { path }),
        }
    }

    /// The request for an access token.
    pub fn login(&self, now: Timestamp) -> Result<Call, SettingsError> {
        let url = self.token_uri.as_deref().unwrap_or(TOKEN_URI_DEFAULT);
        match &self.kind {
            Some(KeyKind::ServiceAccount) => {
                let assertion = self.assertion(url, now).ok_or(SettingsError::InvalidPrivateKey)?;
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
                Ok(call.with_secret(&self.refresh_token).with_secret(&self.client_secret))
            }
            Some(KeyKind::Unsupported(kind)) => {
                Err(SettingsError::UnsupportedKeyFile(kind.clone()))
            }
            None => Err(SettingsError::UnsupportedKeyFile(String::new())),
        }
    }

    /// A JWT that the service account has signed. None if its key is invalid.
    fn assertion(&self, audience: &str, now: Timestamp) -> Option<String> {
        let header = JwtHeader { alg: "RS256", typ: "JWT", kid: &self.private_key_id };
        let claims = JwtClaims {
            iss: &self.client_email,
            scope: SCOPE,
            aud: audience,
            iat: now.as_second(),
            exp: now.as_second() + ASSERTION_LIFETIME_S,
        };
        let header = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&header).ok()?);
        let claims = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&claims).ok()?);
        let message = format!("{header}.{claims}");

        let key = self.rsa_key()?;
        let mut signature = vec![0; key.public().modulus_len()];
        key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
            .ok()?;
        Some(format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }

    fn rsa_key(&self) -> Option<RsaKeyPair> {
        let der = pem::parse(&self.private_key).ok()?.into_contents();
        RsaKeyPair::from_pkcs8(&der).or_else(|_| RsaKeyPair::from_der(&der)).ok()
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
    use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
    use serde_json::{Value, json};

    use super::*;

    fn read(content: &str) -> Result<KeyFile, SettingsError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        let entry = format!("provider=gce tag_value=a credentials_file={:?}", file.path());
        KeyFile::find(&CloudJoin::parse(&entry).unwrap()).map(Option::unwrap)
    }

    fn login(content: &str) -> Result<Call, SettingsError> {
        read(content)?.login(Timestamp::from_second(1000).unwrap())
    }

    #[test]
    fn a_service_account_signs_the_same_assertion_with_any_line_ends() {
        let account = json!({
            "type": "service_account", "client_email": "join@shop.test", "private_key_id": "k1",
            "private_key": include_str!("testdata/rsa.pem"), "universe_domain": "googleapis.com",
        });
        let content = format!("{account:#}");
        let call = login(&content).unwrap();
        let windows = format!("\u{feff}{}", content.replace('\n', "\r\n"));
        assert_eq!(login(&windows).unwrap().body, call.body);
        assert_eq!(call.url, TOKEN_URI_DEFAULT);

        let (_, assertion) = call.body.split_once("&assertion=").unwrap();
        assert_eq!(call.secrets, [assertion]);
        let (message, signature) = assertion.rsplit_once('.').unwrap();
        let bytes = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).unwrap();
        let key = read(&content).unwrap().rsa_key().unwrap();
        let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public());
        public.verify(message.as_bytes(), &bytes(signature)).unwrap();

        let parts = message.split('.').map(|part| serde_json::from_slice(&bytes(part)).unwrap());
        let header = json!({ "alg": "RS256", "typ": "JWT", "kid": "k1" });
        let claims = json!({
            "iss": "join@shop.test", "scope": SCOPE, "aud": call.url, "iat": 1000, "exp": 1600,
        });
        assert_eq!(parts.collect::<Vec<Value>>(), [header, claims]);
    }

    #[test]
    fn a_user_sends_the_refresh_token() {
        let user = r#"{"type": "authorized_user", "client_id": "gcloud", "client_secret": "s",
            "refresh_token": "1//r", "token_uri": "https://login.test", "project_id": null}"#;
        let call = login(user).unwrap();
        assert_eq!(call.url, "https://login.test");
        let form =
            "client_id=gcloud&client_secret=s&refresh_token=1%2F%2Fr&grant_type=refresh_token";
        assert_eq!(call.body, form);
    }

    #[test]
    fn an_unusable_file_is_explained_but_not_shown() {
        for (content, expected) in [
            ("hush", "is not a JSON key file"),
            (r#""hush""#, "is not a JSON key file"),
            ("null", "is not a JSON key file"),
            (r#"{"type": "external_account"}"#, "the type \"external_account\" are not supported"),
            (r#"{"type": "service_account", "private_key": "hush"}"#, "is not an RSA key"),
        ] {
            let message = login(content).err().unwrap().to_string();
            assert!(message.contains(expected) && !message.contains("hush"), "{message}");
        }
    }
}
