//! The keys that balancers share, and their values in JSON. Times are milliseconds since 1970.
//!
//! Every balancer follows `state/`, which is small and has no secret. It reads a key of `private/`
//! only when it needs it. Balancers of different versions share these keys, so fields are only
//! ever added. That also holds for the records that `schedule` defines.

use std::collections::BTreeSet;
use std::fmt;

use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_api::kv::KvPair;

/// The names of the keys for one CA.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// The setting `key_prefix`.
    pub prefix: String,
    folder: String,
}

impl Keys {
    /// Each CA has its own folder, so that a test CA's certificates are replaced after a switch.
    pub fn new(prefix: &str, directory: &str) -> Keys {
        let host = directory
            .split('/')
            .nth(2)
            .unwrap_or_default()
            .rsplit('@')
            .next();
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '.';
        let host = host
            .unwrap_or_default()
            .replace(|letter| !is_plain(letter), "-");
        let folder = format!("{prefix}{host}-{:08x}/", short_hash(directory));
        Keys {
            prefix: prefix.to_owned(),
            folder,
        }
    }

    pub fn state(&self) -> String {
        format!("{}state/", self.folder)
    }

    /// The folder of the [`Presence`] keys.
    pub fn balancers(&self) -> String {
        format!("{}state/balancers/", self.folder)
    }

    /// A [`NameRecord`](crate::schedule::NameRecord).
    pub fn name(&self, name: &str) -> String {
        format!("{}state/names/{name}", self.folder)
    }

    /// The lock of the balancer that orders. Its value is the [`OpenChallenge`], or null.
    pub fn order(&self, name: &str) -> String {
        format!("{}state/orders/{name}", self.folder)
    }

    pub fn ledger(&self) -> String {
        format!("{}state/ledger", self.folder)
    }

    pub fn account_lock(&self) -> String {
        format!("{}account-lock", self.folder)
    }

    /// An [`AccountSecret`].
    pub fn account(&self) -> String {
        format!("{}private/account", self.folder)
    }

    /// A [`CertificateSecret`].
    pub fn certificate(&self, name: &str) -> String {
        format!("{}private/certificates/{name}", self.folder)
    }

    /// An [`OrderSecret`].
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
    pub fn or_default(pair: Option<&KvPair>) -> Versioned<T> {
        let value = pair.and_then(|pair| serde_json::from_slice(&pair.value.0).ok());
        Versioned {
            value: value.unwrap_or_default(),
            index: pair.map_or(0, |it| it.modify_index),
        }
    }
}

/// A running balancer.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Presence {
    /// Of the challenges that it answers.
    pub tokens: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct OpenChallenge {
    pub kind: ChallengeKind,
    pub token: String,
    /// The key authorization, which anybody may fetch from the balancer.
    pub answer: String,
}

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

// The values with a private key have no `Debug`. All keys and chains are in PEM.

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

/// An order that any balancer can complete.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct OrderSecret {
    pub url: String,
    pub key: String,
}

/// The same on every balancer, and in every version.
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
