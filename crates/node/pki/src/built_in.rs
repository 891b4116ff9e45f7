//! The built-in CA. Its roots are in the replicated state, so every server can sign. This file
//! signs for client agents. No certificate of the CA makes a server.
//!
//! Invariant: of a request, only the key and the checked names enter the certificate.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use ring::digest;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, DnsName};
use serde::{Deserialize, Serialize};
use tribune_base::entropy::random_u64;
use tribune_state::connect::CaRoot;
use tribune_state::{Caller, Index, Secret};
use uuid::Uuid;

use super::authority::CLOCK_SKEW;
use super::{
    Authority, AuthorityError, CertificateInfo, LeafSpec, LeafUse, RootSpec, requested_key,
};

/// The name of the built-in provider's root. Source: Consul 2.1 documentation, "Built-in CA".
const ROOT_NAME: &str = "Consul CA Primary Cert";
/// In the URI of an agent's certificate, the name of its node follows this.
const NODE_MARK: &str = "/id/";
/// The most further names of a certificate.
const NAMES_MAX: usize = 64;

/// How long the certificates of the CA are valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes {
    pub root: Duration,
    pub leaf: Duration,
}

/// A client agent asks for its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRequest {
    pub node: String,
    pub datacenter: String,
    /// The token that must have `node:write`.
    pub caller: Caller,
    /// For a new node: a token that may add one, and the id of the node. If `caller` is not a token
    /// yet, it becomes that of the node.
    pub new_node: Option<(Caller, String)>,
    /// PKCS #10, which proves that the agent has the key.
    pub signing_request: Vec<u8>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// A new key in PEM form, and the request to sign it.
///
/// # Errors
/// If the operating system provides no entropy.
pub fn new_key() -> Result<(String, Vec<u8>), AuthorityError> {
    let key = KeyPair::generate()?;
    Ok((
        key.serialize_pem(),
        CertificateParams::default()
            .serialize_request(&key)?
            .der()
            .to_vec(),
    ))
}

/// Creates a root for the trust domain of a cluster.
///
/// # Errors
/// If the operating system provides no entropy.
pub fn new_root(cluster_id: Uuid, valid_for: Duration) -> Result<CaRoot, AuthorityError> {
    root_row(root_spec(cluster_id, valid_for).create(None)?)
}

pub fn root_spec(cluster_id: Uuid, valid_for: Duration) -> RootSpec {
    let common_name = format!("pri-{:08x}.consul.ca", random_u64() >> 32);
    let uri = Some(format!("spiffe://{cluster_id}.consul"));
    RootSpec {
        common_name,
        uri,
        domains: Vec::new(),
        valid_for,
    }
}

pub fn root_row(root: super::PemPair) -> Result<CaRoot, AuthorityError> {
    let der = CertificateDer::from_pem_slice(root.certificate.as_bytes()).ok();
    let read = der.and_then(|der| Some((CertificateInfo::parse(&der)?, der)));
    let (info, der) = read.ok_or(rcgen::Error::CouldNotParseCertificate)?;
    Ok(CaRoot {
        id: colons(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &der).as_ref()),
        name: ROOT_NAME.to_owned(),
        serial_number: u64::from_str_radix(&info.serial.replace(':', ""), 16).unwrap_or_default(),
        signing_key_id: super::key_id(&root.certificate).unwrap_or_default(),
        not_before_s: info.not_before_s,
        not_after_s: info.not_after_s,
        root_cert: root.certificate,
        signing_key: Secret::new(root.key),
        private_key_type: "ec".to_owned(),
        private_key_bits: 256,
        active: true,
        create_index: Index(0),
        modify_index: Index(0),
    })
}

/// The cluster that made a root. After a restore it may be another one.
pub fn cluster_of(root: &str) -> Option<Uuid> {
    let uri = CertificateInfo::parse_pem(root.as_bytes())
        .pop()?
        .uris
        .pop()?;
    uri.strip_prefix("spiffe://")?
        .split_once('.')?
        .0
        .parse()
        .ok()
}

/// When a certificate of this CA was made, in seconds since 1970.
pub fn made_at_s(not_before_s: i64) -> i64 {
    not_before_s.saturating_add_unsigned(CLOCK_SKEW.as_secs())
}

/// The middle of its life.
pub fn renew_at_s(not_before_s: i64, not_after_s: i64) -> i64 {
    made_at_s(not_before_s).midpoint(not_after_s)
}

/// Why a client agent gets no certificate.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("auto_encrypt has more than {NAMES_MAX} names and addresses")]
    TooManyNames,
    #[error(
        "{0:?} is the name of a server, or is not a plain DNS name: remove it from \
         auto_encrypt.dns_san"
    )]
    ForbiddenName(String),
    #[error("the signing request is invalid: {0}")]
    InvalidRequest(rcgen::Error),
    #[error(transparent)]
    Authority(AuthorityError),
}

/// The certificate for a request whose permissions are checked.
///
/// # Errors
/// The reason for the agent.
pub fn sign(
    root: &CaRoot,
    request: &CertificateRequest,
    valid_for: Duration,
) -> Result<String, SignError> {
    let CertificateRequest {
        node,
        datacenter,
        dns_names,
        addresses,
        ..
    } = request;
    if dns_names.len() + addresses.len() > NAMES_MAX {
        return Err(SignError::TooManyNames);
    }
    if let Some(name) = dns_names.iter().find(|name| !may_be_of_client(name)) {
        return Err(SignError::ForbiddenName(name.clone()));
    }
    let key = requested_key(&request.signing_request).map_err(SignError::InvalidRequest)?;
    let cluster = cluster_of(&root.root_cert).unwrap_or_default();
    let id = uri_part(node);
    let loopback = [
        IpAddr::from(Ipv4Addr::LOCALHOST),
        Ipv6Addr::LOCALHOST.into(),
    ];
    let spec = LeafSpec {
        // With a blank, no program takes it for the name of a host.
        common_name: format!("client agent {node}"),
        dns_names: [&["localhost".to_owned()], &dns_names[..]].concat(),
        addresses: [&loopback, &addresses[..]].concat(),
        uri: Some(format!(
            "spiffe://{cluster}.consul/agent/client/dc/{datacenter}{NODE_MARK}{id}"
        )),
        used_by: LeafUse::Agent,
        valid_for,
    };
    let authority = Authority::load(
        root.root_cert.as_bytes(),
        root.signing_key.expose().as_bytes(),
    );
    authority
        .and_then(|ca| ca.sign(&spec, &key))
        .map_err(SignError::Authority)
}

/// False for the certificate of a service.
pub fn is_of_agent(certificate: &CertificateInfo) -> bool {
    certificate
        .uris
        .iter()
        .any(|uri| uri.split('/').nth(3) == Some("agent"))
}

/// True if a certificate of this CA is for this node.
pub fn is_of_node(certificate: &CertificateInfo, node: &str) -> bool {
    certificate
        .uris
        .iter()
        .any(|uri| uri.ends_with(&format!("{NODE_MARK}{}", uri_part(node))))
}

/// False for a wildcard, and for the name of a server in any datacenter.
pub fn may_be_of_client(name: &str) -> bool {
    DnsName::try_from(name).is_ok()
        && !name
            .split('.')
            .any(|label| label.eq_ignore_ascii_case("server"))
}

fn uri_part(name: &str) -> String {
    let encoded = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    name.bytes().map(encoded).collect()
}

/// Bytes as hexadecimal pairs with colons between them.
fn colons(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .join(":")
}
