//! Why a search has found no address.

use std::time::Duration;

use tribune_kubernetes::KubernetesError;

#[derive(Debug, thiserror::Error)]
pub enum CloudError {
    /// The entry, the environment or a file needs a change.
    #[error("{0}")]
    Settings(String),
    #[error("cannot {action}: {why}")]
    Failed { action: &'static str, why: String },
    #[error("the credentials are invalid or lack the permission {permission}: {why}")]
    Denied { permission: &'static str, why: String },
    #[error("the cloud throttles the requests: {why}. If this continues, raise retry_interval")]
    Throttled { why: String, retry_after: Duration },
    #[error("no running machine with such an address matches: check the tags and the location")]
    NoMatch,
    /// A list from Azure may omit what the caller cannot read.
    #[error("no network interface matches: check its tags and the permission {permission}")]
    NoInterface { permission: &'static str },
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
}

impl CloudError {
    /// How long the cloud wants to be left alone.
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Throttled { retry_after, .. } => *retry_after,
            Self::Kubernetes(error) => error.retry_after(),
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn settings(why: impl ToString) -> CloudError {
        CloudError::Settings(why.to_string())
    }
}
