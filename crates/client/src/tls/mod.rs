//! TLS of clients: which roots they trust and which certificate they present. The agent's checks
//! and the commands use it alike.

mod any_server;
#[cfg(any(test, not(feature = "ring")))]
mod basic;
pub mod chain;
mod constraints;
#[cfg(feature = "curves")]
mod curves;
mod der;
mod fields;
mod named_server;
mod provider;
mod system_roots;

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use self::any_server::AnyServer;
pub use self::fields::{readable, reissue};
pub use self::provider::provider;
use crate::error::{Cause, ErrorKind, is_tls};

/// Files for TLS. By default the system's roots are trusted and no certificate is presented.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let tls_files = TlsFiles { ca_file: Some("ca.pem".into()), ..TlsFiles::default() };
/// let config = Config { tls_files, ..Config::new("https://10.0.0.1:8501") };
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// A bundle of roots.
    pub ca_file: Option<PathBuf>,
    /// A folder of such bundles.
    pub ca_path: Option<PathBuf>,
    /// The certificate to present.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The name that the server's certificate must have, if it is not that of the host.
    pub server_name: Option<String>,
}

/// Why files cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}, for TLS: {why}")]
pub struct TlsError {
    path: PathBuf,
    why: String,
}

impl TlsError {
    fn new(path: &Path, why: impl ToString) -> TlsError {
        TlsError {
            path: path.to_owned(),
            why: why.to_string(),
        }
    }
}

/// The content of [`TlsFiles`].
#[derive(Debug, Default)]
pub struct Credentials {
    roots: Option<RootCertStore>,
    identity: Option<Identity>,
}

impl Credentials {
    /// Trusts the certificates in a string, or the system's if it is empty. None if it is
    /// neither.
    pub fn trusting(pem: &str) -> Option<Credentials> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            roots.add(certificate.ok()?).ok()?;
        }
        let roots = Some(roots).filter(|roots| !roots.is_empty());
        (roots.is_some() || pem.is_empty()).then_some(Credentials {
            roots,
            identity: None,
        })
    }

    /// The same with the certificate to present from these files.
    ///
    /// # Errors
    /// As [`Credentials::load`].
    #[cfg(feature = "internals")]
    pub fn with_identity(self, files: &TlsFiles) -> Result<Credentials, TlsError> {
        Ok(Credentials {
            identity: identity(files)?,
            ..self
        })
    }

    /// The same with the certificate and the key in a string, unless it is blank. None if they are
    /// invalid.
    #[cfg(feature = "internals")]
    pub fn with_pem_identity(mut self, pem: &str) -> Option<Credentials> {
        if !pem.trim().is_empty() {
            let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
                .flatten()
                .collect();
            certified(
                self.identity
                    .insert((chain, PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?)),
            )
            .ok()?;
        }
        Some(self)
    }

    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read or holds something else, or the key does not fit the certificate.
    pub fn load(files: &TlsFiles) -> Result<Credentials, TlsError> {
        Ok(Credentials {
            roots: roots(files)?,
            identity: identity(files)?,
        })
    }

    /// The settings of a connection; with `verify` false any certificate is accepted. If the
    /// system's roots are needed and cannot be read, no server is trusted, and the error says why.
    pub fn client_config(&self, verify: bool) -> (ClientConfig, Option<TlsError>) {
        let mut unread = None;
        let mut roots = || {
            let configured = self.roots.clone().map(Ok);
            configured
                .unwrap_or_else(system_roots::load)
                .unwrap_or_else(|error| {
                    unread = Some(error);
                    RootCertStore::empty()
                })
        };
        let provider = provider();
        let provider = if verify {
            provider
        } else {
            any_server::with_all_curves(&provider)
        };
        let builder = ClientConfig::builder_with_provider(provider);
        #[expect(
            clippy::expect_used,
            reason = "each provider has suites for these versions"
        )]
        let builder = builder
            .with_safe_default_protocol_versions()
            .expect("the default versions");
        let builder = if verify {
            let provider = builder.crypto_provider().clone();
            match self
                .roots
                .as_ref()
                .and_then(|roots| named_server::verifier(roots, provider))
            {
                Some(verifier) => builder
                    .dangerous()
                    .with_custom_certificate_verifier(verifier),
                None => builder.with_root_certificates(roots()),
            }
        } else {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyServer::default()))
        };
        // `identity` has checked that the key fits.
        let own = self
            .identity
            .as_ref()
            .and_then(|identity| certified(identity).ok());
        let config = match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        (config, unread)
    }
}

/// Starts TLS on a connection. The server must have the first of `names` that is not empty.
///
/// # Errors
/// The name is not valid, or the handshake fails.
pub async fn shake<S>(
    config: Arc<ClientConfig>,
    names: &[&str],
    stream: S,
) -> Result<TlsStream<S>, Cause>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let name = names
        .iter()
        .find(|name| !name.is_empty())
        .copied()
        .unwrap_or_default();
    let invalid = |error| {
        Cause::new(
            ErrorKind::Tls,
            format!("tls: invalid server name {name:?}"),
            error,
        )
    };
    let name = ServerName::try_from(name.to_owned()).map_err(invalid)?;
    let connector = TlsConnector::from(config);
    let failed = |error: std::io::Error| {
        let kind = if is_tls(&error) {
            ErrorKind::Tls
        } else {
            ErrorKind::Disconnected
        };
        Cause::new(kind, format!("tls: {error}"), error)
    };
    connector.connect(name, stream).await.map_err(failed)
}

