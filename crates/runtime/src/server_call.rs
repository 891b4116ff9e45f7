//! Work that only a server can do, and that is neither a command nor a query: it needs the gossip
//! pool of the servers, makes a private key, or writes to a server's disk.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::gossip::keys::{KeyringRequest, PoolReport};
use crate::tls::signatures::{Note, ServerKeys};

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerCall {
    Keyring(KeyringRequest),
    /// Lets a new root of the built-in CA sign.
    RotateRoot,
    /// Signs the note for keepers, for the certificate with this hash.
    KeeperNote([u8; 32]),
    /// Saves a backup before the restore with this id. Repeat it while it is `Pending`.
    SaveBackup(u64),
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CallOutcome {
    Done,
    Failed(String),
    Keyring(Vec<PoolReport>),
    /// A note with its signature.
    KeeperNote(Note, Bytes, ServerKeys),
    Pending,
    /// The name of the server, and the path of the file. `Done` if the server stores nothing.
    Saved(String, String),
}
