//! The structure of a kubeconfig file, and the choice of its current context.
//!
//! Source: Kubernetes 1.34 documentation, "kubeconfig (v1)".

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::yaml::{self, YamlBool};
use super::{Cluster, Content, Context, StaticUser, User};
use crate::error::ConfigError;
use crate::plugin::Plugin;

/// The extension of a cluster that its credential plugin receives.
const PLUGIN_EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Kubeconfig {
    current_context: String,
    contexts: Vec<NamedContext>,
    clusters: Vec<NamedCluster>,
    users: Vec<NamedUser>,
}

impl Kubeconfig {
    /// Paths in the file are relative to `directory`.
    pub fn parse(text: &str, directory: &Path) -> Result<Kubeconfig, ConfigError> {
        let mut file: Kubeconfig = yaml::decode(text)?;
        for entry in &mut file.clusters {
            entry.cluster.directory = directory.to_owned();
        }
        for entry in &mut file.users {
            entry.user.directory = directory.to_owned();
        }
        Ok(file)
    }

    /// Merges a later file into this one. The first file that has a value or a name decides.
    pub fn append(&mut self, later: Kubeconfig) {
        if self.current_context.is_empty() {
            self.current_context = later.current_context;
        }
        self.contexts.extend(later.contexts);
        self.clusters.extend(later.clusters);
        self.users.extend(later.users);
    }

    pub fn into_current_context(self) -> Result<Context, ConfigError> {
        if self.current_context.is_empty() {
            return Err(ConfigError::NoCurrentContext);
        }
        let no_entry = |kind, name: &str| ConfigError::NoEntry { kind, name: name.to_owned() };

        let context = self.contexts.into_iter().find(|entry| entry.name == self.current_context);
        let names = context.ok_or_else(|| no_entry("context", &self.current_context))?.context;
        let user = if names.user.is_empty() {
            UserSection::default()
        } else {
            let user = self.users.into_iter().find(|entry| entry.name == names.user);
            user.ok_or_else(|| no_entry("user", &names.user))?.user
        };
        let cluster = self.clusters.into_iter().find(|entry| entry.name == names.cluster);
        let cluster = cluster.ok_or_else(|| no_entry("cluster", &names.cluster))?.cluster;
        Ok(Context { cluster: cluster.into_cluster()?, user: user.into_user()? })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedContext {
    name: String,
    context: ContextSection,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContextSection {
    cluster: String,
    user: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedCluster {
    name: String,
    cluster: ClusterSection,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct ClusterSection {
    server: String,
    tls_server_name: String,
    insecure_skip_tls_verify: YamlBool,
    certificate_authority: String,
    certificate_authority_data: String,
    proxy_url: String,
    extensions: Vec<NamedExtension>,
    #[serde(skip)]
    directory: PathBuf,
}

impl ClusterSection {
    fn into_cluster(self) -> Result<Cluster, ConfigError> {
        if self.server.is_empty() {
            return Err(ConfigError::NoServer);
        }
        if !self.proxy_url.is_empty() {
            return Err(ConfigError::ProxyUrl);
        }
        let for_plugin = self.extensions.into_iter().find(|entry| entry.name == PLUGIN_EXTENSION);
        Ok(Cluster {
            server: self.server,
            tls_server_name: self.tls_server_name,
            skips_tls_verify: self.insecure_skip_tls_verify.is_true(),
            ca: inline("certificate-authority-data", self.certificate_authority_data)
                .unwrap_or_else(|| file(&self.directory, &self.certificate_authority)),
            plugin_config: for_plugin.map(|entry| entry.extension).unwrap_or_default(),
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedExtension {
    name: String,
    /// Each program defines its own.
    extension: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedUser {
    name: String,
    user: UserSection,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct UserSection {
    token: String,
    #[serde(rename = "tokenFile")]
    token_file: String,
    client_certificate: String,
    client_certificate_data: String,
    client_key: String,
    client_key_data: String,
    exec: Plugin,
    auth_provider: Option<IgnoredAny>,
    username: String,
    #[serde(rename = "as")]
    impersonated_user: String,
    #[serde(skip)]
    directory: PathBuf,
}

impl UserSection {
    fn into_user(self) -> Result<User, ConfigError> {
        if let Some(key) = self.unsupported_key() {
            return Err(ConfigError::UnsupportedLogin { key });
        }
        if self.exec != Plugin::default() {
            return Ok(User::Plugin(Plugin { directory: self.directory, ..self.exec }));
        }
        Ok(User::Static(StaticUser {
            token: self.token,
            token_file: file(&self.directory, &self.token_file),
            certificate: inline("client-certificate-data", self.client_certificate_data)
                .unwrap_or_else(|| file(&self.directory, &self.client_certificate)),
            key: inline("client-key-data", self.client_key_data)
                .unwrap_or_else(|| file(&self.directory, &self.client_key)),
        }))
    }

    /// Ignoring one of these keys would log in as somebody else.
    fn unsupported_key(&self) -> Option<&'static str> {
        if self.auth_provider.is_some() {
            Some("auth-provider")
        } else if !self.username.is_empty() {
            Some("username")
        } else if !self.impersonated_user.is_empty() {
            Some("as")
        } else {
            None
        }
    }
}

fn inline(key: &'static str, data: String) -> Option<Content> {
    (!data.is_empty()).then_some(Content::Base64 { key, data })
}

fn file(directory: &Path, path: &str) -> Content {
    if path.is_empty() { Content::Missing } else { Content::File(directory.join(path)) }
}
