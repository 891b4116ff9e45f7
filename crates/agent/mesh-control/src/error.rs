//! Why an agent cannot do something for the mesh.

use tribune_api::messages;
use tribune_cluster::ClusterError;
use tribune_mesh_control_core::{OverBudget, ReadError, Refusal};
use tribune_mesh_model::NotAProxy;
use tribune_state::acl::Denial;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ControlError {
    #[error("{}", messages::CONNECT_DISABLED)]
    Disabled,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("{}", messages::unknown_local_service(.0))]
    UnknownProxy(String),
    #[error(transparent)]
    NotAProxy(#[from] NotAProxy),
    #[error("the service mesh needs this version on all servers")]
    OldServers,
    #[error(
        "the servers are signing as many certificates as CSRMaxPerSecond allows: try again later"
    )]
    SigningLimit,
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
    /// Any other failure, with the reason that a server or a library has given.
    #[error("{0}")]
    Failed(String),
}

impl ControlError {
    pub(crate) fn failed(reason: impl ToString) -> ControlError {
        ControlError::Failed(reason.to_string())
    }

    pub(crate) fn is_denial(&self) -> bool {
        matches!(self, ControlError::Cluster(ClusterError::Denied(_)))
    }
}

impl From<Denial> for ControlError {
    fn from(denial: Denial) -> ControlError {
        ControlError::Cluster(denial.into())
    }
}

impl From<Refusal> for ControlError {
    fn from(refusal: Refusal) -> ControlError {
        match refusal {
            Refusal::Unknown(id) => ControlError::UnknownProxy(id),
            Refusal::Denied(denial) => denial.into(),
        }
    }
}

impl From<ControlError> for ReadError {
    fn from(error: ControlError) -> ReadError {
        ReadError {
            is_denial: error.is_denial(),
            text: error.to_string(),
        }
    }
}
