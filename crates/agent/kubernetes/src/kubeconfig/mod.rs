//! Finds the API server and the user: in kubeconfig files, or else in the pod's service account.
//!
//! Source: Kubernetes 1.34 documentation, "Organizing cluster access using kubeconfig files" and
//! "Accessing the Kubernetes API from a pod".

mod cluster;
mod content;
mod file;
mod lenient;
mod user;
mod warning;
mod yaml;

use std::env;
use std::path::{Path, PathBuf};

use tribune_client::outside::{read_text, variable};

pub(crate) use self::cluster::Cluster;
pub(crate) use self::content::Content;
use self::file::Kubeconfig;
pub(crate) use self::user::User;
pub(crate) use self::warning::{OtherKeys, Warning};
pub(crate) use self::yaml::YamlBool;
use crate::error::ConfigError;

/// The directory in which Kubernetes gives a pod its token and the cluster's CA.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Which cluster to talk to, and as whom.
#[derive(Default)]
pub(crate) struct Context {
    pub cluster: Cluster,
    pub user: User,
    /// The namespace that the kubeconfig's context selects. Tribune ignores this setting, with a
    /// warning, so that `kubectl config set-context` cannot change which namespace a long-running
    /// service reads.
    pub namespace: String,
    pub warnings: Vec<Warning>,
}

impl Context {
    /// Loads the context from the file at `path`, if one is given. Otherwise reads the files in
    /// `KUBECONFIG`, or `~/.kube/config` if that variable is not set, and falls back to the pod's
    /// service account.
    pub fn load(path: Option<&str>) -> Result<Context, ConfigError> {
        if let Some(path) = path {
            return Context::of_files(&[expand_home(path)]);
        }
        let of_files = match (variable("KUBECONFIG"), env::home_dir()) {
            (Some(list), _) => Context::of_list(list),
            (None, Some(home)) if home.join(".kube/config").exists() => {
                Context::of_files(&[home.join(".kube/config")])
            }
            (None, _) => return Context::of_pod().ok_or(ConfigError::NotInPod),
        };
        fall_back(of_files, Context::of_pod())
    }

    /// Reads the files in `list`, the value of `KUBECONFIG`. Files that do not exist are skipped.
    fn of_list(list: String) -> Result<Context, ConfigError> {
        let paths: Vec<PathBuf> = env::split_paths(&list)
            .filter(|path| path.exists())
            .collect();
        if paths.is_empty() {
            Err(ConfigError::NoFile(list))
        } else {
            Context::of_files(&paths)
        }
    }

    /// Merges kubeconfig files, and returns their current context.
    fn of_files(paths: &[PathBuf]) -> Result<Context, ConfigError> {
        let mut merged = Kubeconfig::default();
        for path in paths {
            let text = read_text(path).map_err(ConfigError::Unreadable)?;
            merged.append(Kubeconfig::parse(&text, path)?);
        }
        merged.into_current_context()
    }

    /// Uses the pod's service account. Returns `None` if this process does not run in a pod.
    fn of_pod() -> Option<Context> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let is_ipv6 = host.contains(':');
        let host = if is_ipv6 { format!("[{host}]") } else { host };
        let file = |name| Content::File(Path::new(SERVICE_ACCOUNT).join(name));
        let server = format!("https://{host}:{port}");
        Some(Context {
            cluster: Cluster {
                server,
                ca: file("ca.crt"),
                ..Cluster::default()
            },
            user: User {
                token_file: file("token"),
                ..User::default()
            },
            ..Context::default()
        })
    }
}

/// Uses the pod's service account if there is one, and if the kubeconfig files are missing or have
/// no current context.
fn fall_back(
    of_files: Result<Context, ConfigError>,
    of_pod: Option<Context>,
) -> Result<Context, ConfigError> {
    match (of_files, of_pod) {
        (Err(error @ (ConfigError::NoFile(_) | ConfigError::NoCurrentContext)), Some(context)) => {
            let warnings = vec![Warning::ServiceAccountInstead(error.to_string())];
            Ok(Context {
                warnings,
                ..context
            })
        }
        (of_files, _) => of_files,
    }
}

/// Expands a leading `~/`. The path may come from a `retry_join` entry, which no shell expands.
fn expand_home(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(path),
    }
}

#[cfg(test)]
mod tests;
