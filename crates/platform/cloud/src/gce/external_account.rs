//! The token that workload identity federation exchanges for one of Google's.
//!
//! Source: Google's AIP-4117, "External Account Credentials".

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::call::{Call, decode_json};
use crate::error::{CloudError, SettingsError};
use crate::settings::read_file;

/// `credential_source` in the file.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokenSource {
    file: Option<String>,
    url: Option<String>,
    headers: BTreeMap<String, String>,
    format: TokenFormat,
    // These mark the sources that are not supported.
    environment_id: Option<IgnoredAny>,
    executable: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenFormat {
    /// Only for a token in JSON.
    subject_token_field_name: String,
}

impl TokenSource {
    pub async fn read(&self) -> Result<String, CloudError> {
        let unsupported = |field| Err(SettingsError::UnsupportedTokenSource(field).into());
        let text = match (&self.file, &self.url) {
            _ if self.environment_id.is_some() => return unsupported("environment_id"),
            _ if self.executable.is_some() => return unsupported("executable"),
            (Some(path), _) => read_file(path)?,
            (None, Some(url)) => self.call(url).text().await?,
            (None, None) => return unsupported("credential_source"),
        };
        let name = &self.format.subject_token_field_name;
        if name.is_empty() {
            return Ok(text.trim().to_owned());
        }
        let mut fields: HashMap<String, Value> = decode_json(&text).unwrap_or_default();
        match fields.remove(name) {
            Some(Value::String(token)) => Ok(token),
            _ => Err(SettingsError::NoTokenField(name.clone()).into()),
        }
    }

    fn call(&self, url: &str) -> Call {
        let call = Call::metadata("get the token of the external account", url.to_owned());
        // Only a service on this machine hands out tokens without TLS.
        let call = Call {
            is_metadata: url.starts_with("http://"),
            ..call
        };
        let headers = self.headers.iter();
        headers.fold(call, |call, (name, value)| {
            call.with_header(name, value).with_secret(value)
        })
    }
}
