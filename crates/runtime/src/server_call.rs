//! Work that only a server can do, and that is neither a command nor a query: it needs the gossip
//! pool of the servers, or makes a private key.

use serde::{Deserialize, Serialize};

use crate::gossip::keys::{KeyringRequest, PoolReport};

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerCall {
    Keyring(KeyringRequest),
    /// Lets a new root of the built-in CA sign.
    RotateRoot,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CallOutcome {
    Done,
    Failed(String),
    Keyring(Vec<PoolReport>),
}
