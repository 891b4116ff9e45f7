//! Describes the connections that a server cannot serve, and decides when to warn about them.

use std::net::SocketAddr;
use std::time::Duration;

use tribune_base::warning_pace::WarningPace;

use crate::clients::ConnectionLimit;

/// The shortest time between two warnings of the same kind.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why a server has not served a connection.
#[derive(Debug, thiserror::Error)]
pub enum LostConnection {
    /// The connection from `client` would have exceeded a limit.
    #[error("refused an HTTP connection from {}: {limit}", client.ip().to_canonical())]
    OverLimit {
        limit: ConnectionLimit,
        client: SocketAddr,
    },
    #[error("cannot accept HTTP connections: {0}")]
    NotAccepted(std::io::Error),
    /// The TLS handshake with `client` failed because of a certificate.
    #[error("an HTTPS connection from {} has failed: {error}", client.ip().to_canonical())]
    CertificateRefused {
        error: rustls::Error,
        client: SocketAddr,
    },
}

/// Paces the warnings about each kind of lost connection separately, so that a frequent kind does
/// not hide another. Refused certificates get no warning here, because the handshake logs them.
pub struct LossWarnings {
    client_limit: WarningPace,
    total_limit: WarningPace,
    not_accepted: WarningPace,
}

impl Default for LossWarnings {
    fn default() -> LossWarnings {
        LossWarnings {
            client_limit: WarningPace::new(WARNING_INTERVAL),
            total_limit: WarningPace::new(WARNING_INTERVAL),
            not_accepted: WarningPace::new(WARNING_INTERVAL),
        }
    }
}

impl LossWarnings {
    /// Returns true if the server should warn now. If so, the next interval starts.
    pub fn claim(&self, lost: &LostConnection) -> bool {
        match lost {
            LostConnection::OverLimit { limit, .. } => match limit {
                ConnectionLimit::PerClient => self.client_limit.claim(),
                ConnectionLimit::Total => self.total_limit.claim(),
            },
            LostConnection::NotAccepted(_) => self.not_accepted.claim(),
            LostConnection::CertificateRefused { .. } => false,
        }
    }
}
