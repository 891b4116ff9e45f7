//! The JSON types of transactions: operations, results and errors.
//! Invariant: if an operation sets several of KV, Node, Service and Check, only the first counts.

use serde::{Deserialize, Serialize};

use crate::catalog::{Node, NodeService};
use crate::health::HealthCheck;
use crate::json::Base64;
use crate::kv::KvPair;

/// One operation of `PUT /v1/txn`. An operation with none of its fields set does nothing.
///
/// Source: Consul's behaviour, as recorded in transcripts/txn/more.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TxnOp {
    #[serde(rename = "KV", skip_serializing_if = "Option::is_none")]
    pub kv: Option<KvOp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeOp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceOp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckOp>,
}

/// An operation on a key. `verb` names the action, such as `set`, `get` or `cas`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvOp {
    pub verb: String,
    pub key: String,
    pub value: Base64,
    pub flags: u64,
    /// The modify index that the key must have, for verbs such as `cas`.
    pub index: u64,
    pub session: String,
    /// Namespaces and partitions are features of Consul Enterprise. The official client sends both
    /// fields empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub partition: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeOp {
    pub verb: String,
    pub node: Node,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceOp {
    pub verb: String,
    pub node: String,
    pub service: NodeService,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CheckOp {
    pub verb: String,
    pub check: HealthCheck,
}

/// One result of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TxnResult {
    #[serde(rename = "KV")]
    Kv(KvPair),
    Node(Node),
    Service(Box<NodeService>),
    Check(Box<HealthCheck>),
}

/// Why one operation of a transaction has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TxnError {
    /// The position of the operation in the transaction.
    pub op_index: u64,
    /// The error message.
    pub what: String,
}

/// The response to a transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TxnAnswer {
    /// The results of the operations, or `null` if the transaction was refused.
    pub results: Option<Vec<TxnResult>>,
    /// The operations that failed, or `null` if the transaction was accepted.
    pub errors: Option<Vec<TxnError>>,
    /// The metadata of the read. Present only for a read-only transaction.
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub meta: Option<QueryMeta>,
}

/// The metadata of a query, such as its index and whether a leader was known. Consul normally sends
/// this in HTTP headers, but some responses, such as that of a read-only transaction, have it in
/// the JSON body.
///
/// Source: Consul's behaviour, as recorded in transcripts/txn/basic.txt,
/// transcripts/status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryMeta {
    pub index: u64,
    /// How long ago the server last heard from the leader, in nanoseconds.
    pub last_contact: u64,
    pub known_leader: bool,
    pub consistency_level: String,
    pub not_modified: bool,
    pub backend: u64,
    #[serde(rename = "ResultsFilteredByACLs")]
    pub results_filtered_by_acls: bool,
}
