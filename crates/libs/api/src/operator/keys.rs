//! The JSON types of gossip encryption keys and of certificates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::acl::Credential;
use crate::time::GoTime;

/// The body of a request that changes the gossip keyring.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyringChange {
    /// The gossip key, in base64.
    pub key: Credential,
}

/// The keys of one gossip pool. Source: recordings of Consul 1.8.7.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PoolKeyring {
    /// True for the pool of all datacenters' servers, false for the pool of one datacenter.
    #[serde(rename = "WAN")]
    pub wan: bool,
    pub datacenter: String,
    pub segment: String,
    /// For each key in base64, the number of nodes that have it.
    pub keys: BTreeMap<String, usize>,
    /// For each key in base64, the number of nodes that encrypt with it.
    pub primary_keys: BTreeMap<String, usize>,
    pub num_nodes: usize,
}

/// The certificates in a [`CertificateListing`]. This type can also be decoded directly from the
/// response of `/v1/operator/certificates`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Certificates {
    /// The certificates that the agent presents or trusts.
    pub certificates: Vec<Certificate>,
    /// The nodes whose certificates expire soon, each with the day of the expiry. The agent that
    /// answers the request does not list itself here, because its own certificates are in
    /// `certificates`.
    pub expiring_nodes: BTreeMap<String, String>,
}

/// The response of `/v1/operator/certificates`: the agent's [`Certificates`], and the root
/// certificate with which the built-in CA signs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct CertificateListing {
    #[serde(flatten)]
    pub list: Certificates,
    /// The serial number of the root certificate with which the built-in CA currently signs. It is
    /// `None` unless the answering agent is a server that uses the built-in CA. Older versions of
    /// Tribune do not send this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_root: Option<String>,
}

impl CertificateListing {
    pub fn new(list: Certificates, signing_root: Option<String>) -> Self {
        CertificateListing { list, signing_root }
    }
}

/// One certificate that an agent presents or trusts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Certificate {
    /// The configuration block that uses the certificate, such as `https`.
    pub usage: String,
    #[serde(rename = "IsCA")]
    pub is_ca: bool,
    pub subject: String,
    pub issuer: String,
    pub serial_number: String,
    /// The file that contains the certificate. Empty for certificates of the built-in CA.
    pub file: String,
    pub not_after: GoTime,
    /// The validity of the certificate: `ok`, `expires soon` or `expired`.
    pub status: String,
}