/// The settings of a client of the agent's API.
///
/// # Errors
/// As [`Credentials::load`], and if the system's roots are needed and cannot be read.
pub(crate) fn config_of_api(files: &TlsFiles, verify: bool) -> Result<ClientConfig, TlsError> {
    let (config, unread) = Credentials::load(files)?.client_config(verify);
    unread.map_or(Ok(config), Err)
}

/// The roots of the files; none if the files name none.
///
/// # Errors
/// One cannot be read, or holds something else.
pub fn roots(files: &TlsFiles) -> Result<Option<RootCertStore>, TlsError> {
    let mut bundles: Vec<PathBuf> = files.ca_file.iter().cloned().collect();
    if let Some(folder) = &files.ca_path {
        let failed = |error| TlsError::new(folder, error);
        for entry in fs::read_dir(folder).map_err(failed)? {
            bundles.push(entry.map_err(failed)?.path());
        }
    }
    if bundles.is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for path in bundles.iter().filter(|path| !path.is_dir()) {
        for certificate in certificates(path)? {
            roots
                .add(certificate)
                .map_err(|error| TlsError::new(path, error))?;
        }
    }
    Ok(Some(roots))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<_, _>>();
    all.map_err(|error| not_pem(path, &error))
}

/// The content of a file for TLS, or of a pipe that the shell has opened for this process.
///
/// # Errors
/// It cannot be read, is too long, or is a named pipe or a device, which may never end.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |error| TlsError::new(path, error);
    let is_open = tribune_os::files::is_descriptor_path(path) || path == Path::new("/dev/null");
    if !fs::metadata(path).map_err(failed)?.is_file() && !is_open {
        return Err(TlsError::new(path, "it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let file = fs::File::open(path).map_err(failed)?;
    if file
        .take(PEM_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)? as u64
        > PEM_BYTES_MAX
    {
        return Err(TlsError::new(
            path,
            format!("it is larger than {PEM_BYTES_MAX} bytes"),
        ));
    }
    // Joined files have a byte-order mark each, and text from YAML is indented.
    let Ok(text) = tribune_api::text::read(&bytes) else {
        return Ok(bytes);
    };
    let lines = text
        .lines()
        .map(|line| line.trim_matches(['\u{feff}', ' ', '\t']));
    Ok(String::from_iter(lines.flat_map(|line| [line, "\n"])).into())
}

/// The bundle of all public roots has a quarter of a MiB.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// The parser's own text may quote a line, and a key may be on one line.
fn not_pem(path: &Path, error: &pem::Error) -> TlsError {
    match error {
        pem::Error::NoItemsFound => TlsError::new(
            path,
            "it contains no key: it must be PEM, not DER or PKCS #12",
        ),
        _ => TlsError::new(path, "it is not in PEM form: check its line breaks"),
    }
}

/// The certificate's chain and its key, which must fit.
pub type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The certificate to show; none if the files name none.
///
/// # Errors
/// One cannot be read, holds something else, or the key does not fit the certificate.
pub fn identity(files: &TlsFiles) -> Result<Option<Identity>, TlsError> {
    let (Some(cert_file), Some(key_file)) = (&files.cert_file, &files.key_file) else {
        return Ok(None);
    };
    let chain = certificates(cert_file)?;
    if chain.is_empty() {
        return Err(TlsError::new(
            cert_file,
            "it contains no certificate: it must be PEM, not DER",
        ));
    }
    let text = read(key_file)?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|error| {
        if String::from_utf8_lossy(&text).contains("ENCRYPTED") {
            TlsError::new(
                key_file,
                "it has a password: remove that with `openssl pkey`",
            )
        } else {
            not_pem(key_file, &error)
        }
    })?;
    let unfit = |error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::new(
            key_file,
            format!("it is not the key of the first certificate in {cert_file:?}"),
        ),
        rustls::Error::InvalidCertificate(why) => TlsError::new(
            cert_file,
            format!("it has an unknown critical extension or a malformed field: {why}"),
        ),
        _ => TlsError::new(
            key_file,
            "it is not a P-256, P-384, P-521, Ed25519 or RSA key of 2048 to 4096 bits, or it has \
             explicit curve parameters, the type RSA-PSS, or an RSA exponent below 65537",
        ),
    };
    let identity = (chain, key);
    certified(&identity).map_err(unfit)?;
    Ok(Some(identity))
}

/// # Errors
/// If the key is of an unknown kind, or does not fit the certificate.
pub fn certified((chain, key): &Identity) -> Result<CertifiedKey, rustls::Error> {
    let first = chain.iter().take(1).map(readable).collect();
    Ok(CertifiedKey {
        cert: chain.clone(),
        ..CertifiedKey::from_der(first, key.clone_key(), &provider())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_configured_server_name_overrides_the_host() {
        let (config, _) = Credentials::default().client_config(false);
        let config = Arc::new(config);
        for (names, expected) in [
            (["a b", "host"], "tls: invalid server name \"a b\""),
            (["", "no host"], "tls: invalid server name \"no host\""),
            (["", ""], "tls: invalid server name \"\""),
        ] {
            let (stream, _) = tokio::io::duplex(64);
            let refused = shake(config.clone(), &names, stream)
                .await
                .err()
                .map(String::from);
            assert_eq!(refused.as_deref(), Some(expected));
        }
    }
}
