//! TLS on the server port: what an agent shows, whom it trusts, and what a certificate allows.
//!
//! Invariant: over TLS, only a certificate of the configured CA with the name of a server opens a
//! connection between servers.
//! Source: Consul 2.1 documentation, "TLS parameters".

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig, SupportedProtocolVersion};
use tribune_client::tls::chain::{self, Role};
use tribune_client::tls::readable;
use tribune_state::connect::CaRoot;

use super::verifiers::{LaterVerifier, ServerVerifier};
use super::{CertificateInfo, OwnCertificate, TlsFault};

/// The block `tls.internal_rpc`, with the content of its files.
#[derive(Debug)]
pub struct PortTlsSettings {
    pub provider: Arc<CryptoProvider>,
    pub versions: &'static [&'static SupportedProtocolVersion],
    /// The configured CAs. With any, this agent tries TLS first.
    pub roots: Arc<RootCertStore>,
    pub own: Arc<OwnCertificate>,
    /// As [`super::server_name`] makes it.
    pub server_name: String,
    pub verifies_incoming: bool,
    pub verifies_outgoing: bool,
    pub verifies_server_name: bool,
    /// On a client agent: it gets its certificate from the servers. On a server: it signs those.
    pub has_auto_encrypt: bool,
}

#[derive(Debug)]
pub struct PortTls {
    pub settings: PortTlsSettings,
    pub name: ServerName<'static>,
    pub acceptor: Arc<ServerConfig>,
    pub connector: Arc<ClientConfig>,
    verifier: Arc<ServerVerifier>,
}

/// What a peer wants of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Consensus, snapshots, and other messages between servers.
    Servers,
    Requests,
    Certificate,
}

/// What the certificate of an accepted peer says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRole {
    /// Nothing more than that its purpose is allowed.
    Any,
    /// It is from the built-in CA, and only for one node.
    Node(CertificateInfo),
}

impl PortTls {
    /// # Errors
    /// If the versions and suites do not fit together, or the name of servers is not a DNS name.
    pub fn new(settings: PortTlsSettings) -> Result<PortTls, Error> {
        let PortTlsSettings {
            provider,
            versions,
            roots,
            own,
            server_name,
            ..
        } = &settings;
        let algorithms = provider.signature_verification_algorithms;
        let name = ServerName::try_from(server_name.clone());
        let name =
            name.map_err(|_| Error::General(format!("{server_name:?} is not a DNS name")))?;
        let mut acceptor = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(Arc::new(LaterVerifier { algorithms }))
            .with_cert_resolver(own.clone());
        let roots = roots.clone();
        let verifies_name = settings.verifies_server_name;
        let verifier = Arc::new(ServerVerifier {
            roots,
            verifies_name,
            algorithms,
        });
        let mut connector = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(own.clone());
        // A resumed session would skip the certificates.
        acceptor.send_tls13_tickets = 0;
        acceptor.session_storage = Arc::new(NoServerSessionStorage {});
        connector.resumption = Resumption::disabled();
        Ok(PortTls {
            settings,
            name,
            acceptor: acceptor.into(),
            connector: connector.into(),
            verifier,
        })
    }

    /// True if this agent has a CA or a certificate.
    pub fn has_files(&self) -> bool {
        !self.settings.roots.is_empty() || self.settings.own.0.borrow().is_some()
    }

    /// Why other servers with the same CA would refuse this one; none if they would not.
    pub fn own_fault(&self) -> Option<String> {
        let own = self.settings.own.0.borrow().clone();
        let chain = own.as_ref().map(|own| own.cert.as_slice());
        let admitted = self.admit(Some(chain?), Purpose::Servers, UnixTime::now(), &[]);
        Some(
            admitted
                .err()?
                .explain("this server", &self.settings.server_name),
        )
    }

