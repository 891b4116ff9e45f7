//! Reads the token of another identity provider, which Google's workload identity federation then
//! exchanges for a Google access token.
//!
//! Source: Google's AIP-4117, "External Account Credentials".

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::call::{Call, decode_json};
use crate::error::{CloudError, SettingsError};
use crate::settings::read_file;

/// The field `credential_source` of a credentials file, which says where the external token is.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokenSource {
    /// The path of a file that contains the token. It takes precedence over `url`.
    file: Option<String>,
    /// A URL from which the external identity provider's token is fetched, with the given
    /// `headers`.
    url: Option<String>,
    headers: BTreeMap<String, String>,
    format: TokenFormat,
    // The next two fields are read only to detect kinds of token source that are not supported.
    environment_id: Option<IgnoredAny>,
    executable: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenFormat {
    /// The JSON field that contains the token. Empty if the token is plain text.
    subject_token_field_name: String,
}

impl TokenFormat {
    /// Returns the token in `text`, which is the content of the file or the response.
    fn extract_token(&self, text: &str) -> Result<String, CloudError> {
        let field_name = &self.subject_token_field_name;
        if field_name.is_empty() {
            return Ok(text.trim().to_owned());
        }
        let mut fields: HashMap<String, Value> = decode_json(text).unwrap_or_default();
        match fields.remove(field_name) {
            Some(Value::String(token)) => Ok(token),
            _ => Err(SettingsError::NoTokenField(field_name.clone()).into()),
        }
    }
}

impl TokenSource {
    /// Reads the external token from its file or URL.
    pub async fn read(&self) -> Result<String, CloudError> {
        let unsupported = |field| Err(SettingsError::UnsupportedTokenSource(field).into());
        if self.environment_id.is_some() {
            return unsupported("environment_id");
        }
        if self.executable.is_some() {
            return unsupported("executable");
        }

        let text = match (&self.file, &self.url) {
            (Some(path), _) => read_file(path)?,
            (None, Some(url)) => self.token_request(url).text().await?,
            (None, None) => return unsupported("credential_source"),
        };
        self.format.extract_token(&text)
    }

    /// Builds the HTTP request that fetches the token from `url`.
    fn token_request(&self, url: &str) -> Call {
        let mut call = Call::metadata("get the token of the external account", url.to_owned());
        // Only a service on this machine hands out tokens without TLS, so an `http://` URL is
        // treated as a metadata service and bypasses the proxy.
        call.is_metadata = url.starts_with("http://");
        for (name, value) in &self.headers {
            call = call.with_header(name, value).with_secret(value);
        }
        call
    }
}
