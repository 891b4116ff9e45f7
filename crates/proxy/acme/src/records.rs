//! The KV keys through which load balancers share their ACME certificates and orders, and the JSON
//! values of those keys. Times are milliseconds since 1970.
//!
//! Every balancer watches `state/`, which is small and contains no secrets. A key in `private/` is
//! read only when it is needed. Balancers of different versions share these keys, so fields may be
//! added but never removed or renamed. The same applies to the records that `renewal_schedule`
//! defines.

use std::collections::BTreeSet;
use std::fmt;

use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_api::kv::KvPair;

/// A balancer locks a KV key while it orders a certificate, and publishes the ACME challenge as
/// that key's value. This is the value while no listener has to answer a challenge.
pub(crate) const NO_CHALLENGE: &[u8] = b"null";

/// Builds the names of the KV keys that balancers share for one CA.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// The setting `key_prefix`.
    pub prefix: String,
    /// The prefix of this CA's keys: `prefix`, the CA's host, a hash of its URL, and a slash.
    folder: String,
}

impl Keys {
    /// `directory` is the URL of the CA's ACME directory. Each CA gets its own key prefix. After a
    /// switch from a test CA to a real one, the balancers therefore find no certificates, and order
    /// new ones.
    pub fn new(prefix: &str, directory: &str) -> Keys {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '.';
        let host = url_host(directory).replace(|letter| !is_plain(letter), "-");
        let folder = format!("{prefix}{host}-{:08x}/", short_hash(directory));
        Keys {
            prefix: prefix.to_owned(),
            folder,
        }
    }

    /// Returns the prefix of the KV keys with the shared ACME state, such as the orders in
    /// progress. Every balancer watches these keys, and they contain no secrets.
    pub fn state(&self) -> String {
        format!("{}state/", self.folder)
    }

    /// Returns the prefix of the keys that hold each balancer's [`Presence`].
    pub fn balancers(&self) -> String {
        format!("{}state/balancers/", self.folder)
    }

    /// Returns the key that holds a host name's
    /// [`NameRecord`](crate::renewal_schedule::NameRecord).
    pub fn name(&self, name: &str) -> String {
        format!("{}state/names/{name}", self.folder)
    }

    /// Returns the KV key that a load balancer locks while it orders a certificate for `name`. The
    /// key's value contains no secrets: it is the [`OpenChallenge`], or JSON `null`. The order's
    /// URL and private key are stored under another KV key, which `open_order` returns.
    pub fn order(&self, name: &str) -> String {
        format!("{}state/orders/{name}", self.folder)
    }

    /// Returns the key that holds a host name's
    /// [`PublishedRecords`](crate::renewal_schedule::PublishedRecords).
    pub fn dns_records(&self, name: &str) -> String {
        format!("{}state/dns-records/{name}", self.folder)
    }

    /// Returns the key that records how much of the CA's rate limits the balancers have used.
    pub fn ledger(&self) -> String {
        format!("{}state/ledger", self.folder)
    }

    /// Returns the key that a balancer locks while it creates the account at the CA.
    pub fn account_lock(&self) -> String {
        format!("{}account-lock", self.folder)
    }

    /// Returns the key that holds the [`AccountSecret`].
    pub fn account(&self) -> String {
        format!("{}private/account", self.folder)
    }

    /// Returns the key that holds a host name's [`CertificateSecret`].
    pub fn certificate(&self, name: &str) -> String {
        format!("{}private/certificates/{name}", self.folder)
    }

    /// Returns the KV key that holds the [`OrderSecret`] of a host name's unfinished certificate
    /// order. This key normally remains after a failed attempt, so that the next attempt can resume
    /// the same order.
    pub fn open_order(&self, name: &str) -> String {
        format!("{}private/orders/{name}", self.folder)
    }
}

/// A value with the index of its last change, which is 0 if its key does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versioned<T> {
    pub value: T,
    pub index: u64,
}

impl<T: DeserializeOwned + Default> Versioned<T> {
    /// Decodes a KV pair. A missing or damaged value becomes the default value.
    pub fn or_default(pair: Option<&KvPair>) -> Versioned<T> {
        let value = pair.and_then(|pair| serde_json::from_slice(&pair.value.0).ok());
        Versioned {
            value: value.unwrap_or_default(),
            index: pair.map_or(0, |pair| pair.modify_index),
        }
    }
}

/// What a running balancer publishes about itself to the other balancers.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Presence {
    /// The tokens of the challenges that this balancer is ready to answer.
    pub tokens: BTreeSet<String>,
}

/// A challenge with which the CA is testing that the balancers control a host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct OpenChallenge {
    pub kind: ChallengeKind,
    pub token: String,
    /// The key authorization, which anybody may fetch from the balancer.
    pub answer: String,
}

/// A type of challenge that a listener answers. DNS-01 must not become a variant: a balancer of an
/// earlier version could not decode a record that contains it, and would order the name again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChallengeKind {
    #[serde(rename = "http-01")]
    Http01,
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
}

impl fmt::Display for ChallengeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ChallengeKind::Http01 => "http-01",
            ChallengeKind::TlsAlpn01 => "tls-alpn-01",
        })
    }
}

// The following types contain private keys, so they do not implement `Debug`. All keys and
// certificate chains are in PEM format.

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AccountSecret {
    pub url: String,
    pub email: Option<String>,
    pub key: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CertificateSecret {
    pub chain: String,
    pub key: String,
}

/// The URL and the private key of an unfinished ACME order. They are stored in the cluster, so that
/// any load balancer can complete the order.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct OrderSecret {
    pub url: String,
    pub key: String,
}

/// Returns the host and the port of a URL of the form `https://user:password@host:port/path`, where
/// the user and the port are optional.
fn url_host(url: &str) -> &str {
    let authority = url.split('/').nth(2).unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

/// Returns a 32-bit hash that is identical on every balancer and in every version of Tribune.
pub(crate) fn short_hash(text: &str) -> u32 {
    let hash = digest(&SHA256, text.as_bytes());
    u32::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_has_its_own_folder() {
        let state = |directory| Keys::new("p/", directory).state();
        assert!(state("https://user:secret@ca.test:1/a").starts_with("p/ca.test-1-"));
        assert_ne!(state("https://ca.test/a"), state("https://ca.test/b"));
    }
}
