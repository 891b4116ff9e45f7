//! Obtains the credentials for a request to the Kubernetes API, as a kubeconfig user specifies.
//!
//! Credential files are read again for each request, because they are rotated. A *plugin* is a
//! program that prints credentials. Its output is cached until it expires or a request fails.

use base64::prelude::*;
use jiff::Timestamp;
use tokio::sync::Mutex;

use crate::error::ConfigError;
use crate::kubeconfig::{Cluster, User, Warning};
use crate::log::KubeconfigLog;
use crate::plugin::{Credential, Plugin};

/// The credentials for one request. An empty field means that there is no credential of that kind.
#[derive(Default)]
pub(crate) struct Login {
    /// The value of the `Authorization` header.
    pub authorization: String,
    /// The client certificate and its private key, in PEM.
    pub identity_pem: String,
}

impl Login {
    fn is_empty(&self) -> bool {
        self.authorization.is_empty() && self.identity_pem.is_empty()
    }
}

pub(crate) struct Authenticator {
    pub user: User,
    /// The cached output of the credential plugin. The lock is held while the plugin runs, so that
    /// concurrent requests share one run.
    plugin_output: Mutex<Option<Credential>>,
    log: KubeconfigLog,
}

impl Authenticator {
    pub fn new(user: User, log: KubeconfigLog) -> Authenticator {
        Authenticator {
            user,
            plugin_output: Mutex::default(),
            log,
        }
    }

    /// Returns the credentials for the next request to the Kubernetes API. A token, password or
    /// client certificate from the kubeconfig is preferred. If none of those is usable and the
    /// kubeconfig names a credential plugin (a program that prints credentials), the plugin's
    /// output is used.
    pub async fn login(&self, cluster: &Cluster) -> Result<Login, ConfigError> {
        let authorization = self.read_authorization();
        let identity_pem = self.read_identity();
        let Some(plugin) = &self.user.plugin else {
            return Ok(Login {
                authorization: authorization?,
                identity_pem: identity_pem?,
            });
        };
        // The kubeconfig names a plugin, a program that can supply credentials. So an unreadable
        // token file or client certificate causes a warning here, rather than an error.
        let login = Login {
            authorization: self.skip_if_unreadable("tokenFile", authorization),
            identity_pem: self.skip_if_unreadable("client-certificate", identity_pem),
        };
        if login.is_empty() {
            return self.ask_plugin(plugin, cluster).await;
        }
        self.log.plugin_skipped(&plugin.command);
        Ok(login)
    }

    /// Discards the cached output of the plugin, so that the next login runs the plugin again.
    pub async fn forget(&self) {
        *self.plugin_output.lock().await = None;
    }

    async fn ask_plugin(&self, plugin: &Plugin, cluster: &Cluster) -> Result<Login, ConfigError> {
        let mut output = self.plugin_output.lock().await;
        let credential = match &*output {
            Some(credential) if !credential.expires_soon(Timestamp::now()) => credential,
            _ => output.insert(plugin.run(cluster).await?),
        };
        let Credential {
            token,
            client_certificate_data,
            client_key_data,
            ..
        } = credential;
        let identity_pem = format!("{client_certificate_data}\n{client_key_data}");
        Ok(Login {
            authorization: bearer(token),
            identity_pem,
        })
    }

    /// Returns the `Authorization` header from the token file, the inline token or the password, in
    /// this order of preference. It is empty if the kubeconfig has none of them.
    fn read_authorization(&self) -> Result<String, ConfigError> {
        let User {
            token,
            token_file,
            username,
            password,
            ..
        } = &self.user;
        // An unreadable token file is an error only if there is no inline token to fall back on.
        let file_token = match token_file.read() {
            Err(error) if token.is_empty() => return Err(error),
            result => self.skip_if_unreadable("tokenFile", result),
        };
        let token = if file_token.trim().is_empty() {
            token
        } else {
            &file_token
        };
        if token.is_empty() && !username.is_empty() {
            let encoded = BASE64_STANDARD.encode(format!("{username}:{password}"));
            return Ok(format!("Basic {encoded}"));
        }
        Ok(bearer(token.trim()))
    }

    fn read_identity(&self) -> Result<String, ConfigError> {
        let User {
            certificate, key, ..
        } = &self.user;
        if !certificate.is_given() {
            return Ok(String::new());
        }
        Ok(format!("{}\n{}", certificate.read()?, key.read()?))
    }

    /// Returns the credential. If it could not be read, logs a warning and returns an empty string.
    /// `key` is the kubeconfig setting that the warning names.
    fn skip_if_unreadable(
        &self,
        key: &'static str,
        credential: Result<String, ConfigError>,
    ) -> String {
        credential.unwrap_or_else(|error| {
            self.log.warn(&Warning::Unreadable {
                key,
                why: error.to_string(),
            });
            String::new()
        })
    }
}

fn bearer(token: &str) -> String {
    if token.is_empty() {
        String::new()
    } else {
        format!("Bearer {token}")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::kubeconfig::Content;

    #[tokio::test]
    async fn a_token_file_is_read_for_each_request_in_any_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let token_file = Content::File(file.path().to_owned());
        let user = User {
            token: "inline".to_owned(),
            token_file,
            ..User::default()
        };
        let authenticator = Authenticator::new(user, KubeconfigLog::default());
        for (content, expected) in [("a\n", "a"), ("\u{feff}b\r\n", "b"), ("", "inline")] {
            fs::write(&file, content).unwrap();
            let login = authenticator.login(&Cluster::default()).await.unwrap();
            assert_eq!(login.authorization, bearer(expected));
        }
    }

    #[tokio::test]
    async fn a_plugin_runs_again_only_after_a_failure_or_when_its_token_expires() {
        let output = tempfile::NamedTempFile::new().unwrap();
        let give = |status: &str| fs::write(&output, format!("{{\"status\": {status}}}")).unwrap();
        let args = vec![output.path().display().to_string()];
        let plugin = Plugin {
            command: "cat".to_owned(),
            args,
            ..Plugin::default()
        };
        let user = User {
            plugin: Some(plugin),
            ..User::default()
        };
        let authenticator = Authenticator::new(user, KubeconfigLog::default());
        let token = async || {
            authenticator
                .login(&Cluster::default())
                .await
                .unwrap()
                .authorization
        };

        give(r#"{"token": "first"}"#);
        assert_eq!(token().await, "Bearer first");
        give(r#"{"token": "second", "expirationTimestamp": "2020-01-01T00:00:00Z"}"#);
        assert_eq!(token().await, "Bearer first");
        authenticator.forget().await;
        assert_eq!(token().await, "Bearer second");
        give(r#"{"token": "third"}"#);
        assert_eq!(token().await, "Bearer third");
    }
}
