//! What a transaction returns.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::catalog::{CheckRow, NodeRow, ServiceRow};
use crate::ids::{Index, Key};
use crate::kv::KvRow;

/// The outcome of a transaction: results if there are no errors.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct TxnOutcome {
    /// One or more per reading operation, one per write.
    pub results: Vec<TxnResult>,
    /// How many results were only counted, since they are not needed.
    pub uncollected: usize,
    /// The operations that failed: their number from zero, and why.
    pub errors: Vec<(usize, String)>,
}

/// For the chain hash: errors distinguish outcomes, and the indexes of rows cover their contents.
impl std::hash::Hash for TxnOutcome {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.results.len() + self.uncollected).hash(state);
        self.errors.hash(state);
    }
}

/// One result of a transaction. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum TxnResult {
    /// A key; its value is empty where the operation does not read.
    Kv(Arc<KvRow>),
    /// The result for an absent key.
    NoKv(MissingKv),
    Node(Arc<NodeRow>),
    /// A service instance.
    Service(Arc<ServiceRow>),
    Check(Arc<CheckRow>),
}

/// The result for an absent key: the fields of the operation on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MissingKv {
    pub key: Key,
    pub flags: u64,
    /// The session, as it was sent.
    pub session: String,
    /// The modify index.
    pub index: Index,
}
