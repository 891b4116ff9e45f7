//! The RPC methods `Txn.Apply` and `Txn.Read`, with which Consul's client agents send transactions
//! to a server. Both check the operations as `PUT /v1/txn` does (`checked_operations`), and then
//! call `run`, which reserves memory for the reply, runs the transaction and encodes its outcome.
//!
//! Invariant: if a transaction's reply would be too long, or there is no memory for it, the
//! transaction is refused before it writes anything.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::health::HealthCheck;
use tribune_api::json::Base64;
use tribune_api::messages;
use tribune_api::txn::{CheckOp, KvOp, NodeOp, ServiceOp, TxnError, TxnOp};
use tribune_cluster::shared_answer::ANSWER_BYTES_MAX;
use tribune_cluster::{ClusterError, Read};
use tribune_consul_wire::msgpack::{self, CodecError, RawBytes};
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::meta::Meta;
use tribune_http_server::memory::Transfer;
use tribune_operations::txn::{
    OPS_MAX, TxnOperations, answer_bytes, check_sizes, error, name_operations,
};
use tribune_state::codec::encode_ops;
use tribune_state::txn::{TxnCommand, TxnOutcome, TxnResult};
use tribune_state::{Command, Outcome, query};

use super::catalog::rows;
use super::kv::KvEntry;
use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "Txn.Apply", apply),
    method!(Read, "Txn.Read", read),
];

/// A reply that is longer than this is encoded on the threads for long-running work.
const QUICK_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TxnRequest {
    ops: Vec<SentOp>,
}

/// One operation, as a Consul agent sends it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SentOp {
    #[serde(rename = "KV")]
    kv: Option<SentKvOp>,
    node: Option<NodeOp>,
    service: Option<Box<ServiceOp>>,
    check: Option<Box<CheckOp>>,
    /// Operations on sessions and intentions are decoded only in order to refuse them.
    session: Option<IgnoredAny>,
    intention: Option<IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SentKvOp {
    verb: String,
    #[serde(rename = "DirEnt")]
    entry: KvEntry<Bytes>,
}

impl TryFrom<SentOp> for TxnOp {
    type Error = RpcError;

    fn try_from(sent: SentOp) -> Result<TxnOp, RpcError> {
        if sent.session.is_some() || sent.intention.is_some() {
            return Err(RpcError::failed(
                "a transaction cannot change sessions or intentions",
            ));
        }
        let service = sent.service.map(|op| *op);
        let check = sent.check.map(|op| *op);
        Ok(TxnOp {
            kv: sent.kv.map(Into::into),
            node: sent.node,
            service,
            check,
        })
    }
}

impl From<SentKvOp> for KvOp {
    fn from(SentKvOp { verb, entry }: SentKvOp) -> KvOp {
        KvOp {
            verb,
            // The agent has read the key from JSON, so it is valid UTF-8 and nothing is lost.
            key: String::from_utf8_lossy(&entry.key).into_owned(),
            value: Base64(entry.value),
            flags: entry.flags,
            index: entry.modify_index,
            session: entry.session,
            ..KvOp::default()
        }
    }
}

async fn apply(context: Context, request: TxnRequest) -> Result<Reply, RpcError> {
    let audit = Audit::begin(&context).await?;
    let notes = audit.notes.clone();
    let write = async {
        let operations = checked_operations(&context, request, &notes)?;
        run(&context, operations, &notes).await
    };
    audit.run(write).await
}

async fn read(context: Context, request: TxnRequest) -> Result<Reply, RpcError> {
    let notes = AuditNotes::default();
    let operations = checked_operations(&context, request, &notes)?;
    if operations.writes {
        return Err(RpcError::failed(
            "a read-only transaction has an operation that writes",
        ));
    }
    run(&context, operations, &notes).await
}

/// Converts the operations of a request, and checks their number and size. Also records the
/// operations in `notes`, from which the request's entry in the audit log is written.
fn checked_operations(
    context: &Context,
    request: TxnRequest,
    notes: &AuditNotes,
) -> Result<TxnOperations, RpcError> {
    let limits = &context.home.config.limits;
    // Converting an operation makes it several times larger in memory, so check the number of
    // operations first.
    if request.ops.len() > OPS_MAX {
        return Err(RpcError::failed(messages::txn_too_many_ops(
            request.ops.len(),
            OPS_MAX,
        )));
    }

    let ops = request
        .ops
        .into_iter()
        .map(TxnOp::try_from)
        .collect::<Result<Vec<_>, _>>()?;
    name_operations(notes, &ops);

    check_sizes(&ops, limits.kv_value_bytes_max)?;
    let kv_ops = ops.iter().filter_map(|op| op.kv.as_ref());
    let bytes: usize = kv_ops.map(|op| op.key.len() + op.value.0.len()).sum();
    // Take the larger limit, so that the limit for a whole transaction is not below that for one KV
    // value.
    let bytes_max = limits.txn_bytes_max.max(limits.kv_value_bytes_max);
    if bytes > bytes_max {
        return Err(RpcError::failed(messages::txn_too_large(bytes, bytes_max)));
    }
    Ok(TxnOperations::of(ops, &context.api.config.node.datacenter))
}

