//! The errors of the RPC calls from Consul's agents. An agent receives only the text of an error.
//! From that text, it decides whether to retry the call, and which HTTP status to give its client.

use hyper::StatusCode;
use tribune_api::messages;
use tribune_cluster::ClusterError;
use tribune_http_api::HttpError;
use tribune_http_server::reply::ErrorCause;
use tribune_outcomes::Failure;
use tribune_state::Refusal;
use tribune_state::acl::Denial;
use tribune_state::filter::FilterError;

use crate::msgpack::CodecError;

/// An agent answers its client with status 403 if an error begins with this.
pub const PERMISSION_DENIED: &str = tribune_state::acl::PERMISSION_DENIED;
pub const MUST_PROVIDE_SERVICE: &str = "Must provide service name";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// There is no leader, and nothing was written. A Consul agent recognises this error by its
    /// message and retries the call, so it must never be used for a write that may have been
    /// applied.
    #[error("{}", cause.as_deref().map_or(messages::NO_LEADER.to_owned(), messages::no_leader))]
    NoLeader { cause: Option<String> },
    /// The cluster is in standby, a mode in which it refuses writes. Nothing was written, so the
    /// agent may retry.
    #[error("{}", ClusterError::Standby)]
    Standby,
    #[error("leadership lost while committing log: the write may still have been applied")]
    LeadershipLost,
    /// The server implements some RPC methods by calling its own HTTP API, and that API has
    /// reported that there is no leader. It may have written something before the leader was lost.
    /// So this text differs from that of `NoLeader`, to keep the calling Consul agent from
    /// retrying.
    #[error("the cluster has no leader: the write may still have been applied")]
    Unconfirmed,
    #[error("the server is stopping: the write may still have been applied")]
    Stopping,
    /// The server is overloaded. A Consul agent recognises this error by the words "rate limit
    /// exceeded" in its message, and answers its HTTP client with status 429.
    #[error("RPC rate limit exceeded: {0}")]
    Busy(String),
    #[error("rpc: can't find service {0}")]
    UnknownService(String),
    #[error("rpc: can't find method {0}")]
    UnknownMethod(String),
    #[error("the arguments are larger than the limit of {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    #[error("{PERMISSION_DENIED}")]
    Denied,
    #[error("msgpack error: {0}")]
    Codec(#[from] CodecError),
    /// A Consul agent has asked for a TLS certificate for its node, and the server has refused to
    /// sign one. Normally an operator must fix the cause, for example by enabling
    /// `auto_encrypt.allow_tls` or by giving the agent a valid ACL token.
    #[error("{0}")]
    Uncertified(String),
    /// The server or the cluster is at fault, as with a full disk. `failure` describes that for
    /// `tribune status`.
    #[error("{text}")]
    Fault { text: String, failure: Box<Failure> },
    /// Any other error, with the text that Consul's servers use for it.
    #[error("{0}")]
    Failed(String),
}

impl RpcError {
    pub fn failed(text: impl Into<String>) -> RpcError {
        RpcError::Failed(text.into())
    }

    /// Converts an error response of the HTTP API to the error for a Consul agent's RPC call.
    ///
    /// Consul's agents retry a call if its error says that there is no leader. A failed write may
    /// already have been applied, so its error is reworded to prevent a retry. The error of a
    /// cluster in standby (a mode that refuses all writes) is left unchanged, because nothing was
    /// written and a retry is safe.
    pub fn of_route(reply: &tribune_http_server::Reply, is_write: bool) -> RpcError {
        let mut text = String::from_utf8_lossy(&reply.body).into_owned();
        if is_write {
            // Consul's agents retry every call whose error contains the exact text of
            // `messages::NO_LEADER`. This write may already have been applied, and a retry would
            // apply it twice. So say the same thing in different words, which the agents do not
            // recognise.
            text = text.replace(messages::NO_LEADER, "the cluster has no leader");
        }
        match RpcError::of_response(reply.status, reply.cause, text, reply.failure.clone()) {
            RpcError::NoLeader { .. } if is_write => RpcError::Unconfirmed,
            error => error,
        }
    }

    fn of_response(
        status: StatusCode,
        cause: Option<ErrorCause>,
        text: String,
        failure: Option<Box<Failure>>,
    ) -> RpcError {
        match cause {
            Some(ErrorCause::NoLeader) => RpcError::NoLeader { cause: None },
            Some(ErrorCause::LeadershipLost) => RpcError::LeadershipLost,
            Some(ErrorCause::Standby) => RpcError::Standby,
            Some(ErrorCause::Stopping) => RpcError::Stopping,
            None if status == StatusCode::TOO_MANY_REQUESTS => RpcError::Busy(text),
            None | Some(ErrorCause::MissingToken | ErrorCause::DiskFull) => match failure {
                Some(failure) if status.is_server_error() && !failure.cause.is_denial() => {
                    RpcError::Fault { text, failure }
                }
                _ => RpcError::Failed(text),
            },
        }
    }
}

impl From<HttpError> for RpcError {
    fn from(error: HttpError) -> RpcError {
        let failure = error.failure();
        RpcError::of_response(error.status, error.cause, error.text.into(), failure)
    }
}

impl From<ClusterError> for RpcError {
    fn from(error: ClusterError) -> RpcError {
        HttpError::from(error).into()
    }
}

impl From<Denial> for RpcError {
    fn from(denial: Denial) -> RpcError {
        RpcError::Failed(denial.to_string())
    }
}

impl From<Refusal> for RpcError {
    fn from(refusal: Refusal) -> RpcError {
        RpcError::Failed(refusal.to_string())
    }
}

impl From<FilterError> for RpcError {
    fn from(error: FilterError) -> RpcError {
        HttpError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(error: impl Into<HttpError>, is_write: bool) -> RpcError {
        RpcError::of_route(&error.into().into(), is_write)
    }

    #[test]
    fn a_write_that_may_be_applied_is_not_repeated() {
        let quoting = HttpError::internal(format!("failed to restore: {}", ClusterError::NoLeader));
        let lost = [
            ClusterError::LeadershipLost,
            ClusterError::NoLeader,
            ClusterError::Stopping,
        ];
        for error in lost.map(HttpError::from).into_iter().chain([quoting]) {
            let text = error_of(error, true).to_string();
            assert!(!text.contains(messages::NO_LEADER), "{text}");
        }
        assert_eq!(
            error_of(ClusterError::LeadershipLost, true),
            RpcError::LeadershipLost
        );
        assert_eq!(error_of(ClusterError::Standby, true), RpcError::Standby);
        assert_eq!(
            error_of(ClusterError::NoLeader, false),
            RpcError::NoLeader { cause: None }
        );
    }
}
