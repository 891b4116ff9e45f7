//! What a kubeconfig says that has no effect, or not the effect that it has in kubectl.
//!
//! Invariant: no message contains a credential.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// These describe the file, or are meant for other programs. kubectl's requests ignore them too.
const KEYS_WITHOUT_EFFECT: [&str; 4] = ["apiVersion", "kind", "preferences", "extensions"];
/// Enough to recognise a misspelt key.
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

/// The keys of a section for which its type has no field.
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

/// Without a space after its colon, a secret is part of its key.
pub(super) fn first_word(key: &str) -> String {
    let word = key
        .chars()
        .take_while(|symbol| symbol.is_alphabetic() || "-_".contains(*symbol));
    word.take(SHOWN_KEY_CHARACTERS_MAX).collect()
}
