//! Finds the API server and the user: in kubeconfig files, or else in the pod's service account.
//!
//! Source: Kubernetes 1.34 documentation, "Organizing cluster access using kubeconfig files" and
//! "Accessing the Kubernetes API from a pod".

mod file;
mod yaml;

use std::env;
use std::path::{Path, PathBuf};

use base64::prelude::*;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tribune_client::outside::{read_text, variable};

use self::file::Kubeconfig;
pub(crate) use self::yaml::YamlBool;
use crate::error::ConfigError;
use crate::plugin::Plugin;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Which cluster to talk to, and as whom.
pub(crate) struct Context {
    pub cluster: Cluster,
    pub user: User,
}

impl Context {
    /// Takes the first of: the given file, `KUBECONFIG`, `~/.kube/config`, the service account.
    pub fn load(path: Option<&str>) -> Result<Context, ConfigError> {
        if let Some(path) = path {
            return Context::of_files(&[expand_home(path)]);
        }
        if let Some(list) = variable("KUBECONFIG") {
            let paths: Vec<PathBuf> =
                env::split_paths(&list).filter(|path| path.exists()).collect();
            if paths.is_empty() {
                return Err(ConfigError::NoFile(list));
            }
            return Context::of_files(&paths);
        }
        match env::home_dir().map(|home| home.join(".kube/config")) {
            Some(path) if path.exists() => Context::of_files(&[path]),
            _ => Context::of_pod(),
        }
    }

    fn of_files(paths: &[PathBuf]) -> Result<Context, ConfigError> {
        let mut merged = Kubeconfig::default();
        for path in paths {
            let text = read_text(path).map_err(ConfigError::Unreadable)?;
            match Kubeconfig::parse(&text, &path.with_file_name("")) {
                Ok(file) => merged.append(file),
                Err(ConfigError::WrongType(why)) => {
                    return Err(ConfigError::WrongTypeIn { path: path.clone(), why });
                }
                Err(error) => return Err(error),
            }
        }
        merged.into_current_context()
    }

    fn of_pod() -> Result<Context, ConfigError> {
        let host = variable("KUBERNETES_SERVICE_HOST").ok_or(ConfigError::NotInPod)?;
        let port = variable("KUBERNETES_SERVICE_PORT").ok_or(ConfigError::NotInPod)?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let file = |name| Content::File(Path::new(SERVICE_ACCOUNT).join(name));
        let server = format!("https://{host}:{port}");
        Ok(Context {
            cluster: Cluster { server, ca: file("ca.crt"), ..Cluster::default() },
            user: User::Static(StaticUser { token_file: file("token"), ..StaticUser::default() }),
        })
    }
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub server: String,
    /// The name in the server's certificate; empty if that is its host.
    pub tls_server_name: String,
    pub skips_tls_verify: bool,
    /// Without one, the system's roots are trusted.
    pub ca: Content,
    /// Settings that only the credential plugin understands.
    pub plugin_config: Value,
}

impl Cluster {
    /// Tells clusters apart, at whichever address they are reached. Instances in the catalog carry
    /// it, so it must not change between versions.
    pub fn fingerprint(&self) -> Result<String, ConfigError> {
        let ca = self.ca.read()?.replace(char::is_whitespace, "");
        let identity = if ca.is_empty() { &self.server } else { &ca };
        Ok(format!("{:.12x}", Sha256::digest(identity)))
    }
}

pub(crate) enum User {
    Static(StaticUser),
    Plugin(Plugin),
}

/// A user with a token, a certificate, both or neither.
#[derive(Default)]
pub(crate) struct StaticUser {
    pub token: String,
    /// Takes precedence over `token`.
    pub token_file: Content,
    pub certificate: Content,
    pub key: Content,
}

/// A certificate, a key or a token, which a kubeconfig either contains or points to.
#[derive(Default)]
pub(crate) enum Content {
    #[default]
    Missing,
    File(PathBuf),
    Base64 {
        /// The key in the kubeconfig, for errors.
        key: &'static str,
        data: String,
    },
}

impl Content {
    /// Empty if it is missing.
    pub fn read(&self) -> Result<String, ConfigError> {
        match self {
            Content::Missing => Ok(String::new()),
            Content::File(path) => read_text(path).map_err(ConfigError::Unreadable),
            Content::Base64 { key, data } => {
                let bytes = BASE64_STANDARD.decode(data.replace(char::is_whitespace, "")).ok();
                let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
                text.ok_or(ConfigError::NotBase64 { key })
            }
        }
    }
}

/// No shell has expanded a path in an entry of `retry_join`.
fn expand_home(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(path),
    }
}

#[cfg(test)]
mod tests;
