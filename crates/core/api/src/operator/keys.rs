//! The JSON types of the keys of gossip, and of certificates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::acl::Credential;
use crate::time::GoTime;

/// The body of a request that changes the keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyringChange {
    /// In base64.
    pub key: Credential,
}

/// The keys of one gossip pool. Source: recordings of Consul 1.8.7.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PoolKeyring {
    #[serde(rename = "WAN")]
    pub wan: bool,
    pub datacenter: String,
    pub segment: String,
    /// For each key in base64, the number of nodes that have it.
    pub keys: BTreeMap<String, usize>,
    /// The number of those that encrypt with it.
    pub primary_keys: BTreeMap<String, usize>,
    pub num_nodes: usize,
}

/// The certificates in a [`CertificateListing`]. It also decodes from the whole answer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Certificates {
    /// Those that the agent shows or trusts.
    pub certificates: Vec<Certificate>,
    /// The other nodes with a certificate that expires soon, and the day of that.
    pub expiring_nodes: BTreeMap<String, String>,
}

/// The whole answer of `/v1/operator/certificates`, with the fields that [`Certificates`] lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct CertificateListing {
    #[serde(flatten)]
    pub list: Certificates,
    /// The serial number of the built-in CA's signing root. None if that CA's roots are not listed.
    /// Earlier releases do not send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_root: Option<String>,
}

impl CertificateListing {
    pub fn new(list: Certificates, signing_root: Option<String>) -> Self {
        CertificateListing { list, signing_root }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Certificate {
    /// The block of the configuration, such as `https`.
    pub usage: String,
    #[serde(rename = "IsCA")]
    pub is_ca: bool,
    pub subject: String,
    pub issuer: String,
    pub serial_number: String,
    /// Empty for the built-in CA's certificates.
    pub file: String,
    pub not_after: GoTime,
    /// `ok`, `expires soon` or `expired`.
    pub status: String,
}
