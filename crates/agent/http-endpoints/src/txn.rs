//! `/v1/txn`: several operations, all or none. The state decides whether an operation succeeds;
//! this module parses them, checks their limits and prints the results.
//! Invariant: an operation that no state could run is refused before anything is written.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use serde::{Serialize, Serializer};
use tribune_api::catalog::{Node, NodeService, definition_complaint};
use tribune_api::decode::{Unknown, decode};
use tribune_api::health::HealthCheck;
use tribune_api::json::Layout;
use tribune_api::{messages, txn as wire};
use tribune_cluster::{Consistency, Read, Write};
use tribune_http_api::access::with_txn_reason;
use tribune_http_api::audit_notes::AuditNotes;
use tribune_http_api::audit_sessions::EndingSessions;
use tribune_http_api::meta::{INDEX, KNOWN_LEADER, flag, mark_filtered};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_JSON_UTF8;
use tribune_state::catalog::NodeRow;
use tribune_state::codec::encode_ops;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::session::EndCause;
use tribune_state::txn::{KvOp, MissingKv, TxnCommand, TxnOp, TxnOutcome, TxnResult, Verb};
use tribune_state::{Command, Index, Key, Outcome, query};

use crate::catalog::validation;
use crate::kv::RowJson;
use crate::kv::audited_keys::ChangedKeys;

/// Source: transcripts/txn/more.txt.
pub const OPS_MAX: usize = 128;

pub async fn run(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let write = options::write_of_keys(&call, &api.config)?;
    let layout = api.layout(&call.params);
    let bytes_max = api.config.limits.txn_bytes_max.max(api.config.limits.kv_value_bytes_max);
    let body = call.body.read(bytes_max, messages::txn_too_large).await?;
    let ops: Vec<wire::TxnOp> = decode(&body, Unknown::Refuse)
        .map_err(|error| HttpError::bad(format!("Failed to parse body: {error}")))?;
    check_sizes(&ops, api.config.limits.kv_value_bytes_max)?;
    name_operations(&call.notes, &ops);
    options::own_datacenter(&call.params, &api.config)?;
    let plan = TxnOperations::of(ops, &api.config.node.datacenter);
    if !plan.refused.is_empty() {
        let outcome = TxnOutcome { errors: plan.refused, ..TxnOutcome::default() };
        // A refused read did not happen: its headers have the defaults.
        let meta = (!plan.writes).then(wire::QueryMeta::default);
        return Ok(print(&outcome, meta, layout));
    }
    let mut trees = Vec::new();
    for op in &plan.ops {
        if let TxnOp::Kv(KvOp::Write(KvCommand::DeleteTree(prefix))) = op {
            trees.push(ChangedKeys::before(&api, &call.notes, &call.caller, prefix).await);
        }
    }
    let cause = || end_cause(&plan.ops);
    let ending = EndingSessions::before(&api, &call.notes, &call.caller, cause).await;
    let reads_trees = plan.ops.iter().any(|op| matches!(op, TxnOp::Kv(KvOp::GetTree(_))));
    let (handle, transfer) = (api.clone(), call.transfer);
    let run = async move {
        // Reserve the memory first: a refused transaction must not have written anything.
        let bytes = answer_bytes(&api, &write, &plan.ops).await?;
        let handle = api.clone();
        let work = async move {
            match plan.writes {
                true => commit(&api, plan.ops, write, layout).await,
                false => read(&api, &plan.ops, &options, layout).await,
            }
        };
        handle.make_answer(&transfer, bytes, work).await
    };
    // A tree may have many rows: even counting their bytes can take long.
    let reply = if reads_trees { handle.long_work.run(run).await? } else { run.await }?;
    for keys in trees {
        keys.name(&handle).await;
    }
    ending.name_keys(&handle).await;
    if reply.status == StatusCode::CONFLICT && is_denied(&reply.body) {
        call.notes.denied();
    }
    Ok(reply)
}

