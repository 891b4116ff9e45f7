//! Validates the operations of a transaction and their sizes, and converts them to the types of
//! `tribune_state`, which decides whether each operation succeeds.
//!
//! `check_sizes` refuses a transaction as a whole. `TxnOperations::of` converts its operations one
//! by one, and collects an error message for each invalid one.

use hyper::StatusCode;
use tribune_api::catalog::{Node, NodeService, definition_complaint};
use tribune_api::health::HealthCheck;
use tribune_api::{messages, txn as wire};
use tribune_cluster::Write;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::{Api, HttpError, lookup};
use tribune_state::catalog::NodeRow;
use tribune_state::codec::encode_ops;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::txn::{KvOp, MissingKv, TxnOp, Verb};
use tribune_state::{Index, Key, query};

use crate::validation;

/// The most operations in one transaction, as in Consul.
///
/// Source: Consul's behaviour, as recorded in transcripts/txn/more.txt.
pub const OPS_MAX: usize = 128;

/// Passed to `check_tenancy` in place of a namespace, partition or peer for which the operation has
/// no field. For example, a KV operation has no peer. That function always accepts an empty name.
const UNCHECKED: &str = "";

/// Records each operation of a transaction in the request's audit line, if there is an audit log.
pub fn name_operations(notes: &AuditNotes, ops: &[wire::TxnOp]) {
    let has_audit_log = notes.0.is_some();
    if !has_audit_log {
        return;
    }
    for (verb, kind, name) in ops.iter().filter_map(subject) {
        notes.name(&format!("{verb:.32} {kind}"), name);
    }
}

/// Returns the verb of an operation, and the kind and the name of the object that it acts on.
fn subject(op: &wire::TxnOp) -> Option<(&str, &'static str, &str)> {
    Some(match op {
        wire::TxnOp { kv: Some(op), .. } => (&op.verb, "key", &op.key),
        wire::TxnOp { node: Some(op), .. } => (&op.verb, "node", &op.node.node),
        wire::TxnOp {
            service: Some(op), ..
        } => (&op.verb, "service", &op.service.id),
        wire::TxnOp {
            check: Some(op), ..
        } => (&op.verb, "check", &op.check.check_id),
        _ => return None,
    })
}

/// Estimates how many bytes of keys and values the response to a transaction will contain.
///
/// # Errors
/// If the cluster cannot answer.
pub async fn answer_bytes(api: &Api, write: &Write, ops: &[TxnOp]) -> Result<usize, HttpError> {
    let is_kv_read = |op: &&TxnOp| {
        matches!(
            op,
            TxnOp::Kv(KvOp::Get(_) | KvOp::GetOr(_) | KvOp::GetTree(_))
        )
    };
    let reads: Vec<TxnOp> = ops.iter().filter(is_kv_read).cloned().collect();
    if reads.is_empty() {
        return Ok(0);
    }
    let query = query::txn_bytes(encode_ops(&reads));
    Ok(*lookup::ask(api, &write.caller, query).await?)
}

