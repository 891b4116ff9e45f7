//! Names the keys that a write of a whole prefix changes, for the audit log. The outcome of such a
//! write does not list them, so this compares the prefix before and after it.

use std::collections::BTreeMap;

use tribune_cluster::Read;
use tribune_http_api::Api;
use tribune_http_api::audit_notes::AuditNotes;
use tribune_ordering::CollectOrdered as _;
use tribune_state::{Caller, Index, Key, Source, query};

pub(crate) struct ChangedKeys {
    notes: AuditNotes,
    caller: Caller,
    prefix: Key,
    /// None without an audit log, or if the keys cannot be read.
    before: Option<BTreeMap<Key, Index>>,
}

impl ChangedKeys {
    pub async fn before(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        prefix: &Key,
    ) -> ChangedKeys {
        let notes = notes.clone();
        let caller = caller.clone();
        let prefix = prefix.clone();
        let mut keys = ChangedKeys {
            notes,
            caller,
            prefix,
            before: None,
        };
        if api.security.audit.is_on() {
            keys.before = Box::pin(keys.indexes(api)).await;
        }
        keys
    }

    /// To be called after the write.
    pub async fn name(self, api: &Api) {
        let Some(before) = &self.before else { return };
        let Some(after) = Box::pin(self.indexes(api)).await else {
            return;
        };
        let deleted = before.keys().filter(|key| !after.contains_key(*key));
        deleted.for_each(|key| self.notes.name("delete key", &key.to_string()));
        let written = after
            .iter()
            .filter(|(key, index)| before.get(*key) != Some(index));
        written.for_each(|(key, _)| self.notes.name("set key", &key.to_string()));
    }

    async fn indexes(&self, api: &Api) -> Option<BTreeMap<Key, Index>> {
        let read = Read {
            source: Source::Agent,
            ..Read::of(&self.caller)
        };
        let Ok(rows) = api
            .cluster
            .read(query::kv_list(self.prefix.clone()), read)
            .await
        else {
            let prefix = super::common::name_root(&format!("{:?}", self.prefix.to_string()));
            self.notes.name("unknown keys under", &prefix);
            return None;
        };
        Some(
            rows.iter()
                .map(|row| (row.key_owned(), row.modify_index))
                .collect_map(),
        )
    }
}