    /// Decides on a peer that has dialled. Its chain is none without TLS, and empty without a
    /// certificate.
    pub fn admit(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
        purpose: Purpose,
        now: UnixTime,
        built_in: &[Arc<CaRoot>],
    ) -> Result<PeerRole, TlsFault> {
        let PortTlsSettings {
            verifies_incoming,
            has_auto_encrypt,
            roots,
            ..
        } = &self.settings;
        let is_open = match purpose {
            Purpose::Certificate => false,
            Purpose::Servers => !verifies_incoming && !self.settings.verifies_server_name,
            Purpose::Requests => !verifies_incoming,
        };
        let Some(chain) = chain else {
            return is_open.then_some(PeerRole::Any).ok_or(TlsFault::NoTls);
        };
        if purpose == Purpose::Certificate {
            return has_auto_encrypt
                .then_some(PeerRole::Any)
                .ok_or(TlsFault::NoAutoEncrypt);
        }
        let by_built_in = || {
            let mut roots = RootCertStore::empty();
            let pems = built_in.iter().map(|root| root.root_cert.as_bytes());
            roots.add_parsable_certificates(pems.flat_map(CertificateDer::from_pem_slice));
            // The intermediates of other datacenters sign only for services.
            let info = CertificateInfo::parse(verify_chain(
                chain.get(..1).unwrap_or_default(),
                &roots,
                now,
            )?);
            info.filter(super::built_in::is_of_agent)
                .map(PeerRole::Node)
                .ok_or(TlsFault::Unusable)
        };
        let role = match (verify_chain(chain, roots, now), purpose) {
            (Ok(certificate), Purpose::Servers) => {
                ParsedCertificate::try_from(&readable(certificate))
                    .and_then(|parsed| verify_server_name(&parsed, &self.name))
                    .map_or(Err(TlsFault::NotServer), |()| Ok(PeerRole::Any))
            }
            (Ok(_), _) => Ok(PeerRole::Any),
            (Err(TlsFault::OtherCa), Purpose::Servers) => {
                by_built_in().and(Err(TlsFault::NotServer))
            }
            (Err(TlsFault::OtherCa), _) if *has_auto_encrypt => by_built_in(),
            // The wrong date may be that of a cross-signature, which this server does not need.
            (Err(TlsFault::Expired), Purpose::Requests) if *has_auto_encrypt => {
                by_built_in().or(Err(TlsFault::Expired))
            }
            (Err(fault), _) => Err(fault),
        };
        let needs_none = is_open && (purpose == Purpose::Requests || roots.is_empty());
        role.or_else(|fault| needs_none.then_some(PeerRole::Any).ok_or(fault))
    }

    /// The name of the servers of another datacenter, or of this one.
    pub fn name_in(&self, datacenter: Option<&str>) -> Option<ServerName<'static>> {
        let Some(datacenter) = datacenter else {
            return Some(self.name.clone());
        };
        let domain = self.settings.server_name.splitn(3, '.').nth(2)?;
        ServerName::try_from(super::server_name(datacenter, domain)).ok()
    }

    /// True if this agent would dial a server with this chain; it is none without TLS.
    pub fn trusts(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
        datacenter: Option<&str>,
        now: UnixTime,
    ) -> bool {
        let Some((first, others)) = chain.and_then(<[_]>::split_first) else {
            return !self.settings.verifies_outgoing;
        };
        let verify = |name| {
            self.verifier
                .verify_server_cert(first, others, &name, &[], now)
        };
        self.name_in(datacenter)
            .is_some_and(|name| verify(name).is_ok())
    }
}

/// The first certificate of a chain that leads to one of these roots.
pub fn verify_chain<'a, 'der>(
    chain: &'a [CertificateDer<'der>],
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<&'a CertificateDer<'der>, TlsFault> {
    let (first, others) = chain.split_first().ok_or(TlsFault::NoCertificate)?;
    let verified = chain::verify(first, others, roots, Role::Client, now)
        .and_then(|()| super::verifiers::refuse_service(first));
    verified
        .map(|()| first)
        .map_err(|error| TlsFault::of(&error).unwrap_or(TlsFault::Unusable))
}

/// No TLS.
impl Default for PortTlsSettings {
    fn default() -> PortTlsSettings {
        PortTlsSettings {
            provider: ring::default_provider().into(),
            versions: rustls::ALL_VERSIONS,
            roots: RootCertStore::empty().into(),
            own: Arc::default(),
            server_name: super::server_name("dc1", "consul"),
            verifies_incoming: false,
            verifies_outgoing: false,
            verifies_server_name: false,
            has_auto_encrypt: false,
        }
    }
}

impl Default for PortTls {
    #[expect(
        clippy::expect_used,
        reason = "the provider has suites for all versions"
    )]
    fn default() -> PortTls {
        PortTls::new(PortTlsSettings::default()).expect("the default settings")
    }
}