/// A change of a node, or of a service or check on it, may end the node's sessions.
fn end_cause(ops: &[TxnOp]) -> Option<EndCause> {
    let nodes = ops.iter().filter_map(|op| match op {
        TxnOp::Node(verb, row) if *verb != Verb::Get => Some(row.node.clone()),
        TxnOp::Check(verb, row) if *verb != Verb::Get => Some(row.node.clone()),
        TxnOp::Service(Verb::Delete | Verb::DeleteCas, node, _) => Some(node.clone()),
        _ => None,
    });
    let nodes = Vec::from_iter(nodes);
    (!nodes.is_empty()).then_some(EndCause::Nodes(nodes))
}

/// Names each operation in the audit line.
pub fn name_operations(notes: &AuditNotes, ops: &[wire::TxnOp]) {
    for (verb, kind, name) in ops.iter().filter(|_| notes.0.is_some()).filter_map(subject) {
        notes.name(&format!("{verb:.32} {kind}"), name);
    }
}

/// The verb of an operation, and the kind and the name of its row.
fn subject(op: &wire::TxnOp) -> Option<(&str, &'static str, &str)> {
    Some(match op {
        wire::TxnOp { kv: Some(op), .. } => (&op.verb, "key", &op.key),
        wire::TxnOp { node: Some(op), .. } => (&op.verb, "node", &op.node.node),
        wire::TxnOp { service: Some(op), .. } => (&op.verb, "service", &op.service.id),
        wire::TxnOp { check: Some(op), .. } => (&op.verb, "check", &op.check.check_id),
        _ => return None,
    })
}

/// Servers send the errors of operations only as texts.
fn is_denied(body: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Errors {
        errors: Option<Vec<wire::TxnError>>,
    }
    let errors = serde_json::from_slice::<Errors>(body).ok().and_then(|it| it.errors);
    errors.iter().flatten().any(|error| error.what.starts_with("Permission denied"))
}

/// About how many bytes of keys and values the answer will have.
///
/// # Errors
/// If the cluster cannot answer.
pub async fn answer_bytes(api: &Api, write: &Write, ops: &[TxnOp]) -> Result<usize, HttpError> {
    let reads =
        |op: &&TxnOp| matches!(op, TxnOp::Kv(KvOp::Get(_) | KvOp::GetOr(_) | KvOp::GetTree(_)));
    let reads: Vec<TxnOp> = ops.iter().filter(reads).cloned().collect();
    if reads.is_empty() {
        return Ok(0);
    }
    Ok(*lookup::ask(api, &write.caller, query::txn_bytes(encode_ops(&reads))).await?)
}

async fn commit(
    api: &Api,
    ops: Vec<TxnOp>,
    write: Write,
    layout: Layout,
) -> Result<Reply, HttpError> {
    let caller = write.caller.clone();
    let sent = if api.config.security.acl_enabled { ops.clone() } else { Vec::new() };
    match api.cluster.propose(Command::Txn(TxnCommand { ops }), write).await? {
        Outcome::Txn(outcome) => {
            Ok(with_txn_reason(api, &caller, &sent, &outcome, print(&outcome, None, layout)).await)
        }
        Outcome::Refused(why) => Err(HttpError::internal(why.to_string())),
        other => Err(HttpError::internal(format!("unexpected outcome {other:?}"))),
    }
}

async fn read(
    api: &Api,
    ops: &[TxnOp],
    options: &Options,
    layout: Layout,
) -> Result<Reply, HttpError> {
    let read = Read { wait: None, ..options.read.clone() };
    let outcome = api.cluster.read(query::txn(encode_ops(ops)), read).await?;
    let status = api.cluster.status();
    let stale = options.read.consistency == Consistency::Stale;
    let is_filtered = outcome.shared().answer().is_filtered;
    let meta = wire::QueryMeta {
        results_filtered_by_acls: is_filtered,
        index: 1,
        last_contact: if stale { status.last_contact_ms } else { 0 },
        known_leader: status.leader.is_some(),
        ..wire::QueryMeta::default()
    };
    let reply = mark_filtered(print(&outcome, Some(meta), layout), is_filtered);
    Ok(with_txn_reason(api, &options.read.caller, ops, &outcome, reply).await)
}

/// # Errors
/// 413 for too many operations, or a long value.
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

