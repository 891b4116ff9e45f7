//! The ways in which a balanced request can fail.

/// What the balancer has observed about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The catalog has no instance that the settings select.
    NoInstance,
    /// The service has instances, but none of them is healthy.
    NoHealthyInstance,
    /// The balancer has not been able to read the instances, or is not allowed to.
    InstancesUnread,
    /// Every instance has reached its limit of concurrent requests.
    AtLimit,
    ConnectionRefused,
    /// The network has no route to the instance.
    Unreachable,
    /// Connecting or waiting for the response took too long, for the balancer or for its client.
    TimedOut,
    /// The instance ended the connection or the request without a complete response.
    ConnectionLost,
    /// The TLS handshake with the instance failed.
    Tls,
    /// One end of a TLS handshake has found the other's certificate expired, or not valid yet.
    CertificateOutOfDate,
    /// This process has no file descriptor left.
    TooManyOpenFiles,
    /// The instance, or an authentication service, responded with this status.
    Status(u16),
    /// The route is closed, because its definition is not valid.
    InvalidRoute,
    Other,
}
