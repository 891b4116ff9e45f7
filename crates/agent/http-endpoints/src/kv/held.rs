//! Tells the caller which locks a push, an undo or a partial restore leaves alone.
//!
//! The outcome of a write cannot list them, because agents of earlier versions could not read it.
//! So this asks the servers right after the write.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::Written;
use tribune_cluster::Read;
use tribune_http_api::Api;
use tribune_state::kv::KvRow;
use tribune_state::{Key, query};

/// The response of a push or an undo.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WrittenAndHeld {
    #[serde(flatten)]
    pub written: Written,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
}

/// In the order of their keys. A failed read must not fail a write that has succeeded, and servers
/// of earlier versions do not know this one, so an error counts as no keys.
pub(crate) async fn rows(api: &Api, prefix: &Key, read: Read) -> Vec<Arc<KvRow>> {
    let found = api.cluster.read(query::held_keys(prefix.clone()), read);
    found.await.map(|rows| rows.to_vec()).unwrap_or_default()
}

pub(crate) fn names<'a>(rows: impl IntoIterator<Item = &'a Arc<KvRow>>) -> Vec<String> {
    rows.into_iter()
        .map(|row| row.key_owned().to_string())
        .collect()
}
