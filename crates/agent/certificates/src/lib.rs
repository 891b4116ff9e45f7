//! The certificates of the running agent. This crate reads certificate files, obtains and renews
//! the certificates that servers sign, and warns before any of them expires.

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
    /// The TLS settings for connections between agents.
    pub port: watch::Sender<Arc<PortTls>>,
    /// The certificate that the agent has obtained through `auto_encrypt`, if any.
    pub automatic: Arc<OwnCertificate>,
    /// The certificates in the files that the configuration refers to.
    of_files: watch::Sender<Vec<UsedCertificate>>,
}

/// TLS settings that have been read from their files, but are not in use until `AgentTls::replace`.
pub struct PreparedTls {
    port: PortTls,
    certificates: Vec<UsedCertificate>,
}

impl AgentTls {
    /// Reads the certificate files for connections between agents, without using them yet.
    ///
    /// # Errors
    /// If the files are unusable, and TLS between agents is required or already in use. Otherwise,
    /// unusable files only cause a warning, because the operator may have configured them only for
    /// HTTPS.
    ///
    /// A server that requires TLS also refuses to replace a working certificate with one that other
    /// servers would reject.
    pub fn prepare(&self, config: &RuntimeConfig) -> Result<PreparedTls, Failure> {
        let is_required = config.rpc_tls.is_required(config.role.server);
        let new_tls = match self.load_port_tls(config) {
            Err(error) if !is_required && !self.port.borrow().has_files() => {
                tracing::warn!(%error, "connections between agents do not use TLS");
                PortTls::default()
            }
            result => result?,
        };
        if let Some(fault) = new_tls.own_fault()
            && config.role.server
            && is_required
        {
            let running = self.port.borrow();
            let has_working_certificate = running.has_files() && running.own_fault().is_none();
            if has_working_certificate {
                return Err(format!("other servers would refuse this one: {fault}").into());
            }
            tracing::warn!("other servers will refuse this one: {fault}");
        }
        Ok(PreparedTls {
            port: new_tls,
            certificates: expiry::of_files(config),
        })
    }

    /// Switches to the TLS settings that `AgentTls::prepare` has read. New connections use them,
    /// and existing connections that they forbid are closed.
    pub fn replace(&self, prepared: PreparedTls) {
        let PreparedTls { port, certificates } = prepared;
        self.port.send_replace(port.into());
        self.of_files.send_replace(certificates);
    }

    /// Returns every certificate that this agent presents or trusts.
    pub fn certificates(&self) -> Vec<UsedCertificate> {
        let automatic = expiry::of_auto_encrypt(&self.automatic);
        self.of_files
            .borrow()
            .iter()
            .cloned()
            .chain(automatic)
            .collect()
    }

