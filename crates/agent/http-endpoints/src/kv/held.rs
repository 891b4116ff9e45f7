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

/// Reads the locked keys under a prefix, sorted by key. An error yields an empty list: older
/// servers do not support this query, and a failed read must not fail a write that has succeeded.
pub(crate) async fn rows(api: &Api, prefix: &Key, read: Read) -> Vec<Arc<KvRow>> {
    let found = api.cluster.read(query::held_keys(prefix.clone()), read);
    found.await.map(|rows| rows.to_vec()).unwrap_or_default()
}

pub(crate) fn names<'a>(rows: impl IntoIterator<Item = &'a Arc<KvRow>>) -> Vec<String> {
    rows.into_iter()
        .map(|row| row.key_owned().to_string())
        .collect()
}
