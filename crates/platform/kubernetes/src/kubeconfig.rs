//! Finds the API server and the user: in kubeconfig files, or else in the pod's service account.
//!
//! Source: Kubernetes 1.34 documentation, "kubeconfig (v1)", "Organizing cluster access using
//! kubeconfig files" and "Accessing the Kubernetes API from a pod".

use std::env;
use std::path::{Path, PathBuf};

use base64::prelude::*;
use serde_json::{Value, json};
use tribune_client::outside::{read_text, variable};
use tribune_mesh::Fields;

use crate::error::KubernetesError;
use crate::yaml;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub(crate) struct Context {
    pub cluster: Section,
    pub user: Section,
}

impl Context {
    pub fn load(path: Option<&str>) -> Result<Context, KubernetesError> {
        let paths = match (path, variable("KUBECONFIG")) {
            (Some(path), _) => vec![
                path.strip_prefix("~/")
                    .zip(env::home_dir())
                    .map_or(path.into(), |(rest, home)| home.join(rest)),
            ],
            (None, Some(list)) => env::split_paths(&list).collect(),
            (None, None) => Vec::from_iter(env::home_dir().map(|home| home.join(".kube/config"))),
        };
        let mut files = Vec::new();
        for file in paths.iter().filter(|it| path.is_some() || it.exists()) {
            let fields = yaml::read(&read_text(file).map_err(KubernetesError::config)?)?;
            files.push(Section { fields, folder: file.with_file_name("") });
        }
        if files.is_empty() {
            let missing =
                |list| KubernetesError::config(format!("no file in KUBECONFIG={list} exists"));
            return variable("KUBECONFIG").map_or_else(Context::of_pod, |list| Err(missing(list)));
        }
        // The first file that has a value decides.
        let find = |kind: &str, name: &str| {
            let found = files.iter().find_map(|Section { fields, folder }| {
                let item =
                    fields.list(&format!("{kind}s")).iter().find(|it| it.text("name") == name)?;
                Some(Section { fields: item.at(kind).clone(), folder: folder.clone() })
            });
            found.ok_or_else(|| KubernetesError::config(format!("it has no {kind} named {name:?}")))
        };
        let current =
            files.iter().map(|it| it.fields.text("current-context")).find(|it| !it.is_empty());
        let context = find(
            "context",
            current.ok_or_else(|| KubernetesError::config("it has no current-context"))?,
        )?
        .fields;
        let user = context.has("user").then(|| find("user", context.text("user"))).transpose()?;
        let cluster = find("cluster", context.text("cluster"))?;
        if !cluster.fields.has("server") {
            return Err(KubernetesError::config("its cluster has no server"));
        }
        if cluster.fields.has("proxy-url") {
            return Err(KubernetesError::config("proxy-url is not supported: set HTTPS_PROXY"));
        }
        Ok(Context { cluster, user: user.unwrap_or_default() })
    }

    fn of_pod() -> Result<Context, KubernetesError> {
        let outside = || {
            KubernetesError::config(
                "this is not a pod, and there is no ~/.kube/config: set KUBECONFIG",
            )
        };
        let host = variable("KUBERNETES_SERVICE_HOST").ok_or_else(outside)?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let server =
            format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT").ok_or_else(outside)?);
        let section = |fields| Section { fields, folder: SERVICE_ACCOUNT.into() };
        Ok(Context {
            cluster: section(json!({ "server": server, "certificate-authority": "ca.crt" })),
            user: section(json!({ "tokenFile": "token" })),
        })
    }
}

/// A part of a kubeconfig, with the directory to which its paths are relative.
#[derive(Default)]
pub(crate) struct Section {
    pub fields: Value,
    pub folder: PathBuf,
}

impl Section {
    /// The content of the file that a key names, or of `KEY-data`; empty without either.
    pub fn content(&self, key: &str) -> Result<String, KubernetesError> {
        match (self.fields.text(&format!("{key}-data")), self.fields.text(key)) {
            ("", "") => Ok(String::new()),
            ("", path) => {
                read_text(&self.folder.join(Path::new(path))).map_err(KubernetesError::config)
            }
            (data, _) => {
                let bytes = BASE64_STANDARD.decode(data.replace(char::is_whitespace, "")).ok();
                let text = bytes.and_then(|it| String::from_utf8(it).ok());
                text.ok_or_else(|| {
                    KubernetesError::config(format!("{key}-data is not base64 of PEM"))
                })
            }
        }
    }
}
