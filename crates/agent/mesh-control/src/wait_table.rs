//! The table in which the proxies of an agent find the waits that they can share.

use std::sync::{Arc, Weak};

use tribune_state::cache::Cache;

/// Finds a wait by its key. The references are weak, so a wait is dropped with the last proxy that
/// holds it. A wait that is evicted to stay within `BYTES_MAX` keeps running, but cannot be found.
pub(crate) struct WaitTable<Key, Wait, const BYTES_MAX: usize>(Cache<Key, Weak<Wait>, BYTES_MAX>);

impl<Key, Wait, const BYTES_MAX: usize> Default for WaitTable<Key, Wait, BYTES_MAX> {
    fn default() -> Self {
        WaitTable(Cache::default())
    }
}

impl<Key: Ord, Wait, const BYTES_MAX: usize> WaitTable<Key, Wait, BYTES_MAX> {
    pub fn find(&mut self, key: &Key) -> Option<Arc<Wait>> {
        self.0.find(key, |wait| wait.upgrade())
    }

    /// Stores `wait` under `key`, and replaces any earlier one. `bytes` is the estimated size of
    /// the entry. The wait can be found only while a clone of the returned `Arc` exists.
    pub fn insert(&mut self, key: Key, wait: Wait, bytes: usize) -> Arc<Wait> {
        let wait = Arc::new(wait);
        self.0.insert(key, Arc::downgrade(&wait), bytes);
        wait
    }
}
