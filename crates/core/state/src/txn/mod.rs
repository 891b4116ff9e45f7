//! Transactions: several operations on keys, nodes, services and checks, all or none.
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
    /// Its operations, in order.
    pub ops: Vec<TxnOp>,
}

/// A transaction that only reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct TxnQuery {
    /// Its operations, in order, as the codec writes them: such reads never wait.
    pub ops: Vec<u8>,
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum TxnOp {
    /// On keys.
    Kv(KvOp),
    /// On a node.
    Node(Verb, Box<NodeRow>),
    /// On a service instance of a node.
    Service(Verb, NodeName, Box<ServiceRow>),
    /// On a check.
    Check(Verb, Box<CheckRow>),
    /// Refused before the transaction, for this reason.
    Refused(String),
}

/// An operation on keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum KvOp {
    /// Writes or removes.
    Write(KvCommand),
    /// Reads; a missing key is an error.
    Get(Key),
    /// Reads all under a prefix.
    GetTree(Key),
    /// Fails unless the modify index is this.
    CheckIndex(Key, Index),
    /// Fails unless the session holds the lock.
    CheckSession(Key, String),
    /// Fails if the key exists.
    CheckNotExists(Key),
    /// Reads; a missing key is a row of these fields.
    GetOr(MissingKv),
}

/// What to do with a node, service or check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Verb {
    /// Reads.
    Get,
    /// Writes.
    Set,
    /// Writes if the row's modify index is that of the operation.
    Cas,
    /// Removes.
    Delete,
    /// Removes if the row's modify index is that of the operation.
    DeleteCas,
}
