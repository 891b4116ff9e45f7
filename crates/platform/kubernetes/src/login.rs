//! The token or the certificate of a user. Files are read for each request, because they rotate.
//! The output of a plugin is kept until it expires or a request fails.
//!
//! Source: Kubernetes 1.34 documentation, "client-go credential plugins".

use std::process::Stdio;
use std::time::Duration;

use base64::prelude::*;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tribune_mesh::Fields;

use crate::error::KubernetesError;
use crate::kubeconfig::{Context, Section};

/// A plugin asks its cloud, which takes a few seconds.
const PLUGIN_TIME_MAX: Duration = Duration::from_secs(60);
const PLUGIN_OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Covers the time of a request, and clocks that differ.
const EXPIRY_MARGIN_SECONDS: i64 = 30;

/// Each may be empty.
pub(crate) struct Login {
    pub token: String,
    /// A certificate and its key.
    pub pem: String,
}

impl Login {
    /// `status` is what the plugin has returned before, or null.
    pub async fn of(context: &Context, status: &mut Value) -> Result<Login, KubernetesError> {
        let user = &context.user;
        if let Some(key) =
            ["auth-provider", "username", "as"].into_iter().find(|it| user.fields.has(it))
        {
            return Err(KubernetesError::config(format!(
                "{key} is not supported: use a token, a certificate or exec"
            )));
        }
        if user.fields.has("exec") {
            let soon = Timestamp::now().as_second() + EXPIRY_MARGIN_SECONDS;
            let expiry = status.text("expirationTimestamp").parse::<Timestamp>();
            if status.is_null() || expiry.is_ok_and(|it| it.as_second() <= soon) {
                *status = run_plugin(context).await?;
            }
            let pem =
                [status.text("clientCertificateData"), status.text("clientKeyData")].join("\n");
            return Ok(Login { token: status.text("token").to_owned(), pem });
        }
        let of_file = user.content("tokenFile")?;
        let token = if of_file.is_empty() { user.fields.text("token") } else { &of_file };
        let pem = [user.content("client-certificate")?, user.content("client-key")?].join("\n");
        Ok(Login { token: token.trim().to_owned(), pem })
    }
}

async fn run_plugin(Context { cluster, user }: &Context) -> Result<Value, KubernetesError> {
    let Section { fields, folder } = user;
    let (name, version) = (fields.text("exec.command"), fields.text("exec.apiVersion"));
    let failed =
        |why: String| KubernetesError::config(format!("its plugin {name:?} failed: {why}"));
    let mut spec = json!({ "interactive": false });
    if fields.text("exec.provideClusterInfo") == "true" {
        spec.set("cluster", describe(cluster)?);
    }
    let about = json!({ "apiVersion": version, "kind": "ExecCredential", "spec": spec });
    let mut command =
        Command::new(if name.contains('/') { folder.join(name) } else { name.into() });
    command.args(fields.texts("exec.args")).env("KUBERNETES_EXEC_INFO", about.to_string());
    command.envs(fields.list("exec.env").iter().map(|it| (it.text("name"), it.text("value"))));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut output = Vec::new();
    let run = async {
        let mut child = command.spawn()?;
        if let Some(stdout) = child.stdout.take() {
            stdout.take(PLUGIN_OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
        }
        child.wait().await
    };
    match tokio::time::timeout(PLUGIN_TIME_MAX, run).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(status) if status.success() => {
            let output: Value = serde_json::from_slice(&output).unwrap_or_default();
            if !output.has("status.token") && !output.has("status.clientKeyData") {
                return Err(failed("its output is not an ExecCredential".to_owned()));
            }
            Ok(output.at("status").clone())
        }
        Ok(status) => Err(failed(status.to_string())),
        Err(error) => Err(failed(error.to_string())),
    }
}

fn describe(cluster: &Section) -> Result<Value, KubernetesError> {
    let (fields, ca) = (&cluster.fields, cluster.content("certificate-authority")?);
    let is_for_plugin = |it: &&Value| it.text("name") == "client.authentication.k8s.io/exec";
    Ok(json!({
        "server": fields.text("server"),
        "tls-server-name": fields.text("tls-server-name"),
        "insecure-skip-tls-verify": fields.text("insecure-skip-tls-verify") == "true",
        "certificate-authority-data": BASE64_STANDARD.encode(ca),
        "config": fields.list("extensions").iter().find(is_for_plugin).map(|it| it.at("extension")),
    }))
}
