//! Runs the credential plugin of a kubeconfig, such as `aws eks get-token`.
//!
//! A plugin is a program that gets its input as JSON in an environment variable, and prints a token
//! or a client certificate as JSON.
//!
//! Source: Kubernetes 1.34 documentation, "client-go credential plugins".

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::*;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::process::Command;

use crate::error::{ConfigError, PluginError};
use crate::json;
use crate::kubeconfig::{Cluster, OtherKeys, YamlBool};

/// The time limit for a credential plugin. A plugin calls its cloud's API, which takes seconds.
const PLUGIN_TIME_MAX: Duration = Duration::from_secs(60);
const PLUGIN_OUTPUT_BYTES_MAX: usize = 1 << 20;
/// A credential is renewed this long before it expires, to allow for the duration of a request and
/// for clock skew.
const EXPIRY_MARGIN_SECONDS: i64 = 30;

/// The `exec` section of a user in a kubeconfig, which says how to run the plugin.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Plugin {
    pub api_version: String,
    pub command: String,
    pub args: Vec<String>,
    pub env: Vec<Variable>,
    pub provide_cluster_info: YamlBool,
    pub install_hint: String,
    pub interactive_mode: String,
    #[serde(flatten)]
    pub other_keys: OtherKeys,
    /// The directory of the kubeconfig. A command that contains a slash is relative to it.
    #[serde(skip)]
    pub directory: PathBuf,
}

/// An environment variable for the plugin.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Variable {
    name: String,
    value: String,
}

impl Plugin {
    pub async fn run(&self, cluster: &Cluster) -> Result<Credential, ConfigError> {
        let input = self.input(cluster)?;
        let result = self.execute(&input).await;
        result.map_err(|error| ConfigError::Plugin {
            name: self.command.clone(),
            why: error,
        })
    }

    fn input<'a>(&'a self, cluster: &'a Cluster) -> Result<Input<'a>, ConfigError> {
        let cluster = if self.provide_cluster_info.is_true() {
            Some(ClusterInfo::of(cluster)?)
        } else {
            None
        };
        let spec = InputSpec {
            interactive: false,
            cluster,
        };
        Ok(Input {
            api_version: &self.api_version,
            kind: "ExecCredential",
            spec,
        })
    }

    async fn execute(&self, input: &Input<'_>) -> Result<Credential, PluginError> {
        let mut command = Command::new(self.program());
        command.args(&self.args);
        for variable in &self.env {
            command.env(&variable.name, &variable.value);
        }
        let exec_info = serde_json::to_string(input).map_err(io::Error::from)?;
        command.env("KUBERNETES_EXEC_INFO", exec_info);

        let mut output = Vec::new();
        let collect_output = |chunk: &[u8]| {
            if output.len() < PLUGIN_OUTPUT_BYTES_MAX {
                output.extend_from_slice(chunk);
            }
        };
        let status_if_in_time =
            tribune_subprocess::run_for_stdout(command, PLUGIN_TIME_MAX, collect_output)
                .await
                .map_err(|error| self.explain(error))?;

        let Some(status) = status_if_in_time else {
            let message = format!("it did not finish within {PLUGIN_TIME_MAX:?}");
            return Err(io::Error::other(message).into());
        };
        if !status.success() {
            return Err(PluginError::Exit(status));
        }
        Credential::decode(&output).ok_or(PluginError::NoCredential)
    }

    /// Converts an error from running the plugin. If the program is missing, the result contains
    /// the kubeconfig's `installHint` on one line.
    fn explain(&self, error: io::Error) -> PluginError {
        if error.kind() != io::ErrorKind::NotFound || self.install_hint.is_empty() {
            return PluginError::Io(error);
        }
        let hint = self
            .install_hint
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        PluginError::NotInstalled { hint }
    }

    fn program(&self) -> PathBuf {
        if self.command.contains('/') {
            self.directory.join(&self.command)
        } else {
            PathBuf::from(&self.command)
        }
    }
}

/// What a plugin returns: a token, or a certificate with its key.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Credential {
    pub token: String,
    pub client_certificate_data: String,
    pub client_key_data: String,
    expiration_timestamp: String,
}

impl Credential {
    /// Returns true if the credential has expired or is about to. A credential without a valid
    /// expiry time never expires, and is used until a request fails.
    pub fn expires_soon(&self, now: Timestamp) -> bool {
        let expiry = self.expiration_timestamp.parse::<Timestamp>();
        expiry.is_ok_and(|expiry| expiry.as_second() <= now.as_second() + EXPIRY_MARGIN_SECONDS)
    }

    fn decode(output: &[u8]) -> Option<Credential> {
        let Output { status: credential } = json::decode(output).ok()?;
        if credential.token.is_empty() && credential.client_key_data.is_empty() {
            return None;
        }
        Some(credential)
    }
}