    /// Returns the CAs that are trusted for connections between agents, in PEM form. Their files
    /// are read again, and anything in them that is not a certificate is skipped.
    pub fn configured_cas(&self) -> Vec<String> {
        let configured = self.of_files.borrow().clone();
        let cas = configured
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

    /// Reads the certificate files for connections between agents, and builds their TLS settings.
    fn load_port_tls(&self, config: &RuntimeConfig) -> Result<PortTls, Failure> {
        let rpc = &config.rpc_tls;
        let security = &config.security;
        let provider = tls_provider(&rpc.files, "internal_rpc")?;
        let files = TlsFiles::from(&rpc.files);
        let uses_auto_encrypt = tribune_auth::agent_tokens::has_auto_encrypt(config);
        // A client with `auto_encrypt` presents the certificate that the servers sign for it.
        let own = match identity(&files)? {
            Some(identity) if !uses_auto_encrypt => {
                let key = certified(&identity)?;
                Arc::new(OwnCertificate(watch::Sender::new(Some(key.into()))))
            }
            _ => self.automatic.clone(),
        };
        let roots = roots(&files)?;
        if roots.as_ref().is_some_and(RootCertStore::is_empty) {
            let reason =
                "ca_file and ca_path contain no certificate in PEM form (BEGIN CERTIFICATE)";
            return Err(format!("TLS for internal_rpc: {reason}").into());
        }
        let signs_certificates = config.role.server && security.signs_certificates;
        Ok(PortTls::new(PortTlsSettings {
            provider: provider.into(),
            versions: versions(&rpc.files.version_min),
            roots: roots.unwrap_or_else(RootCertStore::empty).into(),
            own,
            server_name: server_name(&config.node.datacenter, &config.dns.domain),
            verifies_incoming: rpc.files.verify_incoming,
            verifies_outgoing: rpc.verify_outgoing,
            verifies_server_name: rpc.verify_server_hostname,
            // This flag is set in two cases: on a client agent that requests its certificate
            // through `auto_encrypt`, and on a server that signs those certificates.
            has_auto_encrypt: uses_auto_encrypt || signs_certificates,
        })?)
    }
}

/// Tests the configured certificates for `tribune validate`. Returns a warning for a problem that
/// may not stop the agent from working. For example, an unreadable file is only a warning, because
/// the configuration may be meant for another machine.
///
/// # Errors
/// If the agent would not start, or its peers would refuse it.
pub fn try_certificates(config: &RuntimeConfig) -> Result<Option<String>, Failure> {
    let tls = AgentTls::default();
    let rpc = &config.rpc_tls;
    let is_server = config.role.server;
    let has_https = !config.network.https.is_empty();
    let mut https_warning = None;
    if has_https {
        https_warning = unreadable_file_warning(&config.https);
        if https_warning.is_none() {
            https::server(&config.https, "https", &tls.automatic)?;
        }
    }

    if !rpc.is_required(is_server) {
        // This configuration does not require TLS between agents, and its certificates may be meant
        // only for HTTPS. So it is no error if they cannot be loaded for the server port. If they
        // can be loaded, servers will still try to use TLS with each other. `trial` simulates that
        // handshake, so that the operator gets a warning if it would fail.
        let fault = match tls.load_port_tls(config) {
            Ok(port) if is_server => trial(&port, is_server),
            _ => None,
        };
        let rpc_warning =
            fault.map(|fault| format!("servers will not use TLS with each other: {fault}"));
        return Ok(https_warning.or(rpc_warning));
    }
    if let Some(warning) = unreadable_file_warning(&rpc.files) {
        return Ok(Some(warning));
    }

    let is_only_server = config.role.bootstrap || config.role.bootstrap_expect == 1;
    // Faulty TLS settings are an error only if this server must connect to other agents, so find
    // out whether it has any peers. Even a server that bootstraps a cluster by itself may list
    // peers in `retry_join`. One entry there could be its own address, so it takes two entries to
    // be sure.
    let has_peers = !is_only_server || config.join.agents.len() > 1;
    let port = tls.load_port_tls(config)?;
    // Find out whether agents with these TLS settings can connect to each other. `trial` simulates
    // the handshake between two of them, and returns the reason if it fails.
    let mut fault = trial(&port, is_server);
    if fault.is_none() && is_server {
        // The simulated TLS handshake has succeeded. A server must pass a further test: the other
        // servers must accept its certificate as one that identifies a server.
        fault = port.own_fault();
    }
    // If the simulated handshake has failed, a server could not talk to the other servers, so that
    // is an error. A server without peers gets only a warning. So does a client agent, whose
    // servers may trust other CAs than the simulation assumed.
    match fault {
        Some(fault) if is_server && has_peers => Err(fault.into()),
        warning => Ok(warning.or(https_warning)),
    }
}

fn unreadable_file_warning(listener: &TlsListener) -> Option<String> {
    let paths = [
        &listener.ca_file,
        &listener.ca_path,
        &listener.cert_file,
        &listener.key_file,
    ];
    let path = paths.into_iter().flatten().find(|path| !can_read(path))?;
    Some(format!(
        "cannot read {path:?} here, so the certificates were not checked"
    ))
}

/// Returns the TLS versions from `minimum` upwards. Versions below 1.2 are never offered, whatever
/// the configuration allows.
fn versions(minimum: &str) -> &'static [&'static SupportedProtocolVersion] {
    match minimum {
        "TLSv1_3" | "tls13" => ONLY_TLS13,
        _ => ALL_VERSIONS,
    }
}

static ONLY_TLS13: &[&SupportedProtocolVersion] = &[&version::TLS13];
