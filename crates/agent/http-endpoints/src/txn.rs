//! `/v1/txn`: runs several operations atomically. The `state` crate decides whether an operation
//! succeeds; this module decodes the operations, submits them and encodes the results.
//!
//! `run` checks the operations, reserves memory for the response, and then calls `commit` or
//! `read`. Before and after that, it collects the changed keys for the audit log.
//!
//! Invariant: an operation that could never succeed is rejected before anything is written.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use serde::{Serialize, Serializer};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::decode::{Unknown, decode};
use tribune_api::health::HealthCheck;
use tribune_api::json::Layout;
use tribune_api::{messages, txn as wire};
use tribune_cluster::{Consistency, Read, Write};
use tribune_http_api::access::with_txn_reason;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::audit_lines::sessions::EndingSessions;
use tribune_http_api::convert::kv::RowJson;
use tribune_http_api::meta::{INDEX, KNOWN_LEADER, flag, mark_filtered};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_JSON_UTF8;
use tribune_operations::txn::{TxnOperations, answer_bytes, check_sizes, error, name_operations};
use tribune_state::codec::encode_ops;
use tribune_state::kv::KvCommand;
use tribune_state::session::EndCause;
use tribune_state::txn::{KvOp, TxnCommand, TxnOp, TxnOutcome, TxnResult, Verb};
use tribune_state::{Command, Outcome, query};

use crate::kv::audited_keys::ChangedKeys;
use crate::last_contact;

/// The index in the response to a read-only transaction. Consul's recorded responses have 1 there
/// instead of the real index, so Tribune does the same.
const READ_ONLY_INDEX: u64 = 1;

/// Handles a transaction request. One with a write goes through the Raft log, and one without is
/// answered as a query.
pub async fn run(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let write_options = options::write_of_keys(&call, &api.config)?;
    let layout = api.layout(&call.params);
    // The body may be as long as the limit for one KV value, even if the limit for transactions
    // is lower.
    let bytes_max = api
        .config
        .limits
        .txn_bytes_max
        .max(api.config.limits.kv_value_bytes_max);
    let body = call.body.read(bytes_max, messages::txn_too_large).await?;
    let ops: Vec<wire::TxnOp> = decode(&body, Unknown::Refuse)
        .map_err(|error| HttpError::bad(format!("Failed to parse body: {error}")))?;
    check_sizes(&ops, api.config.limits.kv_value_bytes_max)?;
    name_operations(&call.notes, &ops);
    options::own_datacenter(&call.params, &api.config)?;
    let txn = TxnOperations::of(ops, &api.config.node.datacenter);
    if !txn.refused.is_empty() {
        let outcome = TxnOutcome {
            errors: txn.refused,
            ..TxnOutcome::default()
        };
        // A rejected read-only transaction never ran, so its query metadata has default values.
        let is_read_only = !txn.writes;
        let meta = is_read_only.then(wire::QueryMeta::default);
        return Ok(build_reply(&outcome, meta, layout));
    }

    // Record the state before the write, so that the audit log can list the keys that change.
    let mut deleted_trees = Vec::new();
    for op in &txn.ops {
        if let TxnOp::Kv(KvOp::Write(KvCommand::DeleteTree(prefix))) = op {
            deleted_trees.push(ChangedKeys::before(&api, &call.notes, &call.caller, prefix).await);
        }
    }
    let cause = || session_end_cause(&txn.ops);
    let ending_sessions = EndingSessions::before(&api, &call.notes, &call.caller, cause).await;

    let reads_trees = txn.ops.iter().any(is_get_tree);
    // `api` moves into the future below, but the runtime for long work and the audit log need it
    // too.
    let outer_api = api.clone();
    let transfer = call.transfer;
    let notes = call.notes;
    let reserve_and_execute = async move {
        // Reserve memory for the response first: a transaction that is rejected for lack of memory
        // must not have written anything.
        let response_bytes = answer_bytes(&api, &write_options, &txn.ops).await?;
        // `api` moves into the future below, but is also needed to reserve the response's memory.
        let reserving_api = api.clone();
        let execute = async move {
            if txn.writes {
                commit(&api, txn.ops, write_options, layout, &notes).await
            } else {
                read(&api, &txn.ops, &options, layout, &notes).await
            }
        };
        reserving_api
            .make_answer(&transfer, response_bytes, execute)
            .await
    };
    // A `get-tree` may return so many rows that even counting their bytes is slow.
    let reply = if reads_trees {
        let reply_or_error = outer_api.long_work.run(reserve_and_execute).await?;
        reply_or_error?
    } else {
        reserve_and_execute.await?
    };

    // Add the keys that the transaction has changed to its line in the audit log.
    for changed_keys in deleted_trees {
        changed_keys.name(&outer_api).await;
    }
    ending_sessions.name_keys(&outer_api).await;
    Ok(reply)
}

