//! Records which datacenter is the primary: the one that owns the tokens, policies, roles and
//! configuration entries, which the other datacenters replicate.
//!
//! The `primary_datacenter` setting names the primary, but an operator can promote another
//! datacenter. That one then issues a `Claim`, which the datacenters pass on to each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::acl::digest;

/// A datacenter's record of which datacenter is the primary. The record does not exist until the
/// servers are configured with another primary, or the datacenter hears of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Ownership {
    /// The name of the primary datacenter. It is the local datacenter's name if that is the
    /// primary.
    pub primary: String,
    /// The value of the `primary_datacenter` setting that most recently took effect. The setting
    /// takes effect again only when it differs from this value. So an outdated configuration file
    /// does no harm after an operator has promoted another datacenter to primary.
    pub configured: String,
    /// The value of `Claim::term`, which counts promotions of a datacenter to primary, at the time
    /// when `configured` took effect. It is not a Raft term.
    pub configured_in: u64,
    /// True if this cluster has taken over the role of primary datacenter, or has handed that role
    /// to another datacenter. It is false for a new cluster that merely has the name of a former
    /// primary.
    pub was_primary: bool,
    /// The latest announcement known here that a datacenter has been promoted to primary.
    pub claim: Option<Claim>,
    /// True while this datacenter is about to become the primary, and is still fetching the last
    /// changes to ACL objects and configuration entries from the other datacenters.
    pub is_taking_over: bool,
}

/// The announcement that a datacenter has been promoted to primary, which datacenters pass on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Claim {
    /// A counter that rises each time a datacenter is promoted to primary, so that the newest
    /// announcement can be recognized. It is not a Raft term.
    pub term: u64,
    pub primary: String,
    /// The datacenters that have been the primary in the past, before `primary` took that role.
    pub former: BTreeSet<String>,
    /// The accessor id of an ACL token for replicating from the new primary. A datacenter uses this
    /// token if it has no replication token configured.
    pub token: Option<String>,
    /// Hashes of token secrets, by which a receiver can tell that this announcement is genuine.
    pub proofs: BTreeSet<SecretProof>,
}

/// A hash that a datacenter sends when it announces that it has become the primary. It proves that
/// the datacenter knows the secret of an ACL token, without revealing the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretProof([u8; 32]);

impl Claim {
    /// Hashes the secret of an ACL token together with this claim, so that the resulting proof is
    /// valid for no other claim.
    pub fn proof(&self, secret: &str) -> SecretProof {
        SecretProof(digest(&(
            self.term,
            &self.primary,
            &self.former,
            &self.token,
            secret,
        )))
    }
}
