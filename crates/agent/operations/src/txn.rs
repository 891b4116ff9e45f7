//! Validates the operations of a transaction and their sizes, and converts them to the types of
//! `tribune_state`, which decides whether each operation succeeds.

use hyper::StatusCode;
use tribune_api::catalog::{Node, NodeService, definition_complaint};
use tribune_api::health::HealthCheck;
use tribune_api::{messages, txn as wire};
use tribune_cluster::Write;
use tribune_http_api::audit_notes::AuditNotes;
use tribune_http_api::{Api, HttpError, lookup};
use tribune_state::catalog::NodeRow;
use tribune_state::codec::encode_ops;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::txn::{KvOp, MissingKv, TxnOp, Verb};
use tribune_state::{Index, Key, query};

use crate::validation;

/// The most operations in one transaction, as in Consul.
///
/// Source: transcripts/txn/more.txt.
pub const OPS_MAX: usize = 128;

/// Records each operation of a transaction in the request's audit line, if there is an audit log.
pub fn name_operations(notes: &AuditNotes, ops: &[wire::TxnOp]) {
    if notes.0.is_none() {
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
/// Source: transcripts/txn/more.txt.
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
    pub fn of(ops: Vec<wire::TxnOp>, datacenter: &str) -> TxnOperations {
        let mut plan = TxnOperations {
            ops: Vec::new(),
            refused: Vec::new(),
            writes: false,
        };
        // An empty operation is skipped, and does not count for the positions of the others.
        let present = ops.into_iter().filter_map(|op| to_op(op, datacenter));
        for (number, (writes, op)) in present.enumerate() {
            plan.writes |= writes;
            match op {
                Ok(op) => plan.ops.push(op),
                Err(error) => plan.refused.push((number, error.to_string())),
            }
        }
        plan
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

/// Whether an operation is a write, and the converted operation or the reason why it is invalid.
type PlannedOp = (bool, Result<TxnOp, OpError>);

fn to_op(sent: wire::TxnOp, datacenter: &str) -> Option<PlannedOp> {
    if let Some(op) = sent.kv {
        return Some(kv_op(op));
    }
    if let Some(op) = sent.node {
        return Some((op.verb != "get", node_op(&op.verb, op.node, datacenter)));
    }
    if let Some(op) = sent.service {
        return Some((op.verb != "get", service_op(&op.verb, &op.node, op.service)));
    }
    let op = sent.check?;
    Some((op.verb != "get", check_op(&op.verb, op.check)))
}

/// Converts a KV operation. One with an unknown verb counts as a read, as in Consul.
fn kv_op(op: wire::KvOp) -> PlannedOp {
    let key = Key::from(op.key.as_str());
    let set = KvSet {
        key: key.clone(),
        value: op.value.0,
        flags: op.flags,
    };
    let index = Index(op.index);
    let write = |command| (true, KvOp::Write(command));
    let (writes, planned) = match op.verb.as_str() {
        "set" => write(KvCommand::Set(set)),
        "cas" => write(KvCommand::Cas(set, index)),
        "lock" => write(KvCommand::Lock(set, op.session)),
        "unlock" => write(KvCommand::Unlock(set, op.session)),
        "delete" => write(KvCommand::Delete(key.clone())),
        "delete-tree" => write(KvCommand::DeleteTree(key.clone())),
        "delete-cas" => write(KvCommand::DeleteCas(key.clone(), index)),
        "get" => (false, KvOp::Get(key.clone())),
        "get-or-empty" => {
            let missing = MissingKv {
                key: key.clone(),
                flags: op.flags,
                session: op.session,
                index,
            };
            (false, KvOp::GetOr(missing))
        }
        "get-tree" => (false, KvOp::GetTree(key.clone())),
        "check-index" => (false, KvOp::CheckIndex(key.clone(), index)),
        "check-session" => (false, KvOp::CheckSession(key.clone(), op.session)),
        "check-not-exists" => (false, KvOp::CheckNotExists(key.clone())),
        other => {
            let error = OpError::UnknownVerb {
                noun: "KV",
                verb: other.to_owned(),
            };
            return (false, Err(error));
        }
    };

    if let Err(error) = validation::check_tenancy(&op.namespace, &op.partition, "") {
        return (writes, Err(error.into()));
    }
    if key.is_empty() && !matches!(planned, KvOp::Write(KvCommand::DeleteTree(_))) {
        return (writes, Err(OpError::NoKey));
    }
    (writes, Ok(TxnOp::Kv(planned)))
}

fn verb(text: &str, noun: &'static str) -> Result<Verb, OpError> {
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

fn node_op(text: &str, node: Node, datacenter: &str) -> Result<TxnOp, OpError> {
    let verb = verb(text, "node")?;
    if verb != Verb::Get {
        validation::check_node(&node.node, &node.id)?;
    }
    validation::check_tenancy("", &node.partition, &node.peer_name)?;
    let row = NodeRow {
        datacenter: datacenter.to_owned(),
        ..node.into()
    };
    Ok(TxnOp::Node(verb, Box::new(row)))
}

fn service_op(text: &str, node: &str, service: NodeService) -> Result<TxnOp, OpError> {
    let verb = verb(text, "service")?;
    if verb != Verb::Get {
        validation::check_service(&service)?;
    }
    if matches!(verb, Verb::Set | Verb::Cas) {
        validation::check_service_meta(node, &service)?;
    }
    if let Some(complaint) = definition_complaint(service.tags.as_deref(), 0) {
        return Err(OpError::Definition(complaint));
    }
    validation::check_tenancy("", "", &service.peer_name)?;
    Ok(TxnOp::Service(verb, node.into(), Box::new(service.into())))
}

fn check_op(text: &str, mut check: HealthCheck) -> Result<TxnOp, OpError> {
    let verb = verb(text, "check")?;
    // As in Consul, a missing type is inferred for a TCP check (the Go client's
    // `TestAPI_ClientTxn`), but not for an HTTP check (transcript txn/more).
    if check.kind.is_empty() && !check.definition.tcp.is_empty() {
        check.kind = "tcp".to_owned();
    } else if check.kind.is_empty() && !check.definition.udp.is_empty() {
        check.kind = "udp".to_owned();
    }
    validation::check_tenancy("", "", &check.peer_name)?;
    Ok(TxnOp::Check(verb, Box::new(check.into())))
}

/// Converts the position and the message of a failed operation to the API's type.
pub fn error((number, message): &(usize, String)) -> wire::TxnError {
    wire::TxnError {
        op_index: u64::try_from(*number).unwrap_or(u64::MAX),
        what: message.clone(),
    }
}
