//! The certificates of the running agent: it reads their files, gets and renews those that servers
//! sign, and warns before any of them ends.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod auto_encrypt;
pub mod expiry;
pub mod https;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ALL_VERSIONS, RootCertStore, SupportedProtocolVersion, version};
use tokio::sync::watch;
use tribune_base::Failure;
use tribune_client::tls::{TlsFiles, certified, identity, read, roots};
use tribune_config::{RuntimeConfig, TlsListener, tls_provider};
use tribune_ordering::Order as _;
use tribune_os::files::can_read;
use tribune_pki::{OwnCertificate, PortTls, PortTlsSettings, keys, server_name, trial};

use self::expiry::UsedCertificate;

#[derive(Debug, Default)]
pub struct AgentTls {
    /// For connections between agents.
    pub port: watch::Sender<Arc<PortTls>>,
    /// The certificate of `auto_encrypt`.
    pub automatic: Arc<OwnCertificate>,
    /// The certificates in the files of the configuration.
    of_files: watch::Sender<Vec<UsedCertificate>>,
}

/// The content of the files, before it counts.
pub struct PreparedTls(PortTls, Vec<UsedCertificate>);

impl AgentTls {
    /// Reads the files.
    ///
    /// # Errors
    /// If they are of no use. That is only a warning if the agent has no TLS so far, and need not
    /// have it: the files may be meant for something else. A server does not give up a good
    /// certificate for one that others would refuse.
    pub fn prepare(&self, config: &RuntimeConfig) -> Result<PreparedTls, Failure> {
        let is_required = config.rpc_tls.is_required(config.role.server);
        let port = match self.port_of(config) {
            Err(error) if !is_required && !self.port.borrow().has_files() => {
                tracing::warn!(%error, "connections between agents do not use TLS");
                PortTls::default()
            }
            port => port?,
        };
        if let Some(why) = port
            .own_fault()
            .filter(|_| config.role.server && is_required)
        {
            let running = self.port.borrow();
            if running.has_files() && running.own_fault().is_none() {
                return Err(format!("other servers would refuse this one: {why}").into());
            }
            tracing::warn!("other servers will refuse this one: {why}");
        }
        Ok(PreparedTls(port, expiry::of_files(config)))
    }

    /// Uses them for later connections, and ends those that they forbid.
    pub fn replace(&self, PreparedTls(port, certificates): PreparedTls) {
        self.port.send_replace(port.into());
        self.of_files.send_replace(certificates);
    }

    /// Every certificate that this agent shows or trusts.
    pub fn certificates(&self) -> Vec<UsedCertificate> {
        let automatic = expiry::of_auto_encrypt(&self.automatic);
        self.of_files
            .borrow()
            .iter()
            .cloned()
            .chain(automatic)
            .collect()
    }

    /// The CAs of connections between agents, in PEM form. This reads their files again, and takes
    /// nothing but certificates from them.
    pub fn configured_cas(&self) -> Vec<String> {
        let used = self.of_files.borrow().clone();
        let cas = used
            .iter()
            .filter(|used| used.is_ca && used.usage == expiry::INTERNAL_RPC);
        let mut files: Vec<_> = cas.map(|ca| Path::new(&ca.file)).collect();
        files.order();
        files.dedup();
        let texts: Vec<_> = files.into_iter().flat_map(read).collect();
        let certificates = texts
            .iter()
            .flat_map(|text| CertificateDer::pem_slice_iter(text));
        certificates
            .flatten()
            .map(|der| keys::to_pem("CERTIFICATE", &der))
            .collect()
    }

    fn port_of(&self, config: &RuntimeConfig) -> Result<PortTls, Failure> {
        let rpc = &config.rpc_tls;
        let security = &config.security;
        let provider = tls_provider(&rpc.files, "internal_rpc")?;
        let files = TlsFiles::from(&rpc.files);
        let gets_certificate = tribune_auth::agent_tokens::has_auto_encrypt(config);
        let own = match identity(&files)?.filter(|_| !gets_certificate) {
            Some(identity) => {
                let own = certified(&identity)?;
                Arc::new(OwnCertificate(watch::Sender::new(Some(own.into()))))
            }
            None => self.automatic.clone(),
        };
        let roots = roots(&files)?;
        if roots.as_ref().is_some_and(RootCertStore::is_empty) {
            let why = "ca_file and ca_path contain no certificate in PEM form (BEGIN CERTIFICATE)";
            return Err(format!("TLS for internal_rpc: {why}").into());
        }
        Ok(PortTls::new(PortTlsSettings {
            provider: provider.into(),
            versions: versions(&rpc.files.version_min),
            roots: roots.unwrap_or_else(RootCertStore::empty).into(),
            own,
            server_name: server_name(&config.node.datacenter, &config.dns.domain),
            verifies_incoming: rpc.files.verify_incoming,
            verifies_outgoing: rpc.verify_outgoing,
            verifies_server_name: rpc.verify_server_hostname,
            has_auto_encrypt: gets_certificate
                || (config.role.server && security.signs_certificates),
        })?)
    }
}

/// Tries the certificates for `validate`. Files that cannot be opened may be on another machine.
/// Returns a warning if the agent may work in spite of a fault.
///
/// # Errors
/// If the agent would not start, or its peers would refuse it.
pub fn try_certificates(config: &RuntimeConfig) -> Result<Option<String>, Failure> {
    let unreadable = |it: &TlsListener| {
        let mut paths = [&it.ca_file, &it.ca_path, &it.cert_file, &it.key_file]
            .into_iter()
            .flatten();
        let path = paths.find(|path| !can_read(path))?;
        Some(format!(
            "cannot read {path:?} here, so the certificates were not checked"
        ))
    };
    let tls = AgentTls::default();
    let rpc = &config.rpc_tls;
    let is_server = config.role.server;
    let has_https = !config.network.https.is_empty();
    let of_https = unreadable(&config.https).filter(|_| has_https);
    if has_https && of_https.is_none() {
        https::server(&config.https, "https", &tls.automatic)?;
    }
    if !rpc.is_required(is_server) {
        // The files may be meant for HTTPS alone.
        let fault = tls
            .port_of(config)
            .ok()
            .filter(|_| is_server)
            .and_then(|it| trial(&it, true));
        return Ok(of_https
            .or(fault.map(|why| format!("servers will not use TLS with each other: {why}"))));
    }
    if let Some(warning) = unreadable(&rpc.files) {
        return Ok(Some(warning));
    }
    // A client agent cannot know which CAs its servers trust.
    let is_single = config.role.bootstrap || config.role.bootstrap_expect == 1;
    let has_peers = !is_single || config.join.agents.len() > 1;
    let port = tls.port_of(config)?;
    match trial(&port, is_server).or_else(|| port.own_fault().filter(|_| is_server)) {
        Some(why) if is_server && has_peers => Err(why.into()),
        warning => Ok(warning.or(of_https)),
    }
}

/// There are no versions below 1.2, whatever the configuration allows.
fn versions(least: &str) -> &'static [&'static SupportedProtocolVersion] {
    match least {
        "TLSv1_3" | "tls13" => NEWEST,
        _ => ALL_VERSIONS,
    }
}

static NEWEST: &[&SupportedProtocolVersion] = &[&version::TLS13];
