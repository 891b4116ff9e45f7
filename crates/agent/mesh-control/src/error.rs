//! The errors of an agent's work for the service mesh, such as configuring a proxy or getting a
//! certificate signed.

use tribune_api::messages;
use tribune_cluster::ClusterError;
use tribune_cluster::causes::cause_of_error;
use tribune_mesh_control_core::{OverBudget, ReadError, Refusal};
use tribune_mesh_model::NotAProxy;
use tribune_mesh_rules::OVER_LIMIT;
use tribune_mesh_rules::discovery_chain::ChainError;
use tribune_reporting::{Cause, TokenUse};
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
    /// A configuration entry or a discovery chain exceeds one of the mesh's limits.
    #[error("{0}")]
    OverLimit(String),
    /// A new certificate is not valid by this machine's clock.
    #[error("{0}")]
    WrongDate(String),
    /// Any other failure, with the reason that a server or a library has given.
    #[error("{0}")]
    Failed(String),
}

impl ControlError {
    /// Converts a server's error message for a mesh request into a `ControlError`. Servers send no
    /// error code, so the kind of error has to be recognised from the text.
    pub(crate) fn decode(message: String) -> ControlError {
        if message.contains(OVER_LIMIT) {
            ControlError::OverLimit(message)
        } else {
            ControlError::Failed(message)
        }
    }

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

impl From<ChainError> for ControlError {
    fn from(error: ChainError) -> ControlError {
        let message = error.to_string();
        match error {
            ChainError::TooLong(_)
            | ChainError::TooDeep(_)
            | ChainError::TooLarge(_)
            | ChainError::PlanTooLarge(_) => ControlError::OverLimit(message),
            ChainError::NeedsHttp { .. }
            | ChainError::MixedProtocols { .. }
            | ChainError::SplitterCycle(_)
            | ChainError::RedirectCycle(_)
            | ChainError::UnknownSubset { .. }
            | ChainError::External { .. } => ControlError::Failed(message),
        }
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
        let cause = match &error {
            ControlError::Cluster(error) => cause_of_error(error, TokenUse::Proxy),
            ControlError::SigningLimit => Cause::Overloaded,
            ControlError::WrongDate(_) => Cause::CertificateInvalid,
            ControlError::OverLimit(_) => Cause::InvalidConfiguration,
            _ => Cause::Unknown,
        };
        let text = error.to_string();
        ReadError { cause, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_does_not_fit_the_clock_is_a_known_cause() {
        let error = ReadError::from(ControlError::WrongDate(String::new()));
        assert_eq!(error.cause, Cause::CertificateInvalid);
    }

    #[test]
    fn an_error_from_a_server_is_decoded_like_the_same_local_error() {
        for error in [
            ChainError::TooLong("web".to_owned()),
            ChainError::TooDeep("web".to_owned()),
            ChainError::TooLarge("web".to_owned()),
            ChainError::PlanTooLarge(1),
            ChainError::RedirectCycle(vec!["web".to_owned()]),
        ] {
            let decoded = ControlError::decode(error.to_string());
            assert_eq!(decoded, ControlError::from(error));
        }
    }
}
