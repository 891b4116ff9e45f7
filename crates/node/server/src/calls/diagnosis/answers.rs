//! Caches the JSON answers that are built from one round of the diagnosis.

use std::sync::Mutex;

use bytes::Bytes;
use serde::Serialize;
use tribune_base::task::spawn_blocking;
use tribune_cluster::ClusterError;
use tribune_diagnosis::Audience;
use tribune_sorted::SortedMap;
use tribune_state::acl::PermissionsId;

use super::state::lock;

/// The maximum number of answers that one cache holds. Callers who may see different parts of the
/// diagnosis need separate answers.
const ANSWERS_MAX: usize = 16;

/// The answers to one kind of call. Each answer shows only what its caller may see, so the key has
/// two parts. One is the caller's ACL permissions. The other, `Audience`, describes the agent whose
/// HTTP API the caller used, because that agent may hide more through `block_endpoints`.
#[derive(Default)]
pub(super) struct Answers(Mutex<SortedMap<(PermissionsId, Audience), Bytes>>);

impl Answers {
    /// Returns the cached answer for `key`, or else the result of `build` as JSON. An answer may be
    /// large, so it is built and encoded on a blocking thread.
    pub async fn cached_or_built<T: Serialize>(
        &self,
        key: (PermissionsId, Audience),
        build: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Bytes, ClusterError> {
        if let Some(answer) = lock(&self.0).get(&key) {
            return Ok(answer.clone());
        }
        let encode = move || Bytes::from(serde_json::to_vec(&build()).unwrap_or_default());
        let answer = spawn_blocking(encode)
            .await
            .map_err(|_| ClusterError::Stopping)?;
        let mut answers = lock(&self.0);
        if answers.len() < ANSWERS_MAX {
            answers.insert(key, answer.clone());
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tribune_state::Permissions;

    use super::*;

    #[tokio::test]
    async fn an_answer_is_built_once_for_each_viewer_and_on_another_thread() {
        let answers = Answers::default();
        let everything = (Permissions::All.id(), Audience::default());
        let async_thread = thread::current().id();
        let is_elsewhere = move || thread::current().id() != async_thread;
        let first = answers.cached_or_built(everything, is_elsewhere).await;
        assert_eq!(first.unwrap(), "true");

        let everything = (Permissions::All.id(), Audience::default());
        let second = answers.cached_or_built(everything, || false).await;
        assert_eq!(second.unwrap(), "true");

        let blocking = Audience {
            blocks_catalog: true,
            ..Audience::default()
        };
        let limited = (Permissions::All.id(), blocking);
        let third = answers.cached_or_built(limited, || false).await;
        assert_eq!(third.unwrap(), "false");
    }
}
