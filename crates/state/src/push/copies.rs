//! The copy that a datacenter keeps of another one's keys.
//!
//! Invariants: a source that has lost its data deletes nothing. A key that a session holds, on
//! either side, is left alone: a lock belongs to its datacenter.

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};

use super::Edit;
use crate::history::is_same;
use crate::kv::KvRow;
use crate::{Index, Tenancy};

/// Decides what one server writes for one prefix.
#[derive(Debug, Default)]
pub struct KeyCopier {
    /// The id of the cluster that it has copied from.
    origin: Option<String>,
}

/// Copying would delete keys that the source may only have lost.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the source datacenter lacks {0} of the keys here, and may have lost its data. Restore it from \
     a backup, or delete those keys here"
)]
pub struct LostKeys(usize);

impl KeyCopier {
    /// The pushes that make the copy equal to the source: one, unless the difference is too large.
    /// `held` is older than `source`, and `origin` is the id of the source's cluster.
    ///
    /// # Errors
    /// If they would delete keys, and the source is another cluster or was never seen with a key.
    pub fn plan(
        &mut self,
        held: &[Arc<KvRow>],
        source: &[Arc<KvRow>],
        origin: &str,
    ) -> Result<Vec<Vec<Edit>>, LostKeys> {
        let edits = difference(held, source);
        let deletions = edits.iter().filter(|edit| edit.is_delete).count();
        let is_trusted = self.origin.as_ref().map_or(!source.is_empty(), |known| known == origin);
        if deletions > 0 && !is_trusted {
            return Err(LostKeys(deletions));
        }
        self.origin = Some(origin.to_owned());
        let (mut pushes, mut bytes) = (Vec::<Vec<Edit>>::new(), 0);
        for edit in edits {
            let size = edit.row.key().len() + edit.row.value().len();
            bytes += size;
            match pushes.last_mut() {
                Some(push) if bytes <= PUSH_BYTES_MAX && push.len() < PUSH_KEYS_MAX => {
                    push.push(edit);
                }
                _ => {
                    pushes.push(vec![edit]);
                    bytes = size;
                }
            }
        }
        Ok(pushes)
    }
}

/// The edits that make `held` equal to `source`. Each needs its key to be as in `held`.
pub fn difference(held: &[Arc<KvRow>], source: &[Arc<KvRow>]) -> Vec<Edit> {
    let mut pairs = BTreeMap::from_iter(held.iter().map(|row| (row.key(), (Some(row), None))));
    for row in source {
        pairs.entry(row.key()).or_default().1 = Some(row);
    }
    let edits = pairs.into_iter().filter_map(|(key, (old, new))| {
        let is_locked = old.iter().chain(&new).any(|row| row.session().is_some());
        (!is_locked && !is_same(old, new)).then(|| {
            let (value, flags) = new.map(|row| (row.value(), row.flags)).unwrap_or_default();
            Edit {
                row: Arc::new(KvRow::new(Tenancy::default(), key, value, flags, Index(0))),
                is_delete: new.is_none(),
                expected: Some(old.map_or(Index(0), |row| row.modify_index)),
            }
        })
    });
    edits.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(keys: &str) -> Vec<Arc<KvRow>> {
        let row = |key: &str| KvRow::new(Tenancy::default(), key.as_bytes(), b"", 0, Index(1));
        keys.split_whitespace().map(|key| row(key).into()).collect()
    }

    #[test]
    fn only_the_cluster_that_had_the_keys_deletes_them() {
        let (mut copier, held) = (KeyCopier::default(), rows("a b"));
        let mut edits = |source, origin| {
            copier.plan(&held, &rows(source), origin).map(|pushes| pushes.concat().len())
        };
        assert_eq!(edits("", "one"), Err(LostKeys(2)));
        assert_eq!(edits("a c", "one"), Ok(2));
        assert_eq!(edits("", "one"), Ok(2));
        assert_eq!(edits("a", "two"), Err(LostKeys(1)));
        assert_eq!(edits("a b", "two"), Ok(0));
        assert_eq!(edits("a", "two"), Ok(1));
    }

    #[test]
    fn a_difference_that_exceeds_a_push_is_split() {
        let keys: String = (0..=PUSH_KEYS_MAX).map(|number| format!("{number} ")).collect();
        let pushes = KeyCopier::default().plan(&[], &rows(&keys), "one").unwrap();
        assert_eq!(Vec::from_iter(pushes.iter().map(Vec::len)), [PUSH_KEYS_MAX, 1]);
    }
}
