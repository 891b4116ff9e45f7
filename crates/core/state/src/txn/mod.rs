//! Transactions: operations on keys, nodes, services and checks that succeed or fail as one.
//!
//! Source: Consul 2.1 documentation of transactions; transcripts txn/*.

mod apply;
mod catalog;
mod error;
mod outcome;
mod results;

use serde::Serialize;
use tribune_positional::DeserializePositional;

pub(crate) use self::apply::{apply, read};
pub use self::outcome::{MissingKv, TxnOutcome, TxnResult};
pub use self::results::{ANSWER_BYTES_MAX, RESULT_BYTES};
pub(crate) use self::results::{Answers, answer_bytes};
use crate::catalog::{CheckRow, NodeRow, ServiceRow};
use crate::ids::{Index, Key, NodeName};
use crate::kv::KvCommand;

/// A transaction that writes.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct TxnCommand {
    /// The operations, in the order in which they run.
    pub ops: Vec<TxnOp>,
}

/// A transaction that only reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct TxnQuery {
    /// The transaction's list of operations, encoded as bytes.
    pub ops: Vec<u8>,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum TxnOp {
    /// An operation on the key/value store.
    Kv(KvOp),
    /// An operation on a node.
    Node(Verb, Box<NodeRow>),
    /// An operation on a service instance of the given node.
    Service(Verb, NodeName, Box<ServiceRow>),
    /// An operation on a health check.
    Check(Verb, Box<CheckRow>),
    /// An operation that was refused before the transaction ran. The string is the error message.
    Refused(String),
}

/// An operation on keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum KvOp {
    /// Writes or deletes keys.
    Write(KvCommand),
    /// Reads a key, and fails if it does not exist.
    Get(Key),
    /// Reads all keys under a prefix.
    GetTree(Key),
    /// Fails unless the key has the given modify index.
    CheckIndex(Key, Index),
    /// Fails unless the given session holds the key's lock.
    CheckSession(Key, String),
    /// Fails if the key exists.
    CheckNotExists(Key),
    /// Reads a key. If it does not exist, the result is the given placeholder instead of an error.
    GetOr(MissingKv),
}

/// What to do with a node, service or check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Verb {
    /// Reads the row, and fails if it does not exist.
    Get,
    /// Creates or updates the row.
    Set,
    /// Writes the row if its stored modify index equals the one in the operation.
    Cas,
    Delete,
    /// Removes the row if its stored modify index equals the one in the operation.
    DeleteCas,
}
