//! The `user` section of a kubeconfig: its credentials, and whom it impersonates.
//!
//! Source: Kubernetes 1.34 documentation, "kubeconfig (v1)" and "User impersonation". Credentials
//! take precedence as in kubectl 1.34, with which the test suite `kubernetes_api` compares them.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use tribune_client::outside::encoded;

use super::content::Content;
use super::warning::{OtherKeys, Warning};
use crate::error::ConfigError;
use crate::plugin::Plugin;

/// A user may have any of these credentials, or none.
#[derive(Default)]
pub(crate) struct User {
    pub token: String,
    /// A file that contains a token. It takes precedence over `token`.
    pub token_file: Content,
    /// The name for basic authentication, which is used only if the user has no token.
    pub username: String,
    pub password: String,
    pub certificate: Content,
    /// The private key of `certificate`. It is ignored if there is no certificate.
    pub key: Content,
    /// The credential plugin. It runs only if no token, password or certificate is usable.
    pub plugin: Option<Plugin>,
    /// The names and values of the headers that ask to act as another user.
    pub impersonation: Vec<(String, String)>,
}

impl User {
    pub(super) fn has_credentials(&self) -> bool {
        self.has_static_credentials() || self.plugin.is_some()
    }

    /// True if the user has credentials that do not come from a plugin.
    fn has_static_credentials(&self) -> bool {
        self.has_token() || !self.username.is_empty() || self.certificate.is_given()
    }

    fn has_token(&self) -> bool {
        !self.token.is_empty() || self.token_file.is_given()
    }

    /// Adds a warning for each setting of this user that has no effect.
    fn warn(&self, warnings: &mut Vec<Warning>) {
        let mut warn_ignored = |key, because| warnings.push(Warning::Ignored { key, because });
        if self.has_token() && !self.username.is_empty() {
            warn_ignored("username", "the user has a token");
        }
        if self.username.is_empty() && !self.password.is_empty() {
            warn_ignored("password", "the user has no username");
        }
        if self.key.is_given() && !self.certificate.is_given() {
            warn_ignored("client-key", "the user has no client-certificate");
        }
        let Some(plugin) = &self.plugin else { return };
        if plugin.interactive_mode == "Always" && !self.has_static_credentials() {
            warn_ignored("interactiveMode", "a plugin never gets a terminal");
        }
        plugin
            .provide_cluster_info
            .warn_if_invalid("provideClusterInfo", warnings);
        warnings.extend(plugin.other_keys.warnings("exec"));
    }
}

/// The `user` section as it is written in the file. An empty string means that the key is not set.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct UserSection {
    token: String,
    #[serde(rename = "tokenFile")]
    token_file: String,
    username: String,
    password: String,
    client_certificate: String,
    client_certificate_data: String,
    client_key: String,
    client_key_data: String,
    exec: Option<Plugin>,
    auth_provider: Option<AuthProvider>,
    #[serde(rename = "as")]
    as_user: String,
    as_uid: String,
    as_groups: Vec<String>,
    as_user_extra: BTreeMap<String, Vec<String>>,
    #[serde(flatten)]
    other_keys: OtherKeys,
}

impl UserSection {
    /// Converts the section to a `User`. Paths in the section are relative to `directory`.
    pub fn into_user(
        self,
        directory: &Path,
        warnings: &mut Vec<Warning>,
    ) -> Result<User, ConfigError> {
        warnings.extend(self.other_keys.warnings("the user"));
        let impersonation = self.impersonation(warnings);
        let certificate_file = Content::file(directory, &self.client_certificate);
        let key_file = Content::file(directory, &self.client_key);
        let mut user = User {
            token: self.token,
            token_file: Content::file(directory, &self.token_file),
            username: self.username,
            password: self.password,
            certificate: certificate_file.or_inline(
                "client-certificate",
                self.client_certificate_data,
                warnings,
            ),
            key: key_file.or_inline("client-key", self.client_key_data, warnings),
            plugin: self.exec.map(|plugin| Plugin {
                directory: directory.to_owned(),
                ..plugin
            }),
            impersonation,
        };
        user.warn(warnings);

        match self.auth_provider {
            None => {}
            Some(_) if user.has_credentials() => {
                warnings.push(Warning::Ignored {
                    key: "auth-provider",
                    because: "the user has other credentials",
                });
            }
            Some(provider) => {
                user.token = provider.into_token()?;
                warnings.push(Warning::TokenNotRenewed);
            }
        }
        Ok(user)
    }

    /// Returns the `Impersonate-*` headers. There are none unless `as` names a user.
    fn impersonation(&self, warnings: &mut Vec<Warning>) -> Vec<(String, String)> {
        let header = |name: &str, value: &String| (format!("impersonate-{name}"), value.clone());
        let mut headers: Vec<_> = self
            .as_groups
            .iter()
            .map(|group| header("group", group))
            .collect();
        if !self.as_uid.is_empty() {
            headers.push(header("uid", &self.as_uid));
        }
        for (key, values) in &self.as_user_extra {
            let name = format!("extra-{}", encoded(key));
            headers.extend(values.iter().map(|value| header(&name, value)));
        }
        if !self.as_user.is_empty() {
            headers.push(header("user", &self.as_user));
        } else if !headers.is_empty() {
            warnings.push(Warning::Ignored {
                key: "each of as-uid, as-groups and as-user-extra",
                because: "as is not set",
            });
            headers.clear();
        }
        headers
    }
}

/// The `auth-provider` section, which `exec` has replaced. kubectl now supports only `oidc` in it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthProvider {
    name: String,
    config: AuthProviderConfig,
}

impl AuthProvider {
    /// Returns the OIDC token as it is. Renewing it would require writing to the kubeconfig, which
    /// Tribune never does.
    fn into_token(self) -> Result<String, ConfigError> {
        if self.name != "oidc" || self.config.id_token.is_empty() {
            return Err(ConfigError::AuthProvider);
        }
        Ok(self.config.id_token)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct AuthProviderConfig {
    id_token: String,
}
