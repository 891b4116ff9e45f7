//! Records which datacenter is the primary: the one that owns the tokens, policies, roles and
//! configuration entries, which the other datacenters replicate.
//!
//! The `primary_datacenter` setting names the primary, but an operator can promote another
//! datacenter. That one then issues a `Claim`, which the datacenters pass on to each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::acl::digest;

/// A datacenter's record of which datacenter is the primary. There is no record until
/// `primary_datacenter` names a remote datacenter, or an operator promotes a datacenter to primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Ownership {
    /// The name of the primary datacenter. It is the local datacenter's name if that is the
    /// primary.
    pub primary: String,
    /// The value of the `primary_datacenter` setting when it last took effect. It is kept to detect
    /// edits of the setting. An unchanged setting is ignored, so an outdated configuration file
    /// cannot undo the promotion of another datacenter to primary.
    pub configured: String,
    /// How many times a datacenter had been promoted to primary when the servers last adopted a new
    /// value of the `primary_datacenter` setting. Comparing this with the current count,
    /// `Claim::term`, shows how many promotions have happened since. That helps to recognize an
    /// outdated setting, which must not undo a promotion.
    pub configured_in: u64,
    /// True if this cluster has been promoted to primary, or was the primary when another
    /// datacenter was promoted.
    ///
    /// The flag belongs to the cluster, and not to its datacenter name. If a former primary is
    /// replaced with a new, empty cluster of the same name, the flag is false there.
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
    /// The accessor id of an ACL token that may replicate from the promoted datacenter, `primary`.
    /// A datacenter that has no replication token configured looks up this token's secret in its
    /// own ACL tables, and replicates with that.
    pub token: Option<String>,
    /// Proof that this announcement of a new primary datacenter is genuine. Each element is a hash
    /// of the announcement together with the secret of one ACL token that the new primary knows.
    /// Another datacenter accepts the announcement if it can compute one of these hashes from its
    /// own replication token, or from a token with `acl:write`. The anonymous token does not count,
    /// because its secret is public.
    pub proofs: BTreeSet<SecretProof>,
}

/// A hash that a datacenter sends when it announces that it has become the primary. It proves that
/// the sender knows the secret of an ACL token, without revealing the secret. A receiver trusts the
/// announcement if an outsider would not know that secret, for example because it belongs to the
/// receiver's own replication token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretProof([u8; 32]);

impl Claim {
    /// Hashes the secret of an ACL token together with `self`, the announcement of a new primary
    /// datacenter. The hash proves knowledge of the secret, and cannot be reused for another
    /// announcement.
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
