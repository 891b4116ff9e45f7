//! TLS of checks. It trusts the system's roots or the agent's own, or every certificate if a check
//! says so.

use std::sync::{Arc, OnceLock};

use rustls::ClientConfig;
use tokio_rustls::client::TlsStream;
use tribune_agent_core::TlsProbe;
use tribune_client::Cause;
use tribune_client::tls::{Credentials, shake};
pub use tribune_client::tls::{TlsError, TlsFiles};
use tribune_client::wire::Stream;

/// The TLS settings of all probes.
#[derive(Debug, Default)]
pub(super) struct Trust {
    credentials: Credentials,
    server_name: String,
    /// One for each combination of verification and HTTP/2, made at first use.
    configs: [OnceLock<Arc<ClientConfig>>; 4],
}

/// The name of HTTP/2 in a handshake.
const ALPN_H2: &[u8] = b"h2";

impl Trust {
    /// Reads the agent's own files.
    pub fn load(files: &TlsFiles) -> Result<Trust, TlsError> {
        let server_name = files.server_name.clone().unwrap_or_default();
        Ok(Trust {
            credentials: Credentials::load(files)?,
            server_name,
            ..Trust::default()
        })
    }

    /// Starts TLS on a connection to `host`, for HTTP/2 or for anything else.
    pub async fn wrap(
        &self,
        stream: Box<dyn Stream>,
        host: &str,
        settings: &TlsProbe,
        is_h2: bool,
    ) -> Result<TlsStream<Box<dyn Stream>>, Cause> {
        let names = [settings.server_name.as_str(), &self.server_name, host];
        shake(self.config(settings.skip_verify, is_h2), &names, stream).await
    }

    pub fn config(&self, skip_verify: bool, is_h2: bool) -> Arc<ClientConfig> {
        let make = || {
            let (mut config, unread) = self.credentials.client_config(!skip_verify);
            if let Some(error) = unread {
                tracing::warn!(
                    %error,
                    "no root certificates for TLS checks: no certificate is trusted"
                );
            }
            if is_h2 {
                config.alpn_protocols = vec![ALPN_H2.to_vec()];
            }
            Arc::new(config)
        };
        let number = usize::from(skip_verify) + 2 * usize::from(is_h2);
        self.configs
            .get(number)
            .map_or_else(make, |cell| cell.get_or_init(make).clone())
    }
}
