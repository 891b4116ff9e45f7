//! The operator's own certificates on an ingress gateway. Their files are set only by command-line
//! flags, so that whoever writes a registration or a configuration entry cannot make a proxy read a
//! file.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tribune_cert_store::{CertificateStore, Resumption};

/// The certificates that an ingress gateway presents to outside clients in preference to its
/// certificate from the mesh's CA. The operator supplies them as files. This also holds the state
/// with which those clients resume their TLS sessions.
pub struct PublicTls {
    store: Arc<CertificateStore>,
    resumption: Resumption,
}

/// Picks the operator's certificate for a server name. If no file covers the name, it falls back to
/// the certificate from the mesh's CA.
#[derive(Debug)]
struct FilesFirst {
    store: Arc<CertificateStore>,
    mesh_resolver: Arc<dyn ResolvesServerCert>,
}

impl PublicTls {
    /// # Errors
    /// Fails if the system cannot provide random bytes.
    pub fn new(store: Arc<CertificateStore>) -> Result<PublicTls, rustls::Error> {
        Ok(PublicTls {
            store,
            resumption: Resumption::new()?,
        })
    }

    /// Makes `config` prefer the operator's certificate files to the mesh's certificate, and
    /// enables TLS session resumption.
    ///
    /// Do not use this for a listener that requires client certificates, because a resumed session
    /// skips their verification.
    pub(crate) fn add_to(&self, config: &mut ServerConfig) {
        let store = self.store.clone();
        let mesh_resolver = config.cert_resolver.clone();
        config.cert_resolver = Arc::new(FilesFirst {
            store,
            mesh_resolver,
        });
        self.resumption.enable(config);
    }
}

impl ResolvesServerCert for FilesFirst {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.store
            .named(&hello)
            .or_else(|| self.mesh_resolver.resolve(hello))
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::{TlsAcceptor, TlsConnector};
    use tribune_balancer::proxy::router::Acceptor as _;
    use tribune_cert_store::Files;
    use tribune_client::tls::Credentials;
    use tribune_mesh_model::plan::{self, Role};
    use tribune_mesh_model::stream::Certificate;
    use tribune_sorted::SortedMap;
    use tribune_state::Secret;

    use super::*;
    use crate::serving::listener::{Listener, VirtualHosts};
    use crate::tls::Identity;
    use crate::traffic::monitor::Monitor;

    #[tokio::test]
    async fn only_an_ingress_listener_shows_the_files_and_only_for_their_names() {
        let signed = |name: &str| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let public = signed("shop.example.org");
        let of_mesh = signed("*.ingress.consul");
        let directory = tempfile::tempdir().unwrap();
        let pem = public.cert.pem() + &public.signing_key.serialize_pem();
        std::fs::write(directory.path().join("shop.pem"), pem).unwrap();
        let store = Arc::<CertificateStore>::default();
        let files = Files {
            pairs: Vec::new(),
            directory: Some(directory.path().into()),
        };
        store.use_files(files.load().unwrap());
        let public_tls = PublicTls::new(store).unwrap();
        let certificate = Certificate {
            service: String::new(),
            chain: of_mesh.cert.pem(),
            key: Secret::new(of_mesh.signing_key.serialize_pem()),
            trust_domain: "a".into(),
            roots: String::new(),
        };
        let identity = Identity::renew(None, &certificate).unwrap().unwrap();
        let identities = SortedMap::from_iter([(String::new(), identity)]);
        for (role, name, expected) in [
            (Role::TlsIngress, "shop.example.org", &public),
            (Role::TlsIngress, "shop.ingress.consul", &of_mesh),
            (Role::Inbound, "shop.example.org", &of_mesh),
        ] {
            let planned = plan::Listener {
                role,
                sites: vec![Default::default()],
                ..Default::default()
            };
            let http = Default::default();
            let virtual_hosts =
                VirtualHosts::new(&planned, &http, &identities, Some(&public_tls), &[], None);
            let server = Listener::new(virtual_hosts.into(), Monitor::new("edge").into()).tls(name);
            let client = Arc::new(Credentials::default().client_config(false).0);
            let (client_end, server_end) = tokio::io::duplex(1 << 16);
            let (connected, _) = tokio::join!(
                TlsConnector::from(client).connect(name.try_into().unwrap(), client_end),
                TlsAcceptor::from(server.unwrap()).accept(server_end)
            );
            let shown = connected.unwrap().get_ref().1.peer_certificates().unwrap()[0].clone();
            assert_eq!(&shown, expected.cert.der(), "{role:?} {name}");
        }
    }
}