/// Checks the number of operations in a transaction, and the size of each KV value.
///
/// # Errors
/// 413 if there are too many operations, or if a value is too large.
///
/// Source: Consul's behaviour, as recorded in transcripts/txn/more.txt.
pub fn check_sizes(ops: &[wire::TxnOp], value_bytes_max: usize) -> Result<(), HttpError> {
    if ops.len() > OPS_MAX {
        let text = messages::txn_too_many_ops(ops.len(), OPS_MAX);
        return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    for op in ops.iter().filter_map(|op| op.kv.as_ref()) {
        let bytes = op.value.0.len();
        if bytes > value_bytes_max {
            let text = messages::txn_value_too_large(&op.key, bytes, value_bytes_max);
            return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
    }
    Ok(())
}

/// The operations of a transaction request, converted to the types of `tribune_state`.
pub struct TxnOperations {
    pub ops: Vec<TxnOp>,
    /// The position of each invalid operation in the transaction, with its error message.
    pub refused: Vec<(usize, String)>,
    /// True if any operation is a write, even an invalid one.
    pub writes: bool,
}

impl TxnOperations {
    /// Converts and validates each operation. Nodes are assigned to `datacenter`.
    pub fn of(ops: Vec<wire::TxnOp>, datacenter: &str) -> TxnOperations {
        let mut operations = TxnOperations {
            ops: Vec::new(),
            refused: Vec::new(),
            writes: false,
        };
        // An empty operation is skipped, and does not count for the positions of the others.
        let converted_ops = ops.into_iter().filter_map(|op| convert(op, datacenter));
        for (position, converted) in converted_ops.enumerate() {
            operations.writes |= converted.is_write;
            match converted.result {
                Ok(op) => operations.ops.push(op),
                Err(error) => operations.refused.push((position, error.to_string())),
            }
        }
        operations
    }
}

/// Why one operation is invalid.
#[derive(Debug, thiserror::Error)]
enum OpError {
    #[error("unknown {noun} operation: {verb}")]
    UnknownVerb { noun: &'static str, verb: String },
    #[error("{}", messages::TXN_MUST_PROVIDE_KEY)]
    NoKey,
    #[error(transparent)]
    Registration(#[from] validation::RegistrationError),
    #[error("{0}")]
    Definition(String),
}

/// The result of converting one operation of a transaction from the HTTP API's format to the state
/// machine's `TxnOp`.
struct ConvertedOp {
    /// True if the verb is that of a write, even if the operation is invalid.
    is_write: bool,
    result: Result<TxnOp, OpError>,
}

/// Converts one operation. Returns `None` if it is empty.
fn convert(sent: wire::TxnOp, datacenter: &str) -> Option<ConvertedOp> {
    if let Some(op) = sent.kv {
        return Some(kv_op(op));
    }
    if let Some(op) = sent.node {
        return Some(ConvertedOp {
            is_write: op.verb != "get",
            result: node_op(&op.verb, op.node, datacenter),
        });
    }
    if let Some(op) = sent.service {
        return Some(ConvertedOp {
            is_write: op.verb != "get",
            result: service_op(&op.verb, &op.node, op.service),
        });
    }
    let op = sent.check?;
    Some(ConvertedOp {
        is_write: op.verb != "get",
        result: check_op(&op.verb, op.check),
    })
}

/// Converts a KV operation. One with an unknown verb counts as a read, as in Consul.
fn kv_op(op: wire::KvOp) -> ConvertedOp {
    let key = Key::from(op.key.as_str());
    let set = KvSet {
        key: key.clone(),
        value: op.value.0,
        flags: op.flags,
    };
    let index = Index(op.index);
    let converted = match op.verb.as_str() {
        "set" => KvOp::Write(KvCommand::Set(set)),
        "cas" => KvOp::Write(KvCommand::Cas(set, index)),
        "lock" => KvOp::Write(KvCommand::Lock(set, op.session)),
        "unlock" => KvOp::Write(KvCommand::Unlock(set, op.session)),
        "delete" => KvOp::Write(KvCommand::Delete(key.clone())),
        "delete-tree" => KvOp::Write(KvCommand::DeleteTree(key.clone())),
        "delete-cas" => KvOp::Write(KvCommand::DeleteCas(key.clone(), index)),
        "get" => KvOp::Get(key.clone()),
        "get-or-empty" => {
            let missing = MissingKv {
                key: key.clone(),
                flags: op.flags,
                session: op.session,
                index,
            };
            KvOp::GetOr(missing)
        }
        "get-tree" => KvOp::GetTree(key.clone()),
        "check-index" => KvOp::CheckIndex(key.clone(), index),
        "check-session" => KvOp::CheckSession(key.clone(), op.session),
        "check-not-exists" => KvOp::CheckNotExists(key.clone()),
        other => {
            let error = OpError::UnknownVerb {
                noun: "KV",
                verb: other.to_owned(),
            };
            return ConvertedOp {
                is_write: false,
                result: Err(error),
            };
        }
    };

    let is_write = matches!(converted, KvOp::Write(_));
    let allows_empty_key = matches!(converted, KvOp::Write(KvCommand::DeleteTree(_)));
    let result = match validation::check_tenancy(&op.namespace, &op.partition, UNCHECKED) {
        Err(error) => Err(error.into()),
        Ok(()) if key.is_empty() && !allows_empty_key => Err(OpError::NoKey),
        Ok(()) => Ok(TxnOp::Kv(converted)),
    };
    ConvertedOp { is_write, result }
}

/// Parses the verb of an operation on a node, service or check. `noun` names which, for the error.
fn parse_verb(text: &str, noun: &'static str) -> Result<Verb, OpError> {
    match text {
        "get" => Ok(Verb::Get),
        "set" => Ok(Verb::Set),
        "cas" => Ok(Verb::Cas),
        "delete" => Ok(Verb::Delete),
        "delete-cas" => Ok(Verb::DeleteCas),
        other => Err(OpError::UnknownVerb {
            noun,
            verb: other.to_owned(),
        }),
    }
}

fn node_op(verb_text: &str, node: Node, datacenter: &str) -> Result<TxnOp, OpError> {
    let verb = parse_verb(verb_text, "node")?;
    if verb != Verb::Get {
        validation::check_node(&node.node, &node.id)?;
    }
    validation::check_tenancy(UNCHECKED, &node.partition, &node.peer_name)?;
    let row = NodeRow {
        datacenter: datacenter.to_owned(),
        ..node.into()
    };
    Ok(TxnOp::Node(verb, Box::new(row)))
}

fn service_op(verb_text: &str, node: &str, service: NodeService) -> Result<TxnOp, OpError> {
    let verb = parse_verb(verb_text, "service")?;
    if verb != Verb::Get {
        validation::check_service(&service)?;
    }
    if matches!(verb, Verb::Set | Verb::Cas) {
        validation::check_service_meta(node, &service)?;
    }
    // Unlike the validations above, the next two apply to every verb, including `get`.
    let check_count = 0;
    if let Some(complaint) = definition_complaint(service.tags.as_deref(), check_count) {
        return Err(OpError::Definition(complaint));
    }
    validation::check_tenancy(UNCHECKED, UNCHECKED, &service.peer_name)?;
    Ok(TxnOp::Service(verb, node.into(), Box::new(service.into())))
}

fn check_op(verb_text: &str, mut check: HealthCheck) -> Result<TxnOp, OpError> {
    let verb = parse_verb(verb_text, "check")?;
    // If the check has no type, infer `tcp` or `udp` from its definition. The type of an HTTP check
    // stays empty, because Consul leaves it empty too.
    //
    // Source: the test `TestAPI_ClientTxn` of Consul's Go client for TCP, and Consul's responses in
    // transcripts/txn/more.txt for HTTP.
    if check.kind.is_empty() && !check.definition.tcp.is_empty() {
        check.kind = "tcp".to_owned();
    } else if check.kind.is_empty() && !check.definition.udp.is_empty() {
        check.kind = "udp".to_owned();
    }
    validation::check_tenancy(UNCHECKED, UNCHECKED, &check.peer_name)?;
    Ok(TxnOp::Check(verb, Box::new(check.into())))
}

/// Converts the position and the message of a failed operation to the API's type.
pub fn error((position, message): &(usize, String)) -> wire::TxnError {
    wire::TxnError {
        op_index: u64::try_from(*position).unwrap_or(u64::MAX),
        what: message.clone(),
    }
}
