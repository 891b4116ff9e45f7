//! The keys that balancers share, and their values in JSON. Times are milliseconds since 1970.
//!
//! Every balancer follows `state/`, which is small and has no secret. It reads a key of `private/`
//! only when it needs it. Balancers of different versions share these keys, so fields are only
//! ever added.

use std::collections::{BTreeMap, BTreeSet};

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
        let host = directory.split('/').nth(2).unwrap_or_default().rsplit('@').next();
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '.';
        let host = host.unwrap_or_default().replace(|letter| !is_plain(letter), "-");
        let folder = format!("{prefix}{host}-{:08x}/", short_hash(directory));
        Keys { prefix: prefix.to_owned(), folder }
    }

    pub fn state(&self) -> String {
        format!("{}state/", self.folder)
    }

    /// The folder of the [`Presence`] keys.
    pub fn balancers(&self) -> String {
        format!("{}state/balancers/", self.folder)
    }

    /// A [`NameRecord`].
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

/// All of `state/` at one index.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub names: BTreeMap<String, Versioned<NameRecord>>,
    pub orders: BTreeMap<String, OrderLock>,
    pub balancers: Vec<Presence>,
    pub ledger: Ledger,
}

impl Snapshot {
    /// A damaged value counts as an empty one, and the next write replaces it.
    pub fn parse(folder: &str, pairs: Vec<KvPair>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for pair in pairs {
            let path = pair.key.strip_prefix(folder).unwrap_or_default();
            let is_held = !pair.session.is_empty();
            match path.split_once('/').unwrap_or((path, "")) {
                ("names", name) => {
                    snapshot.names.insert(name.to_owned(), Versioned::or_default(Some(&pair)));
                }
                ("orders", name) if is_held => {
                    let Versioned { value: challenge, index } = Versioned::or_default(Some(&pair));
                    let lock = OrderLock { session: pair.session.clone(), index, challenge };
                    snapshot.orders.insert(name.to_owned(), lock);
                }
                ("balancers", _) if is_held => {
                    snapshot.balancers.push(Versioned::or_default(Some(&pair)).value);
                }
                ("ledger", "") => snapshot.ledger = Versioned::or_default(Some(&pair)).value,
                _ => {}
            }
        }
        snapshot
    }

    /// True if the challenge is known, and every running balancer answers it.
    pub fn is_answered_by_all(&self, token: &str) -> bool {
        let mut open = self.orders.values().flat_map(|lock| &lock.challenge);
        open.any(|challenge| challenge.token == token)
            && self.balancers.iter().all(|balancer| balancer.tokens.contains(token))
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
        Versioned { value: value.unwrap_or_default(), index: pair.map_or(0, |it| it.modify_index) }
    }
}

#[derive(Debug)]
pub(crate) struct OrderLock {
    pub session: String,
    pub index: u64,
    pub challenge: Option<OpenChallenge>,
}

/// The certificate of a name, and the attempts since that was issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NameRecord {
    pub certificate: Option<Issued>,
    /// The attempts that the CA has refused. They count against its limits.
    pub refusals: usize,
    /// The attempts since then that got no verdict, including the one under way.
    pub outages: usize,
    pub last_attempt_ms: u64,
    pub retry_ms: u64,
    /// Empty while failures are followed by a quick retry.
    pub error: String,
    /// The one that has worked, or is tried next.
    pub challenge: Option<ChallengeKind>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Issued {
    pub serial: String,
    pub not_before_ms: u64,
    pub not_after_ms: u64,
    /// By the clock of the balancer.
    pub received_ms: u64,
    pub renew_ms: u64,
    /// Its identifier for the CA's renewal information. Source: RFC 9773, section 4.1.
    pub renewal_id: Option<String>,
    /// When to ask for that information next.
    pub ask_ms: u64,
}

/// What all balancers have used of the CA's limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Ledger {
    pub orders_ms: Vec<u64>,
    pub new_names_ms: BTreeMap<String, u64>,
    pub paused_until_ms: u64,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum ChallengeKind {
    #[serde(rename = "http-01")]
    #[display("http-01")]
    Http01,
    #[serde(rename = "tls-alpn-01")]
    #[display("tls-alpn-01")]
    TlsAlpn01,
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
    use tribune_api::json::Base64;

    use super::*;

    fn snapshot(rows: &[(&str, &str, &str)]) -> Snapshot {
        let pair = |(key, session, value): &(&str, &str, &str)| KvPair {
            key: format!("s/{key}"),
            session: (*session).to_owned(),
            value: Base64(value.as_bytes().to_vec().into()),
            modify_index: 7,
            ..KvPair::default()
        };
        Snapshot::parse("s/", rows.iter().map(pair).collect())
    }

    #[test]
    fn a_challenge_waits_for_every_running_balancer() {
        let order = ("orders/a.test", "1", r#"{"Kind": "http-01", "Token": "t", "Answer": "t.k"}"#);
        let ready = ("balancers/1", "1", r#"{"Tokens": ["t"]}"#);
        assert!(snapshot(&[order, ready]).is_answered_by_all("t"));
        assert!(!snapshot(&[order, ready, ("balancers/2", "2", "{}")]).is_answered_by_all("t"));
        assert!(snapshot(&[order, ready, ("balancers/2", "", "{}")]).is_answered_by_all("t"));
        assert!(!snapshot(&[]).is_answered_by_all("t"));
    }

    #[test]
    fn a_damaged_record_keeps_its_index_and_a_key_without_a_session_is_no_lock() {
        let snapshot = snapshot(&[("names/a.test", "", "{"), ("orders/a.test", "", "null")]);
        let record = &snapshot.names["a.test"];
        assert_eq!((&record.value, record.index), (&NameRecord::default(), 7));
        assert!(snapshot.orders.is_empty());
    }

    #[test]
    fn each_directory_has_its_own_folder() {
        let state = |directory| Keys::new("p/", directory).state();
        assert!(state("https://user:secret@ca.test:1/a").starts_with("p/ca.test-1-"));
        assert_ne!(state("https://ca.test/a"), state("https://ca.test/b"));
    }
}
