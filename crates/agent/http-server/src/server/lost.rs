//! Describes the connections that a server cannot serve, and decides when to warn about them.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::clients::ConnectionLimit;

/// A server that is overloaded loses many connections, but warns at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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

/// Remembers when a server last warned about a lost connection.
#[derive(Default)]
pub(super) struct LossWarnings {
    last_at: Mutex<Option<Instant>>,
}

impl LossWarnings {
    /// Returns true if the server should warn now, and then starts the next interval.
    pub fn is_due(&self, lost: &LostConnection) -> bool {
        // The handshake logs its own failures.
        if matches!(lost, LostConnection::CertificateRefused { .. }) {
            return false;
        }
        let mut last_at = self.last_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_server_warns_once_a_minute() {
        let refused = LostConnection::OverLimit {
            limit: ConnectionLimit::Total,
            client: "127.0.0.1:1".parse().unwrap(),
        };
        let failed = LostConnection::NotAccepted(std::io::ErrorKind::OutOfMemory.into());
        let warnings = LossWarnings::default();
        for lost in [&refused, &failed] {
            assert!(warnings.is_due(lost));
            assert!(!warnings.is_due(&refused) && !warnings.is_due(&failed));
            tokio::time::advance(WARNING_INTERVAL).await;
        }
    }
}
