//! What a transaction returns.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::acl::DenialKind;
use crate::catalog::{CheckRow, NodeRow, ServiceRow};
use crate::ids::{Index, Key};
use crate::kv::KvRow;

/// The outcome of a transaction. It contains results only if there are no errors.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct TxnOutcome {
    /// The rows that the operations read or wrote, in order. A delete adds no result, and a read of
    /// a prefix adds one for each key.
    pub results: Vec<TxnResult>,
    /// The number of results that were only counted and are not in `results`. This happens when the
    /// log is replayed, because no client waits for the results then. The count is still needed,
    /// because it goes into the hash by which servers compare their states.
    pub uncollected: usize,
    /// The zero-based position and the error message of each operation that failed.
    pub errors: Vec<(usize, String)>,
}

impl TxnOutcome {
    /// True if the caller lacks the permission for at least one operation.
    pub fn is_denied(&self) -> bool {
        self.errors
            .iter()
            .any(|(_, message)| DenialKind::decode(message) == Some(DenialKind::MissingPermission))
    }
}

/// Hashes an outcome into the running hash by which servers compare their states. Only the errors
/// and the number of results are hashed. The returned rows are left out, because the log entries
/// that wrote them have already been hashed.
impl std::hash::Hash for TxnOutcome {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.results.len() + self.uncollected).hash(state);
        self.errors.hash(state);
    }
}

/// One result of a transaction. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum TxnResult {
    /// The row of a key. Its value is included only if the operation was a read.
    Kv(Arc<KvRow>),
    /// The placeholder for a key that does not exist.
    NoKv(MissingKv),
    Node(Arc<NodeRow>),
    Service(Arc<ServiceRow>),
    Check(Arc<CheckRow>),
}

/// The placeholder that a transaction returns when a `get-or-empty` operation (`KvOp::GetOr`) reads
/// a key that does not exist. It echoes the fields that the client sent with the operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MissingKv {
    pub key: Key,
    pub flags: u64,
    /// The session id, as the client sent it.
    pub session: String,
    /// The `Index` that the client sent with its read of a key. If the key does not exist, the
    /// response echoes this value as `ModifyIndex`.
    pub index: Index,
}
