//! Why a request gets no response from an instance.

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a request has no answer. From `Broken` on, it may have been carried out.
#[derive(Debug)]
pub enum SendError {
    /// The connection had ended before.
    NotSent,
    /// Its head is longer than the instance accepts.
    TooLarge,
    /// The instance closes the connection after earlier requests, and did not get to this one.
    GoneAway(BoxError),
    /// The instance says that it has not begun with it.
    Refused(BoxError),
    /// The connection has ended.
    Broken(BoxError),
    /// The instance has given the request up, as at its deadline.
    Cancelled(BoxError),
    /// Only this request has ended, which may be its own fault.
    Reset(BoxError),
    /// The response is not valid.
    Invalid(BoxError),
    /// The client did not send all of it, or not correctly.
    Client(BoxError),
}

/// Why there is no connection to an instance.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0}")]
    Unreachable(String),
    /// This process has no file or port left, so the instance is not to blame.
    #[error("{0}")]
    Exhausted(String),
    #[error("it does not begin with HTTP/2: {0}")]
    NoHttp2(String),
}
