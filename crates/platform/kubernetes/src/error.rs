//! Why a request to Kubernetes has failed. No text contains a token.

use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum KubernetesError {
    #[error("cannot use the kubeconfig or the service account: {0}")]
    Config(String),
    #[error("no answer from Kubernetes' API server: {0}")]
    Unreachable(String),
    /// The message of a 403 names the missing permission.
    #[error("Kubernetes' API server answered {status}: {message:.500}")]
    Refused { status: u16, message: String, retry_after: Duration },
}

impl KubernetesError {
    /// True if the server has forgotten the resource version, so only a new list helps.
    pub(crate) fn is_expired(&self) -> bool {
        matches!(self, Self::Refused { status: 410, .. })
    }

    /// How long the server wants to be left alone.
    pub fn retry_after(&self) -> Duration {
        if let Self::Refused { retry_after, .. } = self { *retry_after } else { Duration::ZERO }
    }

    pub(crate) fn config(why: impl ToString) -> Self {
        Self::Config(why.to_string())
    }

    pub(crate) fn unreachable(why: impl ToString) -> Self {
        Self::Unreachable(why.to_string())
    }
}
