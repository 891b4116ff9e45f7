//! Warnings about kubeconfig settings that have no effect, or a different effect than in kubectl.
//!
//! Invariant: no message contains a credential.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Keys that are ignored without a warning. They describe the file or are meant for other programs,
/// and do not affect kubectl's requests either.
const KEYS_WITHOUT_EFFECT: [&str; 4] = ["apiVersion", "kind", "preferences", "extensions"];
/// A warning shows at most this many characters of a key, which is enough to recognise a typo.
const SHOWN_KEY_CHARACTERS_MAX: usize = 32;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Warning {
    #[error("the key {key:?} of {section} is unknown, and is ignored")]
    UnknownKey { section: &'static str, key: String },
    #[error("{key} is ignored, because {because}")]
    Ignored {
        key: &'static str,
        because: &'static str,
    },
    #[error("{key} is ignored: {why}")]
    Unreadable { key: &'static str, why: String },
    #[error("a value in {0} has the wrong type, and is ignored")]
    WrongType(String),
    #[error("{key} is neither true nor false, and counts as false")]
    NotBoolean { key: &'static str },
    #[error("server has no scheme, so it is reached by HTTPS; kubectl would use HTTP")]
    NoScheme,
    #[error("server starts with http://, so a token is sent unencrypted: use https://")]
    CredentialsWithoutTls,
    #[error("requests to its http:// server have no credentials, because {0}")]
    Anonymous(String),
    #[error("the id-token of auth-provider is not renewed when it expires: use an exec plugin")]
    TokenNotRenewed,
    #[error("the pod's service account is used instead, because {0}")]
    ServiceAccountInstead(String),
    #[error("the context's namespace {0:?} is ignored: use -k8s-namespace, or namespace= to join")]
    NamespaceIgnored(String),
}

/// Collects the keys of a kubeconfig section that the section's struct has no field for.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct OtherKeys(BTreeMap<String, IgnoredAny>);

impl OtherKeys {
    pub(super) fn append(&mut self, other: OtherKeys) {
        self.0.extend(other.0);
    }

    pub(super) fn warnings(&self, section: &'static str) -> impl Iterator<Item = Warning> {
        let unknown = self
            .0
            .keys()
            .filter(|key| !KEYS_WITHOUT_EFFECT.contains(&key.as_str()));
        unknown.map(move |key| Warning::UnknownKey {
            section,
            key: first_word(key),
        })
    }
}

/// Returns the part of a key that is safe to log. If the space after a colon is missing, as in
/// `token:abc`, YAML reads the secret as part of the key.
pub(super) fn first_word(key: &str) -> String {
    let word = key
        .chars()
        .take_while(|symbol| symbol.is_alphabetic() || "-_".contains(*symbol));
    word.take(SHOWN_KEY_CHARACTERS_MAX).collect()
}