/// The JSON that a plugin prints.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Output {
    status: Credential,
}

/// The input that a plugin receives as JSON in the environment variable `KUBERNETES_EXEC_INFO`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Input<'a> {
    api_version: &'a str,
    kind: &'static str,
    spec: InputSpec<'a>,
}

#[derive(Serialize)]
struct InputSpec<'a> {
    interactive: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterInfo<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct ClusterInfo<'a> {
    server: &'a str,
    tls_server_name: &'a str,
    insecure_skip_tls_verify: bool,
    certificate_authority_data: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    proxy_url: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disable_compression: bool,
    config: &'a Value,
}

impl ClusterInfo<'_> {
    fn of(cluster: &Cluster) -> Result<ClusterInfo<'_>, ConfigError> {
        Ok(ClusterInfo {
            server: &cluster.server,
            tls_server_name: &cluster.tls_server_name,
            insecure_skip_tls_verify: cluster.skips_tls_verify,
            certificate_authority_data: BASE64_STANDARD.encode(cluster.ca.read()?),
            proxy_url: &cluster.proxy_url,
            disable_compression: cluster.disables_compression,
            config: &cluster.plugin_config,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::unix::pipe;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn a_plugin_learns_of_the_cluster_only_if_it_asks() {
        let cluster = Cluster {
            server: "https://api".to_owned(),
            proxy_url: "socks5://proxy".to_owned(),
            disables_compression: true,
            plugin_config: json!({ "audience": "a" }),
            ..Cluster::default()
        };
        let input = |provides: &str| {
            let section = json!({ "apiVersion": "v1", "provideClusterInfo": provides });
            let plugin: Plugin = serde_json::from_value(section).unwrap();
            serde_json::to_value(plugin.input(&cluster).unwrap()).unwrap()
        };
        let spec = json!({ "interactive": false });
        let expected = json!({ "apiVersion": "v1", "kind": "ExecCredential", "spec": spec });
        assert_eq!(input("false"), expected);
        let expected = json!({
            "server": "https://api", "tls-server-name": "", "insecure-skip-tls-verify": false,
            "certificate-authority-data": "", "config": { "audience": "a" },
            "proxy-url": "socks5://proxy", "disable-compression": true,
        });
        assert_eq!(input("true")["spec"]["cluster"], expected);
    }

    #[test]
    fn a_credential_is_replaced_shortly_before_it_expires() {
        let output = br#"{"kind": "ExecCredential", "spec": {},
            "status": {"token": "t", "expirationTimestamp": "2030-01-01T12:00:00Z"}}"#;
        let credential = Credential::decode(output).unwrap();
        assert!(!credential.expires_soon("2030-01-01T11:59:29Z".parse().unwrap()));
        assert!(credential.expires_soon("2030-01-01T11:59:30Z".parse().unwrap()));
    }

    #[tokio::test]
    async fn a_missing_plugin_is_reported_with_its_hint() {
        let section = json!({ "command": "./absent", "installHint": "Ask\n  the team.\n" });
        let plugin: Plugin = serde_json::from_value(section).unwrap();
        let error = plugin
            .run(&Cluster::default())
            .await
            .err()
            .unwrap()
            .to_string();
        assert_eq!(
            error,
            "its plugin \"./absent\" failed: it is not installed: Ask the team."
        );
    }

    #[tokio::test]
    async fn a_plugin_is_stopped_with_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .await
                .unwrap()
                .success()
        );
        let mut pipe = pipe::OpenOptions::new().open_receiver(&path).unwrap();
        let script = format!("(echo; exec sleep 600) > {} & wait", path.display());
        let args = vec!["-c".to_owned(), script];
        let plugin = Plugin {
            command: "sh".to_owned(),
            args,
            ..Plugin::default()
        };
        let cluster = Cluster::default();
        tokio::select! {
            _ = plugin.run(&cluster) => panic!("the plugin has ended"),
            started = pipe.read_u8() => assert_eq!(started.unwrap(), b'\n'),
        }
        let mut rest = Vec::new();
        timeout(PLUGIN_TIME_MAX, pipe.read_to_end(&mut rest))
            .await
            .unwrap()
            .unwrap();
    }

    #[tokio::test]
    async fn a_failure_names_the_plugin_but_not_its_output() {
        for (script, expected) in [
            ("echo secret; exit 3", "exit status: 3"),
            ("echo secret", "its output is not an ExecCredential"),
            (
                "echo '{\"status\": null}'",
                "its output is not an ExecCredential",
            ),
        ] {
            let args = vec!["-c".to_owned(), script.to_owned()];
            let plugin = Plugin {
                command: "sh".to_owned(),
                args,
                ..Plugin::default()
            };
            let error = plugin.run(&Cluster::default()).await.err().unwrap();
            assert_eq!(
                error.to_string(),
                format!("its plugin \"sh\" failed: {expected}")
            );
        }
    }
}
