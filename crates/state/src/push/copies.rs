//! The copy that a datacenter keeps of another one's keys.
//!
//! Invariants: a source that has lost its data deletes nothing. A key that a session holds, on
//! either side, is left alone: a lock belongs to its datacenter.

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_api::push::{KeysOrigin, PUSH_BYTES_MAX, PUSH_KEYS_MAX};

use super::Edit;
use crate::history::is_same;
use crate::kv::{KvCommand, KvRow, KvSet, Lock};
use crate::{Command, Index, Key, Tenancy, View};

/// The keys below this prefix hold the id of the cluster that each copy comes from.
pub const ORIGINS: &str = "tribune/kv-replication/";

/// The keys of a prefix in another datacenter.
#[derive(Clone, Copy, Debug)]
pub struct SourceKeys<'a> {
    pub datacenter: &'a str,
    pub prefix: &'a Key,
    pub rows: &'a [Arc<KvRow>],
    pub origin: &'a KeysOrigin,
}

/// Copying would delete keys that the source may only have lost.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the source datacenter lacks {0} of the keys here, and may have lost its data. Restore it from \
     a backup, or delete those keys here"
)]
pub struct LostKeys(usize);

/// The commands that make the copy equal to the source: one push with a random id, unless the
/// difference is too large. `view` is older than the source's rows. While their origin is unknown,
/// nothing is deleted. If a command fails, the later ones must be dropped.
///
/// # Errors
/// If they would delete keys for a new cluster, or for an empty source that was never copied.
pub fn plan(view: &View, source: SourceKeys<'_>, id: u64) -> Result<Vec<Command>, LostKeys> {
    let SourceKeys { datacenter, prefix, rows, origin } = source;
    let mut edits = difference(&Vec::from_iter(view.kv().under(prefix).cloned()), rows);
    edits.retain(|edit| !edit.is_delete || !origin.cluster.is_empty());
    let key = Key::from(format!("{ORIGINS}{datacenter}/{prefix}origin").as_str());
    let known = view.kv().get(&key);
    let is_known = known.map(|row| row.value() == origin.cluster.as_bytes());
    // A cluster that was restored from a backup may have a new id.
    let is_trusted = is_known.map_or(!rows.is_empty(), |it| it || origin.start_index > 1);
    let deletions = edits.iter().filter(|edit| edit.is_delete).count();
    if deletions > 0 && !is_trusted {
        return Err(LostKeys(deletions));
    }
    let is_new = is_known != Some(true) && !origin.cluster.is_empty();
    let record = is_new.then(|| KvSet { key, value: origin.cluster.clone().into(), flags: 0 });
    let pushes = split(edits).into_iter();
    let pushes = pushes.flat_map(|edits| super::commands(id, prefix.clone(), edits, None));
    // A server that lags behind must not replace a record that it has not seen.
    let index = known.map_or(Index(0), |row| row.modify_index);
    let record = record.map(|set| Command::Kv(KvCommand::Cas(set, index)));
    Ok(record.into_iter().chain(pushes.map(Command::Push)).collect())
}

fn split(edits: Vec<Edit>) -> Vec<Vec<Edit>> {
    let (mut pushes, mut bytes) = (Vec::<Vec<Edit>>::new(), 0);
    for edit in edits {
        let size = edit.row.key().len() + edit.row.value().len();
        bytes += size;
        match pushes.last_mut() {
            Some(push) if bytes <= PUSH_BYTES_MAX && push.len() < PUSH_KEYS_MAX => push.push(edit),
            _ => {
                pushes.push(vec![edit]);
                bytes = size;
            }
        }
    }
    pushes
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
            let (value, flags) = new.map(|row| (row.value(), row.flags())).unwrap_or_default();
            Edit {
                row: Arc::new(KvRow::new(
                    Tenancy::default(),
                    key,
                    value,
                    flags,
                    Lock::default(),
                    Index(0),
                )),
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
    use crate::{Entry, LogIndex, Stamp, Store};

    /// Returns the number of keys afterwards.
    fn copy(
        store: &mut Store,
        keys: &str,
        cluster: &str,
        start_index: u64,
    ) -> Result<usize, LostKeys> {
        let row = |key| {
            KvRow::new(
                Tenancy::default(),
                format!("a/{key}").as_bytes(),
                b"",
                0,
                Lock::default(),
                Index(1),
            )
        };
        let (rows, prefix) =
            (&Vec::from_iter(keys.split_whitespace().map(|key| row(key).into())), &"a/".into());
        let origin = &KeysOrigin { cluster: cluster.to_owned(), start_index };
        for command in
            plan(&store.view(), SourceKeys { datacenter: "dc", prefix, rows, origin }, 1)?
        {
            store.apply(&Entry {
                at: LogIndex(store.at().0 + 1),
                stamp: Stamp::default(),
                command,
            });
        }
        Ok(store.view().kv().under(prefix).count())
    }

    #[test]
    fn only_the_cluster_that_had_the_keys_or_a_restored_one_deletes_them() {
        let mut store = Store::default();
        for (keys, cluster, start_index, expected) in [
            ("a b", "", 1, Ok(2)),
            ("", "one", 1, Err(LostKeys(2))),
            ("a c d", "one", 1, Ok(3)),
            ("a", "", 1, Ok(3)),
            ("a x", "two", 1, Err(LostKeys(2))),
            ("a c d", "two", 1, Ok(3)),
            ("a c", "two", 1, Ok(2)),
            ("a", "three", 90, Ok(1)),
            ("", "three", 1, Ok(0)),
        ] {
            assert_eq!(
                copy(&mut store, keys, cluster, start_index),
                expected,
                "{keys} of {cluster}"
            );
        }
    }

    #[test]
    fn a_difference_that_exceeds_a_push_is_split() {
        let keys: String = (0..=PUSH_KEYS_MAX).map(|number| format!("{number} ")).collect();
        assert_eq!(copy(&mut Store::default(), &keys, "one", 1), Ok(PUSH_KEYS_MAX + 1));
    }
}
