//! Starts TLS on the connections of health checks. A server's certificate is verified with the
//! system's root certificates or the agent's own, unless the check sets `skip_verify`.

use std::sync::{Arc, OnceLock};

use rustls::ClientConfig;
use tokio_rustls::client::TlsStream;
use tribune_agent_core::TlsProbe;
use tribune_client::Cause;
use tribune_client::tls::{Credentials, shake};
pub use tribune_client::tls::{TlsError, TlsFiles};
use tribune_client::wire::Stream;

/// The TLS settings that all health checks share.
#[derive(Debug, Default)]
pub(super) struct Trust {
    credentials: Credentials,
    /// The name that a checked server's certificate must contain, from the agent's TLS settings. It
    /// is empty if not configured. Each check can override it.
    server_name: String,
    /// A configuration for each combination of `skip_verify` and HTTP/2, built when it is first
    /// used.
    configs: Configs,
}

#[derive(Debug, Default)]
struct Configs {
    verified: OnceLock<Arc<ClientConfig>>,
    verified_h2: OnceLock<Arc<ClientConfig>>,
    unverified: OnceLock<Arc<ClientConfig>>,
    unverified_h2: OnceLock<Arc<ClientConfig>>,
}

/// The ALPN protocol name of HTTP/2.
const ALPN_H2: &[u8] = b"h2";

impl Trust {
    /// Loads the agent's own certificates and key.
    pub fn load(files: &TlsFiles) -> Result<Trust, TlsError> {
        let server_name = files.server_name.clone().unwrap_or_default();
        Ok(Trust {
            credentials: Credentials::load(files)?,
            server_name,
            ..Trust::default()
        })
    }

    /// Starts TLS on a connection to `host`. If `is_h2` is set, the handshake offers HTTP/2.
    pub async fn wrap(
        &self,
        stream: Box<dyn Stream>,
        host: &str,
        settings: &TlsProbe,
        is_h2: bool,
    ) -> Result<TlsStream<Box<dyn Stream>>, Cause> {
        // The first of these names that is not empty is the one that the server must have.
        let names = [settings.server_name.as_str(), &self.server_name, host];
        shake(self.config(settings.skip_verify, is_h2), &names, stream).await
    }

    pub fn config(&self, skip_verify: bool, is_h2: bool) -> Arc<ClientConfig> {
        let cached = match (skip_verify, is_h2) {
            (false, false) => &self.configs.verified,
            (false, true) => &self.configs.verified_h2,
            (true, false) => &self.configs.unverified,
            (true, true) => &self.configs.unverified_h2,
        };
        cached
            .get_or_init(|| self.build_config(skip_verify, is_h2))
            .clone()
    }

    fn build_config(&self, skip_verify: bool, is_h2: bool) -> Arc<ClientConfig> {
        let (mut config, roots_error) = self.credentials.client_config(!skip_verify);
        if let Some(error) = roots_error {
            tracing::warn!(
                %error,
                "no root certificates for TLS checks: no certificate is trusted"
            );
        }
        if is_h2 {
            config.alpn_protocols = vec![ALPN_H2.to_vec()];
        }
        Arc::new(config)
    }
}
