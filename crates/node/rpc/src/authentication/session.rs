//! Remembers the terms on which a connection was opened. A later reload may forbid them, by
//! requiring TLS or removing the peer's CA. The connection then closes, and its dialler reconnects.

use std::future::pending;
use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use tribune_base::task::BoxFuture;
use tribune_pki::{PeerRole, PortTls, Purpose};

use crate::Stream;

/// The facts about one connection that decide whether new TLS settings still allow it.
#[derive(Debug)]
pub struct Session {
    /// For an accepted connection: what it is used for, and what the peer's certificate allows.
    /// `None` if this agent opened the connection.
    pub admitted: Option<(Purpose, PeerRole)>,
    /// The datacenter of the server that this agent dialled, if it is not the agent's own.
    pub(super) datacenter: Option<String>,
    /// The peer's certificates, or `None` if the connection does not use TLS.
    chain: Option<Vec<CertificateDer<'static>>>,
    /// When the connection was opened. After the TLS settings change, the peer's certificate is
    /// verified again as of this time. So a certificate that has expired in the meantime does not
    /// close the connection.
    began_at: UnixTime,
    settings: watch::Receiver<Arc<PortTls>>,
}

impl Session {
    /// Creates a session for an open connection. Whenever the TLS `settings` change, the session
    /// checks that they still allow the connection, for example that the peer's CA is still
    /// trusted.
    ///
    /// Pass the same receiver from which the settings for the handshake were read. A new receiver
    /// would miss a change that happened during the handshake.
    pub(super) fn new(
        stream: &Stream,
        settings: watch::Receiver<Arc<PortTls>>,
        admitted: Option<(Purpose, PeerRole)>,
    ) -> Session {
        let chain = stream.certificates().map(<[_]>::to_vec);
        Session {
            admitted,
            datacenter: None,
            chain,
            began_at: UnixTime::now(),
            settings,
        }
    }

    /// Runs `work`, the future that serves this connection. Stops it with an error if a change of
    /// the TLS settings forbids the connection.
    pub fn while_allowed(
        self,
        work: BoxFuture<'_, io::Result<()>>,
    ) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            tokio::select! {
                result = work => result,
                error = self.forbidden() => Err(error),
            }
        })
    }

    /// Waits until a change of the TLS settings forbids this connection.
    pub async fn forbidden(mut self) -> io::Error {
        while self.settings.changed().await.is_ok() {
            let tls = self.settings.borrow_and_update().clone();
            let chain = self.chain.as_deref();
            let is_allowed = match &self.admitted {
                // This agent has opened the connection, so the peer is a server.
                None => tls.trusts(chain, self.datacenter.as_deref(), self.began_at),
                // `PeerRole::Node` is given only to a client agent whose certificate is from the
                // cluster's built-in CA. That CA is not part of the TLS settings that were just
                // reloaded, so the connection may stay open.
                Some((_, PeerRole::Node(_))) => true,
                Some((purpose, _)) => {
                    let built_in_roots = &[];
                    tls.admit(chain, *purpose, self.began_at, built_in_roots)
                        .is_ok()
                }
            };
            if !is_allowed {
                return io::Error::other("the TLS settings have changed");
            }
        }
        // The sender of the TLS settings was dropped, so they will never change again. Nothing can
        // forbid the connection any more, so wait forever.
        pending().await
    }
}
