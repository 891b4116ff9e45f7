//! The interface through which the ACME client publishes the TXT records of DNS-01 challenges.
//! The code for name servers and clouds is in a later layer, which supplies the implementation.

use serde::{Deserialize, Serialize};
use tribune_base::task::BoxFuture;
use tribune_routes::settings::DnsSettings;

/// Publishes and removes TXT records, as a `dns` block describes. Each method has a time limit.
pub trait DnsSolver: Send + Sync {
    /// Returns the name at which a TXT record must be published so that the CA finds it when it
    /// looks up `name`. That is another name if `name` is an alias.
    fn record_name<'a>(
        &'a self,
        settings: &'a DnsSettings,
        name: &'a str,
    ) -> BoxFuture<'a, Result<String, DnsFailure>>;

    /// Adds the value unless it exists, and waits until the CA can see it. Other values of the same
    /// name remain.
    fn publish<'a>(
        &'a self,
        settings: &'a DnsSettings,
        record: &'a TxtRecord,
    ) -> BoxFuture<'a, Result<(), DnsFailure>>;

    /// Removes the value if it exists. Other values of the same name remain.
    fn remove<'a>(
        &'a self,
        settings: &'a DnsSettings,
        record: &'a TxtRecord,
    ) -> BoxFuture<'a, Result<(), DnsFailure>>;
}

/// One value of a TXT record. It is public in the DNS, so it is not a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TxtRecord {
    /// The name in lower case, without a final dot.
    pub name: String,
    pub value: String,
}

impl TxtRecord {
    /// True if the record could belong to a challenge. A record from the KV store must pass this
    /// test, because its strings become part of API requests and of a program's arguments.
    pub(crate) fn is_well_formed(&self) -> bool {
        let is_plain = |text: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            !text.is_empty() && text.bytes().all(is_allowed)
        };
        let has_plain_name = self.name.split('.').all(is_plain) && !self.name.starts_with('-');
        has_plain_name && self.value.len() == VALUE_BYTES && is_plain(&self.value)
    }
}

/// Why a [`DnsSolver`] has failed. The message is logged and stored in the KV store, so it must not
/// contain a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:.600}")]
pub struct DnsFailure(pub String);

/// The length of a SHA-256 hash in Base64 without padding. Source: RFC 8555, section 8.4.
const VALUE_BYTES: usize = 43;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A solver for tests without a `dns` block, which must never call it.
    pub(crate) struct UnusedSolver;

    impl DnsSolver for UnusedSolver {
        fn record_name(
            &self,
            _: &DnsSettings,
            name: &str,
        ) -> BoxFuture<'_, Result<String, DnsFailure>> {
            panic!("{name} is looked up")
        }

        fn publish(
            &self,
            _: &DnsSettings,
            record: &TxtRecord,
        ) -> BoxFuture<'_, Result<(), DnsFailure>> {
            panic!("{record:?} is published")
        }

        fn remove(
            &self,
            _: &DnsSettings,
            record: &TxtRecord,
        ) -> BoxFuture<'_, Result<(), DnsFailure>> {
            panic!("{record:?} is removed")
        }
    }

    #[test]
    fn only_the_record_of_a_challenge_is_well_formed() {
        let hash = "-_".repeat(21) + "a";
        for (name, value, expected) in [
            ("_acme-challenge.a.test", hash.as_str(), true),
            ("_acme-challenge.a.test", "v=spf1 -all", false),
            ("a test", &hash, false),
            ("--help", &hash, false),
            ("", &hash, false),
        ] {
            let record = TxtRecord {
                name: name.to_owned(),
                value: value.to_owned(),
            };
            assert_eq!(record.is_well_formed(), expected, "{record:?}");
        }
    }
}
