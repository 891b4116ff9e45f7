//! Why a load balancer cannot get a certificate from a certificate authority (CA) by ACME. The
//! messages appear in the log and in `tribune status`.

use crate::dns::solver::DnsFailure;
use crate::records::ChallengeKind;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcmeError {
    #[error("load_balancer: acme.{key} {reason}")]
    Setting { key: &'static str, reason: String },
    #[error("the cluster does not answer: {0}")]
    Cluster(String),
    /// The balancer's ACL token lacks the permission that the string describes.
    #[error(
        "the balancer's token needs {0}. In an agent, that is the agent token; for tribune lb, \
         the one of -token"
    )]
    Denied(String),
    /// The KV store keeps a history of old values for the keys under `prefix`, and the load
    /// balancer cannot turn that off. The balancer stores private keys there, which would remain
    /// readable in the history after being replaced or deleted.
    #[error(
        "the history of keys would keep old private keys, and the balancer cannot turn it off: \
         {reason}. Run `tribune kv limits -history=0 {prefix}`"
    )]
    History { prefix: String, reason: String },
    /// A transaction on the KV keys that the load balancers share has failed, because another
    /// balancer wrote first or a session has expired.
    #[error("the shared keys have changed: {0}")]
    Conflict(String),
    /// The value of this KV key cannot be decoded.
    #[error("the key {0:?} is damaged: delete it")]
    Damaged(String),
    #[error("the CA is not available: {0}")]
    Outage(String),
    #[error("the CA no longer knows the account, so a new one is created")]
    NoAccount,
    /// The CA refuses the ACME account itself. Unlike `Refusal`, this says nothing about the host
    /// name for which a certificate was being ordered.
    #[error("the CA refuses the account: {0}")]
    Account(String),
    #[error("the CA refuses: {0}")]
    Refusal(String),
    #[error("the CA cannot validate the name by {challenge}: {reason}")]
    Validation {
        challenge: ChallengeKind,
        reason: String,
    },
    #[error("the CA cannot validate the name by dns-01: {0}")]
    DnsValidation(String),
    /// The TXT record was not published, so the CA has not been asked to validate the name.
    #[error("cannot publish the TXT record for the CA: {0}")]
    Dns(DnsFailure),
    #[error("the balancers have placed as many orders as the CA allows for now")]
    OrderLimit,
    #[error("the balancers have reached acme.max_new_certificates for this week")]
    NameLimit,
    #[error("the CA has asked all clients to wait")]
    Paused,
}

// `#[from]` would also expose the failure as the source, and a chain of errors would show it twice.
impl From<DnsFailure> for AcmeError {
    fn from(failure: DnsFailure) -> AcmeError {
        AcmeError::Dns(failure)
    }
}

impl AcmeError {
    /// True if the CA has tested a challenge, and the test has failed.
    pub(crate) fn is_failed_validation(&self) -> bool {
        matches!(self, Self::Validation { .. } | Self::DnsValidation(_))
    }

    /// True if the CA has decided against the order, as opposed to not having decided.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refusal(_)) || self.is_failed_validation()
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn a_failure_that_is_part_of_the_message_is_not_also_the_source() {
        let error = AcmeError::from(DnsFailure("refused".to_owned()));
        assert!(error.to_string().ends_with(": refused"));
        assert!(error.source().is_none());
    }
}
