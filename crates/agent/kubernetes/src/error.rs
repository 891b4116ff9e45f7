//! Why a request to Kubernetes has failed. No message contains a token.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tribune_api::decode::DecodeError;

#[derive(Debug, thiserror::Error)]
pub enum KubernetesError {
    #[error("cannot use the kubeconfig or the service account: {0}")]
    Config(#[from] ConfigError),
    #[error("no answer from Kubernetes' API server: {0}")]
    Unreachable(#[from] ResponseError),
    /// The API server has answered with an error. For status 403, the server's message says which
    /// permission is missing.
    #[error("Kubernetes' API server answered {status}: {message:.500}")]
    Refused {
        status: u16,
        message: String,
        retry_after: Duration,
    },
}

impl KubernetesError {
    /// How long to wait before the next request, if the server has asked for a pause.
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            _ => Duration::ZERO,
        }
    }

    /// True if the server has forgotten the resource version, so only a new list helps.
    pub(crate) fn is_expired(&self) -> bool {
        const GONE: u16 = 410;
        matches!(self, Self::Refused { status: GONE, .. })
    }

    /// True if the error points to a mistake in the options, the credentials or the permissions.
    pub(crate) fn is_misconfiguration(&self) -> bool {
        match self {
            Self::Config(_) => true,
            Self::Refused { status, .. } => (400..=404).contains(status),
            Self::Unreachable(_) => false,
        }
    }
}

/// What is wrong with a kubeconfig or a service account.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Unreadable(Box<dyn Error + Send + Sync>),
    #[error("{problem} at line {line}")]
    Syntax { problem: String, line: usize },
    #[error("its YAML has too many levels, or its aliases copy too much")]
    TooComplex,
    #[error("a field of {path:?} has the wrong type: {why}")]
    WrongType { path: PathBuf, why: DecodeError },
    #[error("no file in KUBECONFIG={0} exists")]
    NoFile(String),
    #[error("this is not a pod, and there is no ~/.kube/config: set KUBECONFIG")]
    NotInPod,
    #[error("it has no current-context")]
    NoCurrentContext,
    #[error("it has no {kind} named {name:?}")]
    NoEntry { kind: &'static str, name: String },
    #[error("its cluster has no server")]
    NoServer,
    #[error("proxy-url must start with http://, https:// or socks5://")]
    ProxyUrl,
    #[error("auth-provider is not supported, except for oidc with an id-token: use exec")]
    AuthProvider,
    #[error("{key}-data is not base64 of PEM")]
    NotBase64 { key: &'static str },
    #[error("its CA, certificate or key is invalid")]
    InvalidPem,
    /// The server's URL or the value of a header is not valid in an HTTP request.
    #[error(transparent)]
    InvalidRequest(#[from] hyper::http::Error),
    #[error("its plugin {name:?} failed: {why}")]
    Plugin { name: String, why: PluginError },
}

/// Why a credential plugin has returned no credential.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not installed: {hint}")]
    NotInstalled { hint: String },
    #[error("{0}")]
    Exit(ExitStatus),
    #[error("its output is not an ExecCredential")]
    NoCredential,
}

/// The reason why a request to the API server has produced no usable response.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error(transparent)]
    Connection(Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Timeout(#[from] Elapsed),
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error(transparent)]
    WrongType(#[from] DecodeError),
    #[error("the response is not a list")]
    NotAList,
    #[error("the list has more than {0} pages")]
    TooManyPages(usize),
}
