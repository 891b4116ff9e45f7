//! The `cluster` section of a kubeconfig: where the API server is, and how to trust it.
//!
//! Source: Kubernetes 1.34 documentation, "kubeconfig (v1)".

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::content::Content;
use super::warning::{OtherKeys, Warning};
use super::yaml::YamlBool;
use crate::error::ConfigError;

/// The extension of a cluster that its credential plugin receives.
const PLUGIN_EXTENSION: &str = "client.authentication.k8s.io/exec";
const PROXY_SCHEMES: [&str; 3] = ["http", "https", "socks5"];

#[derive(Default)]
pub(crate) struct Cluster {
    pub server: String,
    /// The name in the server's certificate; empty if that is its host.
    pub tls_server_name: String,
    pub skips_tls_verify: bool,
    /// Without one, the system's roots are trusted.
    pub ca: Content,
    /// Empty if the environment chooses the proxy.
    pub proxy_url: String,
    /// Only the credential plugin needs it: this client never asks for compression.
    pub disables_compression: bool,
    /// Settings that only the credential plugin understands.
    pub plugin_config: Value,
}

impl Cluster {
    pub fn uses_tls(&self) -> bool {
        scheme(&self.server).is_none_or(|scheme| scheme != "http")
    }

    /// Tells clusters apart, at whichever address they are reached. Instances in the catalog carry
    /// it, so it must not change between versions.
    pub fn fingerprint(&self) -> Result<String, ConfigError> {
        let ca = self.ca.read()?.replace(char::is_whitespace, "");
        let identity = if ca.is_empty() { &self.server } else { &ca };
        Ok(format!("{:.12x}", Sha256::digest(identity)))
    }

    fn warn(&self, warnings: &mut Vec<Warning>) {
        match self.server.split_once("://") {
            None => warnings.push(Warning::NoScheme),
            Some((_, rest))
                if rest
                    .split('/')
                    .next()
                    .is_some_and(|host| host.contains('@')) =>
            {
                let because = "credentials belong in username and password";
                warnings.push(Warning::Ignored {
                    key: "the user in the URL of server",
                    because,
                });
            }
            Some(_) => {}
        }
        if self.skips_tls_verify && self.ca.is_given() {
            let because = "insecure-skip-tls-verify is true";
            warnings.push(Warning::Ignored {
                key: "certificate-authority",
                because,
            });
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct ClusterSection {
    server: String,
    tls_server_name: String,
    insecure_skip_tls_verify: YamlBool,
    certificate_authority: String,
    certificate_authority_data: String,
    proxy_url: String,
    disable_compression: YamlBool,
    extensions: Vec<NamedExtension>,
    #[serde(flatten)]
    other_keys: OtherKeys,
}

impl ClusterSection {
    /// Paths in the section are relative to `directory`.
    pub fn into_cluster(
        self,
        directory: &Path,
        warnings: &mut Vec<Warning>,
    ) -> Result<Cluster, ConfigError> {
        if self.server.is_empty() {
            return Err(ConfigError::NoServer);
        }
        let is_proxy = scheme(&self.proxy_url).is_some_and(|name| PROXY_SCHEMES.contains(&&*name));
        if !self.proxy_url.is_empty() && !is_proxy {
            return Err(ConfigError::ProxyUrl);
        }
        warnings.extend(self.other_keys.warnings("the cluster"));
        warnings.extend(
            self.insecure_skip_tls_verify
                .warning("insecure-skip-tls-verify"),
        );
        warnings.extend(self.disable_compression.warning("disable-compression"));
        let for_plugin = self
            .extensions
            .into_iter()
            .find(|entry| entry.name == PLUGIN_EXTENSION);
        let ca_file = Content::file(directory, &self.certificate_authority);
        let cluster = Cluster {
            server: self.server,
            tls_server_name: self.tls_server_name,
            skips_tls_verify: self.insecure_skip_tls_verify.is_true(),
            ca: ca_file.or_inline(
                "certificate-authority",
                self.certificate_authority_data,
                warnings,
            ),
            proxy_url: self.proxy_url,
            disables_compression: self.disable_compression.is_true(),
            plugin_config: for_plugin.map(|entry| entry.extension).unwrap_or_default(),
        };
        cluster.warn(warnings);
        Ok(cluster)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedExtension {
    name: String,
    /// Each program defines its own.
    extension: Value,
}

fn scheme(url: &str) -> Option<String> {
    url.split_once("://")
        .map(|(scheme, _)| scheme.to_lowercase())
}