/// The operations of a request, in the form of the state.
pub struct TxnOperations {
    pub ops: Vec<TxnOp>,
    /// The numbers of invalid operations, with the reasons.
    pub refused: Vec<(usize, String)>,
    pub writes: bool,
}

impl TxnOperations {
    pub fn of(ops: Vec<wire::TxnOp>, datacenter: &str) -> TxnOperations {
        let mut plan = TxnOperations { ops: Vec::new(), refused: Vec::new(), writes: false };
        // An empty operation does nothing and has no number.
        let present = ops.into_iter().filter_map(|op| to_op(op, datacenter));
        for (number, (writes, op)) in present.enumerate() {
            plan.writes |= writes;
            match op {
                Ok(op) => plan.ops.push(op),
                Err(why) => plan.refused.push((number, why.to_string())),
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

/// A KV operation with an unknown verb counts as a read, as in Consul.
fn kv_op(op: wire::KvOp) -> PlannedOp {
    let key = Key::from(op.key.as_str());
    let set = KvSet { key: key.clone(), value: op.value.0, flags: op.flags };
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
            let (flags, session) = (op.flags, op.session);
            (false, KvOp::GetOr(MissingKv { key: key.clone(), flags, session, index }))
        }
        "get-tree" => (false, KvOp::GetTree(key.clone())),
        "check-index" => (false, KvOp::CheckIndex(key.clone(), index)),
        "check-session" => (false, KvOp::CheckSession(key.clone(), op.session)),
        "check-not-exists" => (false, KvOp::CheckNotExists(key.clone())),
        other => return (false, Err(OpError::UnknownVerb { noun: "KV", verb: other.to_owned() })),
    };
    if let Err(why) = validation::check_tenancy(&op.namespace, &op.partition, "") {
        return (writes, Err(why.into()));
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
        other => Err(OpError::UnknownVerb { noun, verb: other.to_owned() }),
    }
}

fn node_op(text: &str, node: Node, datacenter: &str) -> Result<TxnOp, OpError> {
    let verb = verb(text, "node")?;
    if verb != Verb::Get {
        validation::check_node(&node.node, &node.id)?;
    }
    validation::check_tenancy("", &node.partition, &node.peer_name)?;
    let row = NodeRow { datacenter: datacenter.to_owned(), ..node.into() };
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
    // A TCP check gets the type of its protocol (the Go client's `TestAPI_ClientTxn`), an HTTP
    // check does not (transcript txn/more).
    if check.kind.is_empty() && !check.definition.tcp.is_empty() {
        check.kind = "tcp".to_owned();
    } else if check.kind.is_empty() && !check.definition.udp.is_empty() {
        check.kind = "udp".to_owned();
    }
    validation::check_tenancy("", "", &check.peer_name)?;
    Ok(TxnOp::Check(verb, Box::new(check.into())))
}

/// An outcome as Consul prints it: 409 if there are errors, with the metadata of a read if it was
/// one.
fn print(outcome: &TxnOutcome, meta: Option<wire::QueryMeta>, layout: Layout) -> Reply {
    let failed = !outcome.errors.is_empty();
    let results = (!failed).then_some(ResultsJson(&outcome.results));
    let errors = failed.then(|| outcome.errors.iter().map(error).collect());
    let known_leader = meta.as_ref().map(|meta| meta.known_leader);
    let mut reply = Reply::json(&AnswerJson { results, errors, meta }, layout);
    if failed {
        reply.status = StatusCode::CONFLICT;
        reply.headers.insert(CONTENT_TYPE, TYPE_JSON_UTF8);
    }
    match known_leader {
        None => reply,
        Some(known) => reply.with(KNOWN_LEADER, flag(known)).with(INDEX, 1_u64),
    }
}

/// The JSON of `tribune_api::txn::TxnAnswer`, without copying the rows.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AnswerJson<'a> {
    results: Option<ResultsJson<'a>>,
    errors: Option<Vec<wire::TxnError>>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    meta: Option<wire::QueryMeta>,
}

/// Results, each converted when it is printed: all at once would take more memory than their text.
struct ResultsJson<'a>(&'a [TxnResult]);

impl Serialize for ResultsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(result))
    }
}

