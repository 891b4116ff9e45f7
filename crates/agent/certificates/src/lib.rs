//! The certificates of the running agent. This crate reads certificate files, obtains and renews
//! the certificates that servers sign, and warns before any of them expires.
//!
//! `AgentTls` holds the TLS settings for connections between agents. They change in two steps:
//! `prepare` reads and tests the files, and `replace` puts the result to use. `try_certificates`
//! tests the files without starting an agent.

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
        // `auto_encrypt` has two sides: a client agent gets its certificate from the servers, and a
        // server signs such certificates. `has_auto_encrypt` covers both.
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
    let has_https = config.network.has_https();
    let mut https_warning = None;
    if has_https {
        https_warning = unreadable_file_warning(&config.https);
        if https_warning.is_none() {
            https::server(&config.https, "https", &tls.automatic)?;
        }
    }

    // Only one warning is returned. The one about TLS between agents comes first if the agent
    // requires that TLS. Otherwise the one about HTTPS does.
    if config.rpc_tls.is_required(config.role.server) {
        let rpc_warning = try_required_rpc_tls(&tls, config)?;
        Ok(rpc_warning.or(https_warning))
    } else {
        let rpc_warning = try_optional_rpc_tls(&tls, config);
        Ok(https_warning.or(rpc_warning))
    }
}

/// Tests TLS between agents where the configuration does not require it. Servers still try to use
/// TLS with each other, so this returns a warning if their handshake would fail.
fn try_optional_rpc_tls(tls: &AgentTls, config: &RuntimeConfig) -> Option<String> {
    let is_server = config.role.server;
    // Ignore an error in loading the certificate files. TLS between agents is optional here, and
    // the operator may have configured the files only for HTTPS.
    let fault = match tls.load_port_tls(config) {
        Ok(port) if is_server => trial(&port, is_server),
        _ => None,
    };
    fault.map(|fault| format!("servers will not use TLS with each other: {fault}"))
}

/// Tests TLS between agents where the configuration requires it, by simulating a handshake. Returns
/// a warning for a problem that may not stop the agent from working.
fn try_required_rpc_tls(tls: &AgentTls, config: &RuntimeConfig) -> Result<Option<String>, Failure> {
    if let Some(warning) = unreadable_file_warning(&config.rpc_tls.files) {
        return Ok(Some(warning));
    }
    let is_server = config.role.server;
    let port = tls.load_port_tls(config)?;
    let mut fault = trial(&port, is_server);
    if fault.is_none() && is_server {
        // The other servers must also accept the certificate as one that identifies a server.
        fault = port.own_fault();
    }
    // A faulty certificate is an error only on a server that must talk to other servers. A client
    // agent gets a warning, because the test above uses the agent's own CAs, and its servers may
    // trust different ones.
    match fault {
        Some(fault) if is_server && has_peers(config) => Err(fault.into()),
        warning => Ok(warning),
    }
}

/// True if a server with this configuration must connect to other agents.
fn has_peers(config: &RuntimeConfig) -> bool {
    let bootstraps_alone = config.role.bootstrap || config.role.bootstrap_expect == 1;
    // A server that bootstraps alone still has peers if `retry_join` names another agent. A single
    // entry could be the server's own address, so require at least two.
    let joins_others = config.join.agents.len() > 1;
    !bootstraps_alone || joins_others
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

static ONLY_TLS13: &[&SupportedProtocolVersion] = &[&version::TLS13];

/// Returns the TLS versions from `minimum` upwards. Versions below 1.2 are never offered, whatever
/// the configuration allows.
fn versions(minimum: &str) -> &'static [&'static SupportedProtocolVersion] {
    match minimum {
        "TLSv1_3" | "tls13" => ONLY_TLS13,
        _ => ALL_VERSIONS,
    }
}
