//! The token or the certificate of a user. Files are read for each request, because they rotate.
//! The output of a plugin is kept until it expires or a request fails.

use jiff::Timestamp;
use tokio::sync::Mutex;

use crate::error::ConfigError;
use crate::kubeconfig::{Cluster, StaticUser, User};
use crate::plugin::{Credential, Plugin};

/// The credentials for one request. Each may be empty.
pub(crate) struct Login {
    pub token: String,
    /// A certificate and its key.
    pub identity_pem: String,
}

pub(crate) struct Authenticator {
    user: User,
    /// Locked while the plugin runs, so that concurrent requests share one run.
    plugin_output: Mutex<Option<Credential>>,
}

impl Authenticator {
    pub fn new(user: User) -> Authenticator {
        Authenticator { user, plugin_output: Mutex::default() }
    }

    pub async fn login(&self, cluster: &Cluster) -> Result<Login, ConfigError> {
        match &self.user {
            User::Static(user) => read_static(user),
            User::Plugin(plugin) => self.ask_plugin(plugin, cluster).await,
        }
    }

    /// Makes the next login run the plugin again.
    pub async fn forget(&self) {
        *self.plugin_output.lock().await = None;
    }

    async fn ask_plugin(&self, plugin: &Plugin, cluster: &Cluster) -> Result<Login, ConfigError> {
        let mut output = self.plugin_output.lock().await;
        let credential = match &*output {
            Some(credential) if !credential.expires_soon(Timestamp::now()) => credential,
            _ => output.insert(plugin.run(cluster).await?),
        };
        let Credential { token, client_certificate_data, client_key_data, .. } = credential;
        let identity_pem = format!("{client_certificate_data}\n{client_key_data}");
        Ok(Login { token: token.clone(), identity_pem })
    }
}

fn read_static(user: &StaticUser) -> Result<Login, ConfigError> {
    let token_of_file = user.token_file.read()?;
    let token = if token_of_file.is_empty() { &user.token } else { &token_of_file };
    let identity_pem = format!("{}\n{}", user.certificate.read()?, user.key.read()?);
    Ok(Login { token: token.trim().to_owned(), identity_pem })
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
        let user = StaticUser { token: "inline".to_owned(), token_file, ..StaticUser::default() };
        let authenticator = Authenticator::new(User::Static(user));
        for (content, expected) in [("a\n", "a"), ("\u{feff}b\r\n", "b"), ("", "inline")] {
            fs::write(&file, content).unwrap();
            assert_eq!(authenticator.login(&Cluster::default()).await.unwrap().token, expected);
        }
    }

    #[tokio::test]
    async fn a_plugin_runs_again_only_after_a_failure_or_when_its_token_expires() {
        let output = tempfile::NamedTempFile::new().unwrap();
        let give = |status: &str| fs::write(&output, format!("{{\"status\": {status}}}")).unwrap();
        let args = vec![output.path().display().to_string()];
        let plugin = Plugin { command: "cat".to_owned(), args, ..Plugin::default() };
        let authenticator = Authenticator::new(User::Plugin(plugin));
        let token = async || authenticator.login(&Cluster::default()).await.unwrap().token;

        give(r#"{"token": "first"}"#);
        assert_eq!(token().await, "first");
        give(r#"{"token": "second", "expirationTimestamp": "2020-01-01T00:00:00Z"}"#);
        assert_eq!(token().await, "first");
        authenticator.forget().await;
        assert_eq!(token().await, "second");
        give(r#"{"token": "third"}"#);
        assert_eq!(token().await, "third");
    }
}
