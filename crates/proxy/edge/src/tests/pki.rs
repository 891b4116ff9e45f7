//! A CA with files, and clients that trust it.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tribune_base::clock::wall_ms;
use tribune_client::tls::{certified, provider};
use tribune_pki::keys::generate_p256;

use super::*;

pub struct Ca {
    root: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

impl Ca {
    /// Its directory has a certificate for each of the hosts.
    pub fn new(hosts: &[&str]) -> Ca {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = CertifiedIssuer::self_signed(params, generate_p256().unwrap()).unwrap();
        let ca = Ca {
            root,
            directory: tempfile::tempdir().unwrap(),
        };
        fs::write(ca.file(), ca.root.pem()).unwrap();
        for (position, host) in hosts.iter().enumerate() {
            let (certificate, key) = ca.sign(host);
            let pem = certificate.pem() + &key.serialize_pem();
            fs::write(format!("{}/{position}.pem", ca.directory()), pem).unwrap();
        }
        ca
    }

    pub fn directory(&self) -> &str {
        self.directory.path().to_str().unwrap()
    }

    pub fn file(&self) -> String {
        format!("{}/ca.pem", self.directory())
    }

    pub fn key(&self, name: &str) -> Arc<CertifiedKey> {
        let (certificate, key) = self.sign(name);
        certified(&(vec![certificate.der().clone()], key.into()))
            .unwrap()
            .into()
    }

    /// A certificate that expires this long from now, or up to a second later.
    pub fn short_lived_key(&self, name: &str, life: Duration) -> Arc<CertifiedKey> {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_millis(wall_ms()) + life;
        let key = generate_p256().unwrap();
        let certificate = params.signed_by(&key, &self.root).unwrap();
        certified(&(vec![certificate.der().clone()], key.into()))
            .unwrap()
            .into()
    }

    pub fn client(&self, own: Option<Arc<CertifiedKey>>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = builder.with_root_certificates(roots);
        Arc::new(match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        })
    }

    pub fn acceptor(&self, host: &str) -> TlsAcceptor {
        acceptor_with(self.key(host))
    }

    fn sign(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = generate_p256().unwrap();
        (params.signed_by(&key, &self.root).unwrap(), key)
    }
}

pub fn acceptor_with(key: Arc<CertifiedKey>) -> TlsAcceptor {
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)))).into()
}

pub async fn shake(
    config: &Arc<ClientConfig>,
    address: SocketAddr,
    name: &'static str,
) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(config.clone())
        .connect(name.try_into().unwrap(), stream)
        .await
}

/// Sends a request, and leaves the connection open. Each header ends with CRLF.
pub async fn ask(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    url: &str,
    headers: &str,
) -> Reply {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let head = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    Reply::read(stream).await
}

/// True if the connection ends without a response.
pub async fn is_refused(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> bool {
    let sent = stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n")
        .await;
    sent.is_err() || timeout(TIME_MAX, stream.read_u8()).await.unwrap().is_err()
}

impl Front {
    /// Opens a further listener.
    pub fn open(&self, name: &str) -> Proxy {
        let rules = self
            .edge
            .rules(self.edge.table().settings().listener(name).unwrap());
        start_proxy(rules)
    }
}
