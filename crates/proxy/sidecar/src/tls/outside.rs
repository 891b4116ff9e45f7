//! TLS from a terminating gateway to the instances behind it, using the certificate files that its
//! configuration entry lists. A terminating gateway carries calls from the mesh to services that
//! are outside it. A *target* is one such service.
//!
//! Invariant: each handshake verifies the instance's certificate chain and validity period. No TLS
//! session is resumed.
//! Source: Consul 2.1 documentation, "Terminating gateway configuration entry reference".

use std::path::PathBuf;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use tribune_balancer::proxy::router::{Lifetime, LifetimeSource};
use tribune_base::clock::wall_ms;
use tribune_client::tls::chain::{self, Role};
use tribune_client::tls::{self, Credentials, TlsError, TlsFiles};
use tribune_mesh_model::plan::Target;
use tribune_pki::{CertificateInfo, CheckVerifier, OwnCertificate};

use crate::tls::TargetTls;
use crate::tls::lifetime::Handshake;

/// Why the CA, certificate or key file for a service behind a terminating gateway cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FilesError {
    #[error("{0:?} contains no certificate")]
    NoRoots(PathBuf),
    #[error(transparent)]
    Unreadable(#[from] TlsError),
    #[error(transparent)]
    Key(#[from] rustls::Error),
}

/// Loads the TLS files with which a terminating gateway connects to `target`, a service outside the
/// mesh. Returns `None` if the service has no CA file, and so uses no TLS.
///
/// If no server name is configured for the service, each instance's certificate is checked against
/// the host name under which that instance is registered. An instance that is registered by IP
/// address has no name to check, so any certificate from the CA is accepted for it.
pub(crate) fn load(target: &Target) -> Result<Option<TargetTls>, FilesError> {
    let path = |given: &Option<String>| given.as_ref().map(PathBuf::from);
    let files = TlsFiles {
        ca_file: path(&target.files.ca),
        cert_file: path(&target.files.cert),
        key_file: path(&target.files.key),
        ..TlsFiles::default()
    };
    let Some(ca_file) = &files.ca_file else {
        return Ok(None);
    };
    let verify_server = true;
    let (mut config, _) = Credentials::load(&files)?.client_config(verify_server);
    let trusted: Vec<CertificateDer<'static>> =
        CertificateDer::pem_slice_iter(&tls::read(ca_file)?)
            .flatten()
            .collect();
    // A CA file without certificates is an error, because the file may be only half written.
    if trusted.is_empty() {
        return Err(FilesError::NoRoots(ca_file.clone()));
    }
    if target.server_name.is_empty() {
        config
            .dangerous()
            .set_certificate_verifier(verifier_without_sni(trusted));
    }
    config.resumption = Resumption::disabled();

    let gateway_certificate = OwnCertificate::default();
    if let Some(identity) = tls::identity(&files)? {
        let key = Arc::new(tls::certified(&identity)?);
        gateway_certificate.0.send_replace(Some(key));
    }
    let lifetimes: LifetimeSource =
        Arc::new(move |peer_chain| lifetime(&gateway_certificate, peer_chain));
    Ok(Some(TargetTls { config, lifetimes }))
}

/// Computes how long a terminating gateway may use a new TLS connection to an instance outside the
/// mesh. The connection is closed when the instance's certificate expires, or when `own`, the
/// gateway's client certificate, does.
///
/// There is one exception. If `own` has already expired but the instance has accepted it anyway,
/// its expiry is ignored. The connection would otherwise be closed at once.
fn lifetime(own: &OwnCertificate, peer_chain: &[CertificateDer<'static>]) -> Lifetime {
    let own_leaf = own
        .0
        .borrow()
        .as_ref()
        .and_then(|key| key.cert.first().cloned());
    let is_own_valid = own_leaf.is_some_and(|leaf| is_valid_at(&leaf, UnixTime::now()));
    // The connection lasts until the first certificate expires. If the gateway's own certificate is
    // already invalid, pass an empty one in its place, so that only the instance's certificate
    // limits the connection's lifetime.
    let no_certificate = OwnCertificate::default();
    let relied_on = if is_own_valid { own } else { &no_certificate };
    Handshake {
        own: relied_on,
        peer_chain,
        trust: None,
    }
    .lifetime(wall_ms())
}

/// Builds a verifier that accepts a certificate if it is in `trusted`, or was issued by one that
/// is.
fn verifier_without_sni(trusted: Vec<CertificateDer<'static>>) -> Arc<CheckVerifier> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    CheckVerifier::with_host_names(Box::new(move |leaf, intermediates, now| {
        let is_listed = trusted
            .iter()
            .any(|listed| listed.as_ref() == leaf.as_ref());
        if is_listed && is_valid_at(leaf, now) {
            return Ok(());
        }
        chain::verify(leaf, intermediates, &roots, Role::Server, now)
    }))
}

