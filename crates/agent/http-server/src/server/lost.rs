//! Describes the connections that a server cannot serve, and decides when to warn about them.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::clients::ConnectionLimit;

/// A server that is overloaded loses many connections, but warns at most this often.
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

/// Remembers when a server last warned about each kind of lost connection, so that a frequent kind
/// does not hide another.
#[derive(Default)]
pub struct LossWarnings {
    client_limit_at: Mutex<Option<Instant>>,
    total_limit_at: Mutex<Option<Instant>>,
    not_accepted_at: Mutex<Option<Instant>>,
}

impl LossWarnings {
    /// Returns true if the server should warn now, and then starts the next interval.
    pub fn claim(&self, lost: &LostConnection) -> bool {
        let warned_at = match lost {
            LostConnection::OverLimit { limit, .. } => match limit {
                ConnectionLimit::PerClient => &self.client_limit_at,
                ConnectionLimit::Total => &self.total_limit_at,
            },
            LostConnection::NotAccepted(_) => &self.not_accepted_at,
            // The handshake logs its own failures.
            LostConnection::CertificateRefused { .. } => return false,
        };
        let mut warned_at = warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }
}