#[derive(Serialize)]
enum ResultJson<'a> {
    #[serde(rename = "KV")]
    Row(RowJson<'a>),
    #[serde(rename = "KV")]
    Empty(tribune_api::kv::KvPair),
    Node(Node),
    Service(NodeService),
    Check(HealthCheck),
}

fn result(result: &TxnResult) -> ResultJson<'_> {
    match result {
        TxnResult::Kv(row) => ResultJson::Row(RowJson(row)),
        TxnResult::NoKv(missing) => ResultJson::Empty(tribune_api::kv::KvPair {
            key: missing.key.to_string(),
            flags: missing.flags,
            session: missing.session.clone(),
            modify_index: missing.index.0,
            ..Default::default()
        }),
        TxnResult::Node(row) => ResultJson::Node((&**row).into()),
        TxnResult::Service(row) => ResultJson::Service((&**row).into()),
        TxnResult::Check(row) => ResultJson::Check((&**row).into()),
    }
}

pub fn error((number, why): &(usize, String)) -> wire::TxnError {
    wire::TxnError { op_index: u64::try_from(*number).unwrap_or(u64::MAX), what: why.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(body: &str) -> TxnOperations {
        TxnOperations::of(decode(body.as_bytes(), Unknown::Refuse).unwrap(), "dc1")
    }

    #[test]
    fn invalid_operations_are_listed_with_the_texts_of_consul() {
        for (body, writes, number, text) in [
            (r#"[{"KV":{"Verb":"SET","Key":"a"}}]"#, false, 0, "unknown KV operation: SET"),
            (
                r#"[{"KV":{"Verb":"set","Key":"a"}},{"KV":{"Verb":"bogus","Key":"b"}}]"#,
                true,
                1,
                "unknown KV operation: bogus",
            ),
            (r#"[{"KV":{"Verb":"set"}}]"#, true, 0, "Must provide key"),
            (r#"[{"KV":{"Verb":"get-tree"}}]"#, false, 0, "Must provide key"),
            (
                r#"[{"Node":{"Verb":"lock","Node":{"Node":"t"}}}]"#,
                true,
                0,
                "unknown node operation: lock",
            ),
            (r#"[{"Node":{"Verb":"set","Node":{}}}]"#, true, 0, "Must provide node"),
            (
                r#"[{"Service":{"Verb":"delete","Node":"t","Service":{"ID":"s"}}}]"#,
                true,
                0,
                messages::MUST_PROVIDE_SERVICE_NAME,
            ),
            (
                r#"[{"Service":{"Verb":"cas","Node":"t","Service":{"Port":80}}}]"#,
                true,
                0,
                messages::MUST_PROVIDE_SERVICE,
            ),
        ] {
            let plan = plan(body);
            assert_eq!(plan.refused, [(number, text.to_owned())], "{body}");
            assert_eq!(plan.writes, writes, "{body}");
        }
    }

    #[test]
    fn empty_operations_are_ignored_and_the_first_part_of_others_counts() {
        assert!(plan("[{}]").ops.is_empty());
        let both = r#"[{"Node":{"Verb":"get"},"KV":{"Verb":"get","Key":"a"}}]"#;
        let plan = plan(both);
        assert!(matches!(plan.ops.as_slice(), [TxnOp::Kv(KvOp::Get(_))]));
    }

    #[test]
    fn requests_beyond_the_limits_are_refused_with_the_texts_of_consul() {
        let refused = |body: &str| {
            check_sizes(&decode::<Vec<_>>(body.as_bytes(), Unknown::Refuse).unwrap(), 20).err()
        };
        let many = format!("[{}]", vec!["{}"; OPS_MAX + 1].join(","));
        let text = messages::txn_too_many_ops(OPS_MAX + 1, OPS_MAX);
        assert_eq!(refused(&many), Some(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text)));
        let long = r#"[{"KV":{"Verb":"set","Key":"a","Value":"eHh4eHh4eHh4eHh4eHh4eHh4eHh4"}}]"#;
        let text = messages::txn_value_too_large("a", 21, 20);
        assert_eq!(refused(long), Some(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text)));
    }
}
