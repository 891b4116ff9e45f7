//! Lists, for the audit log, the keys that a write to a whole prefix changes. The outcome of such a
//! write does not include them, so this module compares the prefix before and after the write.

use std::collections::BTreeMap;

use tribune_cluster::Read;
use tribune_http_api::Api;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_ordering::CollectOrdered as _;
use tribune_state::{Caller, Index, Key, Source, query};

/// Finds out which KV keys a write changes, and lists them in the audit log. Create it with
/// `ChangedKeys::before` before the write, and call `ChangedKeys::name` afterwards.
pub(crate) struct ChangedKeys {
    /// The additions to the request's line in the audit log.
    notes: AuditNotes,
    caller: Caller,
    prefix: Key,
    /// The modify index of each key under `prefix` before the write. Comparing these with the
    /// indexes after the write shows which keys have changed. This is `None` if the audit log is
    /// off, or if the keys could not be read.
    before: Option<BTreeMap<Key, Index>>,
}

impl ChangedKeys {
    /// Records the modify index of each key under `prefix`, so that the keys that a write changes
    /// can be found afterwards. Does nothing if the audit log is off.
    pub async fn before(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        prefix: &Key,
    ) -> ChangedKeys {
        let mut keys = ChangedKeys {
            notes: notes.clone(),
            caller: caller.clone(),
            prefix: prefix.clone(),
            before: None,
        };
        if api.security.audit.is_on() {
            keys.before = Box::pin(keys.read_modify_indexes(api)).await;
        }
        keys
    }

    /// Adds the keys that a write has deleted or modified under the prefix to the request's line in
    /// the audit log. Call this once the write has completed.
    pub async fn name(mut self, api: &Api) {
        let Some(before) = self.before.take() else {
            return;
        };
        let Some(after) = Box::pin(self.read_modify_indexes(api)).await else {
            return;
        };
        let notes = self.notes.clone();
        let comparing = async move { name_changes(&before, &after, &notes) };
        if api.long_work.run(comparing).await.is_err() {
            self.note_unknown_keys();
        }
    }

    /// Reads the modify index of each key under the prefix. If the read fails, tells the audit log
    /// that the changed keys are unknown, and returns `None`.
    async fn read_modify_indexes(&self, api: &Api) -> Option<BTreeMap<Key, Index>> {
        let read = Read {
            source: Source::Agent,
            ..Read::of(&self.caller)
        };
        let cluster = api.cluster.clone();
        let query = query::kv_list(self.prefix.clone());
        let reading = async move {
            let rows = cluster.read(query, read).await.ok()?;
            let indexes = rows.iter().map(|row| (row.key_owned(), row.modify_index));
            Some(indexes.collect_map())
        };
        let indexes = api.long_work.run(reading).await.ok().flatten();
        if indexes.is_none() {
            self.note_unknown_keys();
        }
        indexes
    }

    fn note_unknown_keys(&self) {
        let prefix = super::common::name_root(&format!("{:?}", self.prefix.to_string()));
        self.notes.name("unknown keys under", &prefix);
    }
}

/// Adds the keys to `notes` whose modify indexes differ between `before` and `after`.
fn name_changes(before: &BTreeMap<Key, Index>, after: &BTreeMap<Key, Index>, notes: &AuditNotes) {
    for key in before.keys() {
        if !after.contains_key(key) {
            notes.name("delete key", &key.to_string());
        }
    }
    for (key, index) in after {
        if before.get(key) != Some(index) {
            notes.name("set key", &key.to_string());
        }
    }
}
