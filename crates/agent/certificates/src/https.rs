//! Builds the TLS settings of an HTTPS listener from the files in the configuration.
//!
//! Invariant: the settings are usable. A key that does not match its certificate is refused here.
//!
//! Source: Consul 2.1 documentation, "TLS parameters", "Agent configuration reference" `tls`.

use std::fmt::Display;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use tribune_base::Failure;
use tribune_client::tls::{TlsFiles, certified, identity, roots};
use tribune_config::{TlsListener, tls_provider};
use tribune_pki::{ClientVerifier, OwnCertificate};

use super::versions;

/// Builds the TLS settings of a listener. `name` is its configuration block, such as `https`.
///
/// If no certificate file is configured, the listener presents `automatic`, the certificate that
/// the agent gets from the servers through `auto_encrypt`. Having no certificate at all is not an
/// error, because a reload may still supply one. Until then every handshake fails.
///
/// # Errors
/// If a file cannot be read, or the files do not match each other.
pub fn server(
    listener: &TlsListener,
    name: &'static str,
    automatic: &Arc<OwnCertificate>,
) -> Result<Arc<ServerConfig>, Failure> {
    let provider = Arc::new(tls_provider(listener, name)?);
    let files = TlsFiles::from(listener);
    let describe = |error: &dyn Display| format!("TLS for {name}: {error}");
    let with_versions = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions(&listener.version_min))
        .map_err(|error| describe(&error))?;
    let with_client_auth = if listener.verify_incoming {
        let roots = roots(&files)?
            .filter(|roots| !roots.is_empty())
            .ok_or_else(|| describe(&"ca_file and ca_path contain no certificate"))?;
        let verifier = ClientVerifier::new(roots, provider.signature_verification_algorithms);
        with_versions.with_client_cert_verifier(Arc::new(verifier))
    } else {
        with_versions.with_no_client_auth()
    };
    let mut config = match identity(&files)? {
        None => with_client_auth.with_cert_resolver(automatic.clone()),
        Some(identity) => {
            let configured = SingleCertAndKey::from(certified(&identity)?);
            with_client_auth.with_cert_resolver(Arc::new(configured))
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(Arc::new(config))
}
