//! Tells the caller which keys a push, an undo or a partial restore skipped because a session holds
//! a lock on them.
//!
//! The outcome of the write cannot list these keys, because older agents could not decode it. This
//! module therefore asks the servers right after the write.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::Written;
use tribune_cluster::Read;
use tribune_http_api::Api;
use tribune_state::kv::KvRow;
use tribune_state::{Key, query};

/// The response to a multi-key write, or to reverting keys to earlier values. `held` lists the keys
/// that were skipped because a session has locked them.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WrittenAndHeld {
    #[serde(flatten)]
    pub written: Written,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
}

/// Reads the keys under `prefix` that a session has locked, sorted by key. Bulk KV writes skip
/// locked keys, and use this list to tell the client which keys were skipped.
///
/// An error yields an empty list. The list is only informational, so the client's request should
/// not fail over it, for example because an older server does not support the query.
pub(crate) async fn rows(api: &Api, prefix: &Key, read: Read) -> Vec<Arc<KvRow>> {
    let found = api.cluster.read(query::held_keys(prefix.clone()), read);
    found.await.map(|rows| rows.to_vec()).unwrap_or_default()
}

pub(crate) fn names<'a>(rows: impl IntoIterator<Item = &'a Arc<KvRow>>) -> Vec<String> {
    rows.into_iter()
        .map(|row| row.key_owned().to_string())
        .collect()
}