/// Runs a transaction, through the log if it writes and as a query otherwise, and builds the reply.
async fn run(
    context: &Context,
    operations: TxnOperations,
    notes: &AuditNotes,
) -> Result<Reply, RpcError> {
    let api = &context.api;
    let write_options = context.write_of_keys();
    let read_options = Read {
        wait: None,
        ..context.read_options().read
    };
    // The metadata needs an index, but a transaction's reply does not report a real one.
    let placeholder_index = 1;
    let mut meta = Meta::new(
        placeholder_index,
        api.cluster.contact(),
        read_options.consistency,
    );
    if !operations.refused.is_empty() {
        notes.failed();
        let outcome = TxnOutcome {
            errors: operations.refused,
            ..TxnOutcome::default()
        };
        return Reply::with_encoded(meta.into(), &encode(&outcome)?);
    }

    // Estimate the size of the reply, so that memory can be reserved for it.
    let reply_bytes = answer_bytes(api, &write_options, &operations.ops).await?;
    if reply_bytes > ANSWER_BYTES_MAX {
        return Err(ClusterError::AnswerTooLong.into());
    }
    let transfer = Arc::new(Transfer::of(context.peer.address));
    let _reservation = api.budgets.reserve_answer(&transfer, reply_bytes).await?;

    let outcome = if operations.writes {
        let caller = &write_options.caller;
        tribune_operations::agentless::authorize_transaction(api, caller, &operations.ops).await?;
        let command = Command::Txn(TxnCommand {
            ops: operations.ops,
        });
        match api.cluster.propose(command, write_options).await? {
            Outcome::Txn(outcome) => *outcome,
            Outcome::Refused(refusal) => return Err(refusal.into()),
            _ => return Err(ClusterError::UnknownRequest.into()),
        }
    } else {
        let found = api
            .cluster
            .read(query::txn(encode_ops(&operations.ops)), read_options)
            .await?;
        meta.is_filtered = found.shared().answer().is_filtered;
        TxnOutcome::clone(&found)
    };

    if outcome.is_denied() {
        notes.denied();
    } else if !outcome.errors.is_empty() {
        notes.failed();
    }

    let encoded = if reply_bytes > QUICK_BYTES_MAX {
        api.long_work.run(async move { encode(&outcome) }).await??
    } else {
        encode(&outcome)?
    };
    Reply::with_encoded(meta.into(), &encoded)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnReply<'a> {
    /// The results of the operations, or `None` if any operation has failed.
    results: Option<Vec<OpResult<'a>>>,
    errors: Option<Vec<TxnError>>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct OpResult<'a> {
    #[serde(rename = "KV")]
    kv: Option<KvEntry<RawBytes<'a>>>,
    node: Option<Box<Node>>,
    service: Option<Box<NodeService>>,
    check: Option<Box<HealthCheck>>,
}

fn encode(outcome: &TxnOutcome) -> Result<Bytes, CodecError> {
    let reply = if outcome.errors.is_empty() {
        TxnReply {
            results: Some(outcome.results.iter().map(to_op_result).collect()),
            errors: None,
        }
    } else {
        TxnReply {
            results: None,
            errors: Some(outcome.errors.iter().map(error).collect()),
        }
    };
    msgpack::encode(&reply)
}

/// Converts the result of one operation to Consul's format.
fn to_op_result(result: &TxnResult) -> OpResult<'_> {
    let mut op_result = OpResult::default();
    match result {
        TxnResult::Kv(row) => op_result.kv = Some(row.as_ref().into()),
        // A `get-or-empty` operation has read a key that does not exist.
        TxnResult::NoKv(missing) => {
            op_result.kv = Some(KvEntry {
                key: RawBytes(missing.key.as_bytes()),
                value: RawBytes(&[]),
                flags: missing.flags,
                session: missing.session.clone(),
                lock_index: 0,
                create_index: 0,
                modify_index: missing.index.0,
            });
        }
        TxnResult::Node(row) => op_result.node = Some(Box::new(row.as_ref().into())),
        TxnResult::Service(row) => op_result.service = Some(Box::new(rows::service(row))),
        TxnResult::Check(row) => op_result.check = Some(Box::new(row.as_ref().into())),
    }
    op_result
}
