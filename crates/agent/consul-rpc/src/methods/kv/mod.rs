//! Serves the RPC methods `KVS.*`, with which Consul's agents read and write the KV store. Keys and
//! values are handled as bytes, so they need not be UTF-8.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_api::messages;
use tribune_config::RuntimeConfig;
use tribune_consul_wire::msgpack::{CodecError, RawBytes};
use tribune_consul_wire::reply::list_field;
use tribune_consul_wire::{Reply, RpcError};
use tribune_state::kv::{KvCommand, KvRow, KvSet, key_complaint};
use tribune_state::{Command, Index, Key, Outcome, query};

use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "KVS.Apply", apply),
    method!(Read, "KVS.Get", get),
    method!(Read, "KVS.List", list),
    method!(Read, "KVS.ListKeys", list_keys),
];

/// A KV entry. `B` is [`Bytes`] in a request, and [`RawBytes`] in a reply.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    rename_all = "PascalCase",
    bound(deserialize = "B: Default + Deserialize<'de>")
)]
pub(super) struct KvEntry<B> {
    pub key: B,
    pub value: B,
    pub flags: u64,
    pub session: String,
    pub lock_index: u64,
    pub create_index: u64,
    pub modify_index: u64,
}

impl<'a> From<&'a KvRow> for KvEntry<RawBytes<'a>> {
    fn from(row: &'a KvRow) -> Self {
        KvEntry {
            key: RawBytes(row.key()),
            value: RawBytes(row.value()),
            flags: row.flags(),
            session: row.session().map(|id| id.to_string()).unwrap_or_default(),
            lock_index: row.lock().lock_index,
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct WriteRequest {
    op: Operation,
    #[serde(rename = "DirEnt")]
    entry: KvEntry<Bytes>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReadRequest {
    key: Bytes,
    prefix: Bytes,
    /// Consul's agents send this field with the misspelled name.
    #[serde(rename = "Seperator")]
    separator: Bytes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Operation {
    Set,
    Cas,
    Lock,
    Unlock,
    Delete,
    DeleteCas,
    DeleteTree,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Operation {
    /// Returns the operation's label in the audit log. Transactions use the same labels.
    fn audit_label(self) -> &'static str {
        match self {
            Operation::Set => "set key",
            Operation::Cas => "cas key",
            Operation::Lock => "lock key",
            Operation::Unlock => "unlock key",
            Operation::Delete => "delete key",
            Operation::DeleteCas => "delete-cas key",
            Operation::DeleteTree => "delete-tree key",
            Operation::Unknown => "key",
        }
    }
}

/// Applies a write to the KV store, and replies whether its condition held. The agent ignores the
/// reply to an unconditional write.
async fn apply(context: Context, request: WriteRequest) -> Result<Reply, RpcError> {
    let audit = Audit::begin(&context).await?;
    let audit_notes = audit.notes.clone();
    // An empty prefix selects all keys, so the audit log shows it as `/`.
    let key = if request.entry.key.is_empty() {
        &b"/"[..]
    } else {
        &request.entry.key
    };
    audit_notes.name(request.op.audit_label(), &String::from_utf8_lossy(key));
    let write = async {
        let command = Command::Kv(to_command(request, &context.home.config)?);
        match context
            .api
            .cluster
            .propose(command, context.write_of_keys())
            .await?
        {
            Outcome::Refused(refusal) => Err(refusal.into()),
            // The condition of a check-and-set, a lock or an unlock did not hold.
            Outcome::Flag(false) => {
                audit_notes.failed();
                Reply::of(&false)
            }
            _ => Reply::of(&true),
        }
    };
    audit.run(write).await
}

fn to_command(
    WriteRequest { op, entry }: WriteRequest,
    config: &RuntimeConfig,
) -> Result<KvCommand, RpcError> {
    let KvEntry {
        key,
        value,
        flags,
        session,
        modify_index,
        ..
    } = entry;
    let key = Key(key);
    let index = Index(modify_index);
    if key.is_empty() && op != Operation::DeleteTree {
        return Err(RpcError::failed(messages::TXN_MUST_PROVIDE_KEY));
    }
    let checked_set = |key| check_size_and_key(KvSet { key, value, flags }, config);
    Ok(match op {
        Operation::Set => KvCommand::Set(checked_set(key)?),
        Operation::Cas => KvCommand::Cas(checked_set(key)?, index),
        Operation::Lock => KvCommand::Lock(checked_set(key)?, session),
        Operation::Unlock => KvCommand::Unlock(checked_set(key)?, session),
        Operation::Delete => KvCommand::Delete(key),
        Operation::DeleteCas => KvCommand::DeleteCas(key, index),
        Operation::DeleteTree => KvCommand::DeleteTree(key),
        Operation::Unknown => return Err(RpcError::failed("unknown KV operation")),
    })
}

fn check_size_and_key(set: KvSet, config: &RuntimeConfig) -> Result<KvSet, RpcError> {
    let bytes = set.value.len();
    let bytes_max = config.limits.kv_value_bytes_max;
    if bytes > bytes_max {
        return Err(RpcError::failed(messages::kv_value_too_large(
            bytes, bytes_max,
        )));
    }
    match key_complaint(set.key.as_bytes()) {
        Some(reason) if !config.http.disable_kv_key_validation => Err(RpcError::failed(format!(
            "{reason}: to accept such keys, set disable_kv_key_validation = true on the servers"
        ))),
        _ => Ok(set),
    }
}

async fn get(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    let rows = context.read(query::kv_get(Key(request.key))).await?;
    context
        .shared_reply(&rows, |rows| encode_entries(rows))
        .await
}

async fn list(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    let rows = context.read(query::kv_list(Key(request.key))).await?;
    context
        .shared_reply(&rows, |rows| encode_entries(rows))
        .await
}

fn encode_entries(rows: &[Arc<KvRow>]) -> Result<Bytes, CodecError> {
    list_field(
        "Entries",
        rows.iter().map(|row| KvEntry::from(row.as_ref())),
    )
}

async fn list_keys(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    let query = query::kv_keys(Key(request.prefix), request.separator.into());
    let keys = context.read(query).await?;
    context
        .shared_reply(&keys, |keys| {
            list_field("Keys", keys.iter().map(|key| RawBytes(key.as_bytes())))
        })
        .await
}
