//! Which datacenter owns the tokens, policies, roles and configuration entries.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::acl::digest;

/// A datacenter's record of which datacenter is the primary. The record does not exist until the
/// servers are configured with another primary, or the datacenter hears of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Ownership {
    /// The name of the primary datacenter, which may be this datacenter itself.
    pub primary: String,
    /// The `primary_datacenter` setting that was last applied. Only a change of the setting takes
    /// effect, so a configuration file that is outdated after a promotion does no harm.
    pub configured: String,
    /// The term of the last promotion that was known when `configured` was applied.
    pub configured_in: u64,
    /// True if this datacenter has taken over the rows, or has given them up in a promotion. It is
    /// false for a new cluster that merely has the name of a former primary.
    pub was_primary: bool,
    /// The last promotion that this datacenter has heard of.
    pub claim: Option<Claim>,
    /// True while this datacenter collects the last changes from the other datacenters, before it
    /// becomes the primary.
    pub is_taking_over: bool,
}

/// The announcement that a datacenter has been promoted to primary, which datacenters pass on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Claim {
    /// Orders promotions: each promotion has a higher term than the previous one.
    pub term: u64,
    pub primary: String,
    /// The datacenters that were the primary before this promotion.
    pub former: BTreeSet<String>,
    /// The accessor of the token with which a datacenter copies if it has none of its own.
    pub token: Option<String>,
    pub proofs: BTreeSet<SecretProof>,
}

/// Proves that the author of a claim knows the secret of a token, without showing the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretProof([u8; 32]);

impl Claim {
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
