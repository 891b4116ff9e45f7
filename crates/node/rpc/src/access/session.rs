//! What was agreed when a connection began. A reload may forbid that later: plain text, or the CA
//! of the peer. The connection then ends, and its dialler opens a new one.

use std::future::pending;
use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use tribune_base::task::BoxFuture;
use tribune_pki::{PeerRole, PortTls, Purpose};

use crate::Stream;

#[derive(Debug)]
pub struct Session {
    /// What the peer may do; none if this agent has dialled.
    pub admitted: Option<(Purpose, PeerRole)>,
    /// That of the dialled server, if it is another one.
    pub(super) datacenter: Option<String>,
    chain: Option<Vec<CertificateDer<'static>>>,
    /// A certificate that has expired since does not end the connection.
    began_at: UnixTime,
    settings: watch::Receiver<Arc<PortTls>>,
}

impl Session {
    /// `settings` has seen the value with which the connection began.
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

    /// Runs the work of the connection until it ends, or the settings forbid the connection.
    pub fn while_allowed(
        self,
        work: BoxFuture<'_, io::Result<()>>,
    ) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            tokio::select! {
                ended = work => ended,
                error = self.forbidden() => Err(error),
            }
        })
    }

    /// Returns once the settings do not allow the connection any more.
    pub async fn forbidden(mut self) -> io::Error {
        while self.settings.changed().await.is_ok() {
            let tls = self.settings.borrow_and_update().clone();
            let chain = self.chain.as_deref();
            let is_allowed = match &self.admitted {
                None => tls.trusts(chain, self.datacenter.as_deref(), self.began_at),
                Some((_, PeerRole::Node(_))) => true,
                Some((purpose, _)) => tls.admit(chain, *purpose, self.began_at, &[]).is_ok(),
            };
            if !is_allowed {
                return io::Error::other("the TLS settings have changed");
            }
        }
        pending().await
    }
}
