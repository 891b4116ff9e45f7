//! The settings of the handshakes that a front door makes with its clients.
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

/// What a CA offers when it validates by TLS. Source: RFC 8737, section 6.2.
pub(super) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// The files and the settings for TLS, before they are in force.
pub(crate) struct PreparedTls {
    files: LoadedFiles,
    open: Template,
    asking: Option<(Arc<ClientVerifier>, Template)>,
}

/// A configuration that lacks only its certificates.
struct Template {
    config: ServerConfig,
    resumption: Resumption,
}

pub(crate) struct ServerTls {
    /// For handshakes that ask for no client certificate.
    pub(super) open: Configs,
    /// None without `client_ca_file`.
    pub(super) asking: Option<(Arc<ClientVerifier>, Configs)>,
}

#[derive(Clone)]
pub(super) struct Configs {
    pub http: Arc<ServerConfig>,
    /// It agrees on no protocol, because only the instance knows one.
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
    /// None if the settings have no certificates.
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
        let mut asking = None;
        if let Some(file) = &settings.client_ca_file {
            let found = roots(&TlsFiles {
                ca_file: Some(file.into()),
                ..TlsFiles::default()
            })?;
            let found = found.filter(|roots| !roots.is_empty());
            let found = found.ok_or_else(|| TlsSetupError::NoClientCa(file.clone()))?;
            let cas = ClientVerifier::new(found, provider().signature_verification_algorithms);
            let cas = Arc::new(cas.with_required(settings.requires_client_certificate));
            asking = Some((cas.clone(), Template::new(Some(cas))?));
        }
        Ok(Some(PreparedTls {
            files: files.load()?,
            open: Template::new(None)?,
            asking,
        }))
    }
}

impl ServerTls {
    /// Gives the files to the store. Clients can resume the sessions of the earlier settings.
    pub fn activate(
        prepared: Option<PreparedTls>,
        store: &Arc<CertificateStore>,
        earlier: Option<&ServerTls>,
    ) -> Option<Arc<ServerTls>> {
        let Some(PreparedTls {
            files,
            mut open,
            asking,
        }) = prepared
        else {
            store.use_files(LoadedFiles::default());
            return None;
        };
        store.use_files(files);
        if let Some(earlier) = earlier {
            open.resumption = earlier.open.resumption.clone();
        }
        let asking = asking.map(|(cas, template)| {
            let same = earlier.and_then(|earlier| earlier.asking.clone());
            same.filter(|(known, _)| known.is_like(&cas))
                .unwrap_or_else(|| (cas, template.with(store)))
        });
        Some(Arc::new(ServerTls {
            open: open.with(store),
            asking,
        }))
    }
}

impl Template {
    fn new(cas: Option<Arc<ClientVerifier>>) -> Result<Template, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions()?;
        let builder = match cas {
            Some(cas) => builder.with_client_cert_verifier(cas),
            None => builder.with_no_client_auth(),
        };
        let config = builder.with_cert_resolver(Arc::<CertificateStore>::default());
        Ok(Template {
            config,
            resumption: Resumption::new()?,
        })
    }

    fn with(self, store: &Arc<CertificateStore>) -> Configs {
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

/// For the handshake that answers a challenge, which leaves no session behind.
pub(super) fn challenge_config(key: Arc<CertifiedKey>) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![ACME_PROTOCOL.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
