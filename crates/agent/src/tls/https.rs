//! The TLS settings of HTTPS, made from the configuration's files.
//! Invariant: the settings work: a key that does not fit its certificate is refused here.
//!
//! Source: Consul 2.1 documentation, "TLS parameters", "Agent configuration reference" `tls`.

use std::fmt::Display;
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tribune_client::tls::{TlsFiles, identity, roots};
use tribune_config::{TlsListener, tls_provider};
use tribune_runtime::tls::OwnCertificate;

use super::versions;
use crate::Failure;

/// `name` is the block of the configuration, such as `https`.
///
/// Without a certificate in its files it shows `automatic`. While there is none, it listens and
/// refuses every client, as Consul does: a reload may bring one.
///
/// # Errors
/// If a file cannot be read, or the files do not fit together.
pub fn server(
    listener: &TlsListener,
    name: &'static str,
    automatic: &Arc<OwnCertificate>,
) -> Result<Arc<ServerConfig>, Failure> {
    let (provider, files) = (Arc::new(tls_provider(listener, name)?), TlsFiles::from(listener));
    let unfit = |error: &dyn Display| format!("TLS for {name}: {error}");
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(versions(&listener.version_min));
    let builder = builder.map_err(|error| unfit(&error))?;
    let builder = if listener.verify_incoming {
        let roots = roots(&files)?.unwrap_or_else(RootCertStore::empty);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
        builder.with_client_cert_verifier(verifier.map_err(|error| unfit(&error))?)
    } else {
        builder.with_no_client_auth()
    };
    let mut config = match identity(&files)? {
        None => builder.with_cert_resolver(automatic.clone()),
        Some((chain, key)) => {
            builder.with_single_cert(chain, key).map_err(|error| unfit(&error))?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
