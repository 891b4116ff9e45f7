//! The settings for the TLS handshakes between an edge proxy and its clients.
//!
//! Loading has two steps. `PreparedTls::load` reads the files and may fail. It builds a `Template`
//! for handshakes with client certificates, and one for those without. `ServerTls::activate` cannot
//! fail: it adds the certificate store, which turns each `Template` into `Configs`.
//!
//! Invariant: a session is resumed only under the client CAs that it began with.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tribune_cert_store::{CertificateStore, FilePair, Files, LoadedFiles, Resumption, StoreError};
use tribune_client::tls::{TlsError, TlsFiles, provider, roots};
use tribune_pki::ClientVerifier;
use tribune_routes::settings::{CertificateFiles, TlsSettings};

/// The ALPN protocol that a CA offers for a TLS-ALPN-01 challenge. Source: RFC 8737, section 6.2.
pub(crate) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// TLS settings and certificate files that have been loaded, but not activated yet.
pub(crate) struct PreparedTls {
    files: LoadedFiles,
    without_client_auth: Template,
    with_client_auth: Option<(Arc<ClientVerifier>, Template)>,
}

/// A TLS server configuration that is complete except for its certificate store.
struct Template {
    config: ServerConfig,
    resumption: Resumption,
}

/// The TLS configurations that are in effect.
pub(crate) struct ServerTls {
    /// The configurations for handshakes that do not ask for a client certificate.
    pub(crate) without_client_auth: Configs,
    /// The client CAs, and the configurations for handshakes that ask for a client certificate.
    /// This is `None` unless `client_ca_file` is set.
    pub(crate) with_client_auth: Option<(Arc<ClientVerifier>, Configs)>,
}

#[derive(Clone)]
pub(crate) struct Configs {
    pub http: Arc<ServerConfig>,
    /// The usual configuration for TCP routes. It negotiates no ALPN protocol, because only the
    /// instance knows which protocol it speaks.
    pub tcp: Arc<ServerConfig>,
    resumption: Resumption,
}

#[derive(Debug, thiserror::Error)]
pub enum TlsSetupError {
    #[error(transparent)]
    Certificates(#[from] StoreError),
    #[error(transparent)]
    ClientCas(#[from] TlsError),
    #[error("client_ca_file {0:?} contains no certificate")]
    NoClientCa(String),
    #[error(transparent)]
    Cryptography(#[from] rustls::Error),
}

impl PreparedTls {
    /// Loads the certificates and the client CAs. Returns `None` if no certificates are configured.
    pub fn load(settings: &TlsSettings) -> Result<Option<PreparedTls>, TlsSetupError> {
        if !settings.has_certificates() {
            return Ok(None);
        }
        let pair = |files: &CertificateFiles| FilePair {
            cert_file: PathBuf::from(&files.cert_file),
            key_file: PathBuf::from(&files.key_file),
        };
        let files = Files {
            pairs: settings.certificates.iter().map(pair).collect(),
            directory: settings.certificate_dir.as_ref().map(PathBuf::from),
        };
        let mut with_client_auth = None;
        if let Some(file) = &settings.client_ca_file {
            let ca_roots = roots(&TlsFiles {
                ca_file: Some(file.into()),
                ..TlsFiles::default()
            })?
            .filter(|store| !store.is_empty())
            .ok_or_else(|| TlsSetupError::NoClientCa(file.clone()))?;
            let algorithms = provider().signature_verification_algorithms;
            let verifier = Arc::new(
                ClientVerifier::new(ca_roots, algorithms)
                    .with_required(settings.requires_client_certificate),
            );
            with_client_auth = Some((verifier.clone(), Template::new(Some(verifier))?));
        }
        let no_verifier = None;
        Ok(Some(PreparedTls {
            files: files.load()?,
            without_client_auth: Template::new(no_verifier)?,
            with_client_auth,
        }))
    }
}

impl ServerTls {
    /// Puts prepared settings into effect, and hands their certificate files to the store. Clients
    /// can still resume the sessions that they began under the `earlier` settings.
    pub fn activate(
        prepared: Option<PreparedTls>,
        store: &Arc<CertificateStore>,
        earlier: Option<&ServerTls>,
    ) -> Option<Arc<ServerTls>> {
        let Some(PreparedTls {
            files,
            mut without_client_auth,
            with_client_auth,
        }) = prepared
        else {
            store.use_files(LoadedFiles::default());
            return None;
        };
        store.use_files(files);
        // When the configuration is reloaded, clients should still be able to resume their TLS
        // sessions. A session without a client certificate does not depend on which client CAs are
        // trusted. So always take over the state for resuming those sessions from the previous
        // settings, `earlier`.
        if let Some(earlier) = earlier {
            without_client_auth.resumption = earlier.without_client_auth.resumption.clone();
        }
        let with_client_auth = with_client_auth.map(|(verifier, template)| {
            // After a reload of the configuration, a TLS session with a client certificate may be
            // resumed only if the trusted client CAs are unchanged. In that case, reuse the rustls
            // configurations from before the reload, which hold the state for resuming sessions.
            // Otherwise build new ones.
            match earlier.and_then(|earlier| earlier.with_client_auth.clone()) {
                Some((earlier_verifier, configs)) if earlier_verifier.is_like(&verifier) => {
                    (earlier_verifier, configs)
                }
                _ => (verifier, template.complete(store)),
            }
        });
        Some(Arc::new(ServerTls {
            without_client_auth: without_client_auth.complete(store),
            with_client_auth,
        }))
    }
}

impl Template {
    /// Builds a configuration that asks clients for a certificate only if there is a `verifier`.
    fn new(verifier: Option<Arc<ClientVerifier>>) -> Result<Template, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions()?;
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        // The rustls builder requires a source of certificates, but the real certificate store is
        // not available until the configuration is activated. Use an empty store as a placeholder,
        // which `Template::complete` replaces.
        let config = builder.with_cert_resolver(Arc::<CertificateStore>::default());
        Ok(Template {
            config,
            resumption: Resumption::new()?,
        })
    }

    /// Builds the final TLS configurations, one for HTTP routes and one for TCP routes. Both take
    /// their certificates from `store`.
    fn complete(self, store: &Arc<CertificateStore>) -> Configs {
        let Template {
            mut config,
            resumption,
        } = self;
        config.cert_resolver = store.clone();
        resumption.enable(&mut config);
        let tcp = Arc::new(config.clone());
        config.alpn_protocols = tribune_balancer::proxy::http_protocols();
        Configs {
            http: config.into(),
            tcp,
            resumption,
        }
    }
}

/// Builds the configuration for a handshake that answers a TLS-ALPN-01 challenge. Such a handshake
/// creates no resumable session.
pub(crate) fn challenge_config(key: Arc<CertifiedKey>) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![ACME_PROTOCOL.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
