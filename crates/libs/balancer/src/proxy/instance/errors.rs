//! Why a request gets no response from an instance.

use std::error::Error;
use std::io::{self, ErrorKind};

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tribune_os::posix::Errno;

use crate::proxy::tally::FaultKind;

pub type BoxError = Box<dyn Error + Send + Sync>;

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

/// Classifies the error of a connection that could not be opened.
pub fn fault_kind(error: &io::Error) -> FaultKind {
    if let Some(kind) = tls_fault_kind(error) {
        return kind;
    }
    if let Some(Errno::MFILE | Errno::NFILE) = Errno::from_io_error(error) {
        return FaultKind::TooManyOpenFiles;
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => FaultKind::ConnectionRefused,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => FaultKind::Unreachable,
        ErrorKind::TimedOut => FaultKind::TimedOut,
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => FaultKind::ConnectionLost,
        _ => FaultKind::Other,
    }
}

/// Classifies the error of an open connection. In TLS 1.3, this may still be a failed handshake,
/// because the client learns only at its first read that its certificate was rejected.
pub fn fault_kind_of_break(error: &(dyn Error + 'static)) -> FaultKind {
    let mut chain = std::iter::successors(Some(error), |&error| error.source());
    chain
        .find_map(|error| tls_fault_kind(error.downcast_ref()?))
        .unwrap_or(FaultKind::ConnectionLost)
}

/// Describes the error of a connection that could not be opened.
pub fn describe(error: &io::Error) -> String {
    match tls_error(error) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            format!("it does not speak TLS: {error}")
        }
        _ => error.to_string(),
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns `None` if the error does not come from TLS.
fn tls_fault_kind(error: &io::Error) -> Option<FaultKind> {
    Some(match tls_error(error)? {
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired)
        | rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => FaultKind::CertificateOutOfDate,
        _ => FaultKind::Tls,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::http1::Http1Error;

    #[test]
    fn a_certificate_that_is_rejected_after_the_handshake_is_not_a_lost_connection() {
        let alert = |description| io::Error::other(rustls::Error::AlertReceived(description));
        for (error, expected) in [
            (alert(AlertDescription::UnknownCA), FaultKind::Tls),
            (
                alert(AlertDescription::CertificateExpired),
                FaultKind::CertificateOutOfDate,
            ),
            (ErrorKind::ConnectionReset.into(), FaultKind::ConnectionLost),
        ] {
            assert_eq!(fault_kind_of_break(&Http1Error::Io(error)), expected);
        }
    }
}
