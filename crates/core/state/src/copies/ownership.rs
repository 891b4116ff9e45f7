//! Which datacenter owns the tokens, policies, roles and configuration entries.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::acl::digest;

/// A datacenter has none until its servers name another primary, or it hears of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Ownership {
    /// The datacenter that this one follows, or its own name.
    pub primary: String,
    /// The `primary_datacenter` that was last obeyed. Only a change of it is an order, so a file
    /// that is outdated after a promotion does no harm.
    pub configured: String,
    /// The term of the last promotion at that time.
    pub configured_in: u64,
    /// True if it has taken the rows over, or has given them up in a promotion. A new cluster with
    /// its name has not.
    pub was_primary: bool,
    /// The last promotion that it has heard of.
    pub claim: Option<Claim>,
    /// True while it collects the last changes of the others, before it becomes the primary.
    pub is_taking_over: bool,
}

/// A promotion, as datacenters tell each other of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Claim {
    /// Each promotion has a higher one.
    pub term: u64,
    pub primary: String,
    /// The primaries before it.
    pub former: BTreeSet<String>,
    /// The accessor of the token with which a datacenter copies if it has none of its own.
    pub token: Option<String>,
    pub vouchers: BTreeSet<Voucher>,
}

/// Proves that the author of a claim knows the secret of a token, without showing the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Voucher([u8; 32]);

impl Claim {
    pub fn voucher(&self, secret: &str) -> Voucher {
        Voucher(digest(&(
            self.term,
            &self.primary,
            &self.former,
            &self.token,
            secret,
        )))
    }
}