fn is_valid_at(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Some(info) = CertificateInfo::parse(certificate) else {
        return false;
    };
    (info.not_before_s..=info.not_after_s).contains(&now.as_secs().cast_signed())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::HandshakeKind;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::{TlsAcceptor, TlsConnector};
    use tribune_mesh_model::stream::Certificate;

    use super::*;
    use crate::tls::Identity;
    use crate::tls::test_ca::{TestCa, chain_of};

    const FUTURE_S: u64 = 4_000_000_000;
    const PAST_S: u64 = 1_000_000_000;

    /// Connects twice to an instance that offers to resume sessions. Its certificate has no host
    /// name. Returns the kind of the second handshake, or None if the gateway refuses the instance.
    async fn connect(ca_pem: &str, sni: &str, certificate: &Certificate) -> Option<HandshakeKind> {
        connect_to("127.0.0.1", ca_pem, sni, certificate).await
    }

    async fn connect_to(
        host: &str,
        ca_pem: &str,
        sni: &str,
        certificate: &Certificate,
    ) -> Option<HandshakeKind> {
        let directory = tempfile::tempdir().unwrap();
        let ca_file = directory.path().join("ca.pem");
        std::fs::write(&ca_file, ca_pem).unwrap();
        let mut target = Target {
            server_name: sni.to_owned(),
            ..Target::default()
        };
        target.files.ca = Some(ca_file.display().to_string());
        let connector = TlsConnector::from(Arc::new(load(&target).unwrap().unwrap().config));

        let instance = Identity::renew(None, certificate).unwrap().unwrap();
        let mut server = instance.server(false, false).unwrap();
        server.send_tls13_tickets = 1;
        server.session_storage = rustls::server::ServerSessionMemoryCache::new(8);
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let name = if sni.is_empty() { host } else { sni };
        let mut kind = None;
        for _ in 0..2 {
            let (near, far) = tokio::io::duplex(1 << 16);
            let connecting = connector.connect(name.to_owned().try_into().unwrap(), near);
            let (Ok(mut near), Ok(mut far)) = tokio::join!(connecting, acceptor.accept(far)) else {
                return None;
            };
            // The ticket arrives with the first data.
            far.write_u8(0).await.unwrap();
            near.read_u8().await.unwrap();
            kind = near.get_ref().1.handshake_kind();
        }
        kind
    }

    #[tokio::test]
    async fn without_sni_an_instance_with_a_host_name_needs_a_certificate_for_it() {
        let ca = TestCa::new();
        let without_names = ca.sign("db", FUTURE_S);
        assert_eq!(
            connect_to("db.example", &ca.pem(), "", &without_names).await,
            None
        );
    }

    #[tokio::test]
    async fn without_sni_an_instance_with_an_ip_address_may_have_any_certificate_of_the_ca() {
        let ca = TestCa::new();
        let valid = ca.sign("db", FUTURE_S);
        let expired = ca.sign("db", PAST_S);
        assert!(connect(&ca.pem(), "", &valid).await.is_some());
        assert!(connect(&valid.chain, "", &valid).await.is_some());
        assert_eq!(connect(&ca.pem(), "db.example", &valid).await, None);
        assert_eq!(connect(&TestCa::new().pem(), "", &valid).await, None);
        assert_eq!(connect(&ca.pem(), "", &expired).await, None);
        assert_eq!(connect(&expired.chain, "", &expired).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_certificate_limits_a_connection_only_if_it_was_valid_in_the_handshake() {
        const HOUR_S: u64 = 3600;
        let now_s = UnixTime::now().as_secs();
        let ca = TestCa::new();
        let instance = ca.sign("db", now_s + 10 * HOUR_S);
        for (own_end_s, expected_s) in [(now_s + HOUR_S, HOUR_S), (PAST_S, 10 * HOUR_S)] {
            let own = ca.sign("gateway", own_end_s);
            let directory = tempfile::tempdir().unwrap();
            let write = |name: &str, content: &str| {
                let path = directory.path().join(name);
                std::fs::write(&path, content).unwrap();
                Some(path.display().to_string())
            };
            let mut target = Target::default();
            target.files.ca = write("ca.pem", &ca.pem());
            target.files.cert = write("cert.pem", &own.chain);
            target.files.key = write("key.pem", own.key.expose());
            let lifetimes = load(&target).unwrap().unwrap().lifetimes;

            let began = tokio::time::Instant::now();
            lifetimes(&chain_of(&instance)).end.await;
            // Certificates have dates, and the real clock keeps running.
            let error = began.elapsed().abs_diff(Duration::from_secs(expected_s));
            assert!(error < Duration::from_secs(600), "{error:?}");
        }
    }

    #[tokio::test]
    async fn a_gateway_resumes_no_session() {
        let ca = TestCa::new();
        let kind = connect(&ca.pem(), "", &ca.sign("db", FUTURE_S)).await;
        assert_eq!(kind, Some(HandshakeKind::Full));
    }
}