fn is_get_tree(op: &TxnOp) -> bool {
    matches!(op, TxnOp::Kv(KvOp::GetTree(_)))
}

/// Returns the nodes whose sessions these operations may invalidate, by changing the node itself or
/// one of its services or checks.
fn session_end_cause(ops: &[TxnOp]) -> Option<EndCause> {
    let nodes = ops.iter().filter_map(|op| match op {
        TxnOp::Node(verb, row) if *verb != Verb::Get => Some(row.node.clone()),
        TxnOp::Check(verb, row) if *verb != Verb::Get => Some(row.node.clone()),
        TxnOp::Service(Verb::Delete | Verb::DeleteCas, node, _) => Some(node.clone()),
        _ => None,
    });
    let nodes: Vec<_> = nodes.collect();
    if nodes.is_empty() {
        return None;
    }
    Some(EndCause::Nodes(nodes))
}

/// Runs a transaction that writes, and builds its response.
async fn commit(
    api: &Api,
    ops: Vec<TxnOp>,
    write: Write,
    layout: Layout,
    notes: &AuditNotes,
) -> Result<Reply, HttpError> {
    let caller = write.caller.clone();
    tribune_operations::agentless::authorize_transaction(api, &caller, &ops).await?;
    // The operations are needed again only to explain a denial by ACLs.
    let ops_for_denial = if api.config.security.acl_enabled {
        ops.clone()
    } else {
        Vec::new()
    };
    match api
        .cluster
        .propose(Command::Txn(TxnCommand { ops }), write)
        .await?
    {
        Outcome::Txn(outcome) => {
            if outcome.is_denied() {
                notes.denied();
            }
            let meta = None;
            let reply = build_reply(&outcome, meta, layout);
            Ok(with_txn_reason(api, &caller, &ops_for_denial, &outcome, reply).await)
        }
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Err(HttpError::internal("unexpected outcome")),
    }
}

/// Runs a read-only transaction, and builds its response. It never waits for a change.
async fn read(
    api: &Api,
    ops: &[TxnOp],
    options: &Options,
    layout: Layout,
    notes: &AuditNotes,
) -> Result<Reply, HttpError> {
    let read = Read {
        wait: None,
        ..options.read.clone()
    };
    let outcome = api.cluster.read(query::txn(encode_ops(ops)), read).await?;
    if outcome.is_denied() {
        notes.denied();
    }
    let status = api.cluster.status();
    let is_stale = options.read.consistency == Consistency::Stale;
    let last_contact_ms = if is_stale { status.last_contact_ms } else { 0 };
    let is_filtered = outcome.shared().answer().is_filtered;
    let meta = wire::QueryMeta {
        results_filtered_by_acls: is_filtered,
        index: READ_ONLY_INDEX,
        last_contact: last_contact::for_body(last_contact_ms),
        known_leader: status.leader.is_some(),
        ..wire::QueryMeta::default()
    };
    let reply = mark_filtered(build_reply(&outcome, Some(meta), layout), is_filtered);
    Ok(with_txn_reason(api, &options.read.caller, ops, &outcome, reply).await)
}

/// Builds the response to a transaction as Consul does. The status is 409 if any operation failed.
/// `meta` is the query metadata, which only a read-only transaction has.
fn build_reply(outcome: &TxnOutcome, meta: Option<wire::QueryMeta>, layout: Layout) -> Reply {
    let failed = !outcome.errors.is_empty();
    let (results, errors) = if failed {
        (None, Some(outcome.errors.iter().map(error).collect()))
    } else {
        (Some(ResultsJson(&outcome.results)), None)
    };
    let known_leader = meta.as_ref().map(|meta| meta.known_leader);
    let mut reply = Reply::json(
        &AnswerJson {
            results,
            errors,
            meta,
        },
        layout,
    );
    if failed {
        reply.status = StatusCode::CONFLICT;
        reply.headers.insert(CONTENT_TYPE, TYPE_JSON_UTF8);
    }
    match known_leader {
        None => reply,
        Some(known) => reply
            .with(KNOWN_LEADER, flag(known))
            .with(INDEX, READ_ONLY_INDEX),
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

/// Serializes transaction results by converting one at a time. Converting all of them first would
/// take more memory than the JSON itself.
struct ResultsJson<'a>(&'a [TxnResult]);

impl Serialize for ResultsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(result_json))
    }
}

#[derive(Serialize)]
enum ResultJson<'a> {
    #[serde(rename = "KV")]
    Row(RowJson<'a>),
    /// The result for a key that does not exist.
    #[serde(rename = "KV")]
    Empty(tribune_api::kv::KvPair),
    Node(Node),
    Service(NodeService),
    Check(HealthCheck),
}

fn result_json(result: &TxnResult) -> ResultJson<'_> {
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
