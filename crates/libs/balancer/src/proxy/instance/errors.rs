//! Why a request gets no response from an instance.

use crate::proxy::tally::FaultKind;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a request has no response. With `Broken` and all later variants, the instance may have
/// processed the request.
#[derive(Debug)]
pub enum SendError {
    /// The connection was already closed, so the request was not sent.
    NotSent,
    /// The request's head is larger than the instance accepts.
    TooLarge,
    /// The instance sent GOAWAY after serving earlier requests, and did not process this one.
    GoneAway(BoxError),
    /// The instance reports that it has not started to process the request.
    Refused(BoxError),
    /// The connection closed or failed during the request.
    Broken(BoxError),
    /// The instance cancelled the request, for example at its gRPC deadline.
    Cancelled(BoxError),
    /// Only this request's stream was reset, which may be the fault of the request itself.
    Reset(BoxError),
    /// The response is not valid.
    Invalid(BoxError),
    /// The client sent an incomplete or invalid request.
    Client(BoxError),
}

/// Why there is no connection to an instance.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0}")]
    Unreachable(String, FaultKind),
    /// This process has run out of file descriptors or ports, so the instance is not to blame.
    #[error("{0}")]
    Exhausted(String, FaultKind),
    #[error("it does not begin with HTTP/2: {0}")]
    NoHttp2(String),
}

impl ConnectError {
    pub fn kind(&self) -> FaultKind {
        match self {
            ConnectError::Unreachable(_, kind) | ConnectError::Exhausted(_, kind) => *kind,
            ConnectError::NoHttp2(_) => FaultKind::Other,
        }
    }
}
