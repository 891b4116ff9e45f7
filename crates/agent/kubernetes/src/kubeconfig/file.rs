//! Parses and merges kubeconfig files, and resolves their current context. A file lists clusters,
//! users and contexts by name. A context names the cluster to connect to and the user to log in as.
//!
//! Invariant: only the entries of the current context are decoded, so a mistake in another is
//! harmless.
//! Source: Kubernetes 1.34 documentation, "kubeconfig (v1)".

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::cluster::ClusterSection;
use super::user::{User, UserSection};
use super::warning::{OtherKeys, Warning};
use super::{Context, lenient, yaml};
use crate::error::ConfigError;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Kubeconfig {
    current_context: String,
    contexts: Vec<Entry>,
    clusters: Vec<Entry>,
    users: Vec<Entry>,
    /// The top-level keys of the file that this struct has no field for. They are collected in
    /// order to warn about unknown keys.
    #[serde(flatten)]
    other_keys: OtherKeys,
    #[serde(skip)]
    warnings: Vec<Warning>,
}

impl Kubeconfig {
    pub fn parse(text: &str, path: &Path) -> Result<Kubeconfig, ConfigError> {
        let tree = yaml::parse_without_empty_fields(text)?;
        let mut warnings = Vec::new();
        let mut file: Kubeconfig = lenient::decode(path, "the file", tree, &mut warnings)?;
        file.warnings = warnings;
        for entry in file
            .contexts
            .iter_mut()
            .chain(&mut file.clusters)
            .chain(&mut file.users)
        {
            entry.path = path.to_owned();
        }
        Ok(file)
    }

    /// Merges a later file into this one. If both set the current context or define the same name,
    /// the earlier file wins.
    pub fn append(&mut self, later: Kubeconfig) {
        if self.current_context.is_empty() {
            self.current_context = later.current_context;
        }
        self.contexts.extend(later.contexts);
        self.clusters.extend(later.clusters);
        self.users.extend(later.users);
        self.other_keys.append(later.other_keys);
        self.warnings.extend(later.warnings);
    }

    /// Decodes the current context, and the cluster and the user that it names.
    pub fn into_current_context(self) -> Result<Context, ConfigError> {
        // As in kubectl, an unset `current-context` selects a context that has no name.
        let is_unnamed = |entry: &Entry| entry.name.is_empty() && !entry.context.is_null();
        if self.current_context.is_empty() && !self.contexts.iter().any(is_unnamed) {
            return Err(ConfigError::NoCurrentContext);
        }
        let mut warnings = self.warnings;
        warnings.extend(self.other_keys.warnings("the file"));

        let entry = find(self.contexts, "context", &self.current_context)?;
        let context: ContextSection =
            lenient::decode(&entry.path, "the context", entry.context, &mut warnings)?;
        warnings.extend(context.other_keys.warnings("the context"));

        let entry = find(self.clusters, "cluster", &context.cluster)?;
        let section: ClusterSection =
            lenient::decode(&entry.path, "the cluster", entry.cluster, &mut warnings)?;
        let directory = entry.path.with_file_name("");
        let cluster = section.into_cluster(&directory, &mut warnings)?;

        let mut user = match load_user(self.users, &context.user, &mut warnings) {
            // The user's credentials could not be loaded. An API server without TLS is usually
            // `kubectl proxy`, which needs none. So only warn, and connect without credentials.
            Err(error) if !cluster.uses_tls() => {
                warnings.push(Warning::Anonymous(error.to_string()));
                User::default()
            }
            loaded => loaded?,
        };
        // Never send a password without TLS. Clearing the user name turns basic authentication off.
        if !cluster.uses_tls() && !user.username.is_empty() {
            user.username.clear();
            warnings.push(Warning::Ignored {
                key: "password",
                because: "server starts with http://",
            });
        }
        if !cluster.uses_tls() && user.has_credentials() {
            warnings.push(Warning::CredentialsWithoutTls);
        }
        Ok(Context {
            cluster,
            user,
            namespace: context.namespace,
            warnings,
        })
    }
}

/// An item of `contexts`, `clusters` or `users`. Only the field that matches its list is used.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: String,
    context: Value,
    cluster: Value,
    user: Value,
    /// The kubeconfig file that defines this entry. Paths in the entry are relative to that file.
    #[serde(skip)]
    path: PathBuf,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContextSection {
    cluster: String,
    user: String,
    namespace: String,
    #[serde(flatten)]
    other_keys: OtherKeys,
}

fn load_user(
    users: Vec<Entry>,
    name: &str,
    warnings: &mut Vec<Warning>,
) -> Result<User, ConfigError> {
    // `name` is empty if the context names no user. If the file has a user whose name is empty too,
    // that user matches and is loaded below. Otherwise, connect without credentials.
    let has_unnamed_user = users.iter().any(|entry| entry.name.is_empty());
    if name.is_empty() && !has_unnamed_user {
        return Ok(User::default());
    }
    let entry = find(users, "user", name)?;
    let section: UserSection = lenient::decode(&entry.path, "the user", entry.user, warnings)?;
    let directory = entry.path.with_file_name("");
    section.into_user(&directory, warnings)
}

fn find(entries: Vec<Entry>, kind: &'static str, name: &str) -> Result<Entry, ConfigError> {
    let found = entries.into_iter().find(|entry| entry.name == name);
    found.ok_or_else(|| ConfigError::NoEntry {
        kind,
        name: name.to_owned(),
    })
}
