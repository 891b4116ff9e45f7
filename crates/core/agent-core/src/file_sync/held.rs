//! Distinguishes keys that somebody deleted from keys that the cluster has lost. A node remembers
//! which cluster its keys came from, and removes a key only if that cluster or a restored backup
//! confirms the deletion.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_api::push::KeysOrigin;

/// The KV keys under one prefix that a node has synced to its files, and the cluster that they came
/// from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldKeys {
    /// The names of the synced KV keys, relative to the prefix that they share.
    pub names: BTreeSet<String>,
    /// The cluster's index at the time when the node read these keys. If a later read from the same
    /// cluster has a lower index and lacks a key, the key was lost rather than deleted.
    ///
    /// The value is 0 if it was saved by an older version of Tribune, which did not store the
    /// index.
    pub index: u64,
    /// True if at least one of the keys in `names` came from a restored backup.
    ///
    /// The node uses this to judge a key that is missing after a restore. If other keys under the
    /// same prefix came from the backup, the backup covered that prefix. The missing key is then
    /// assumed to have been deleted before the backup was taken, rather than lost.
    #[serde(skip)]
    pub has_restored_key: bool,
    /// The cluster that the keys came from. `None` if an agent or server is too old to report it.
    pub origin: Option<KeysOrigin>,
}

/// Why a node that syncs KV keys to files refuses an update and keeps its current files. The named
/// key is missing from the cluster, and the cause may be data loss rather than a deliberate
/// deletion.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LostKey {
    /// A key that the node has synced is missing from the latest read, but it is not known which
    /// cluster that read came from. So the node cannot tell a deletion from a loss of data. This
    /// error goes away once a server answers and identifies its cluster.
    #[error("{0:?} is missing, and no server confirms yet that it was deleted")]
    Unconfirmed(String),
    #[error(
        "the cluster seems to have lost its data: nobody deleted {0:?}, but it is missing. To \
         continue, restore a backup that contains the keys, or write them again"
    )]
    Lost(String),
}

impl HeldKeys {
    /// Checks that it is safe for a node to update the files that it generates from KV keys. `self`
    /// describes the keys from which the current files were generated, and `new` describes the keys
    /// that the node has just read. Returns the value to store in place of `self` after the update.
    ///
    /// # Errors
    /// If a key in `self` is missing from `new`, and the cause may be data loss in the cluster
    /// rather than a deliberate deletion.
    pub fn replaced_by(&self, mut new: HeldKeys) -> Result<HeldKeys, LostKey> {
        // A KV key can vanish because someone deleted it, or because the cluster lost its data and
        // was set up again. To tell the two apart, the node saves the cluster's id along with the
        // names of the keys that it has read, and later checks whether the id has changed.
        //
        // Older versions of Tribune saved only the names. If the saved record (`self`) has no
        // cluster id for that reason, assume data loss only if all keys have vanished.
        let has_only_names = self.index == 0 && self.origin.is_none() && new.origin.is_some();
        if has_only_names
            && new.names.is_empty()
            && let Some(missing) = self.names.first()
        {
            return Err(LostKey::Lost(missing.clone()));
        }

        if let Some(missing) = self.names.difference(&new.names).next()
            && let Some(old_origin) = &self.origin
            && let Some(new_origin) = &new.origin
        {
            if new_origin.cluster.is_empty() {
                return Err(LostKey::Unconfirmed(missing.clone()));
            }
            let is_same_cluster = new_origin.cluster == old_origin.cluster;
            let was_restored_meanwhile = new_origin.start_index != old_origin.start_index;
            let is_up_to_date = new.index >= self.index;
            // This node writes KV keys to files, and the key `missing` has disappeared since the
            // previous read. If it was deleted on purpose, the files may be updated. If the cluster
            // has lost it, we must fail and keep the files.
            //
            // If the cluster was rebuilt or restored in between, check whether any key that we have
            // just read came from a backup. If so, the backup covered our key prefix, and we assume
            // that `missing` was deleted before the backup was taken. If not, we assume that the
            // data was lost.
            let is_deleted = if !is_same_cluster {
                new.has_restored_key
            } else if was_restored_meanwhile {
                is_up_to_date && new.has_restored_key
            } else {
                is_up_to_date
            };
            if !is_deleted {
                return Err(LostKey::Lost(missing.clone()));
            }
        }

        let has_known_origin = new
            .origin
            .as_ref()
            .is_some_and(|origin| !origin.cluster.is_empty());
        if !has_known_origin {
            new.origin.clone_from(&self.origin);
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds held keys in which each letter of the given string is the name of one key.
    fn keys(names: &str, index: u64, cluster: &str, start_index: u64) -> HeldKeys {
        let origin = KeysOrigin {
            cluster: cluster.to_owned(),
            start_index,
        };
        HeldKeys {
            names: names.chars().map(String::from).collect(),
            index,
            origin: Some(origin),
            has_restored_key: start_index > 1 && !names.is_empty(),
        }
    }

    #[test]
    fn only_its_own_cluster_or_a_backup_takes_a_key_away() {
        let held = keys("ab", 10, "x", 1);
        for (new, is_applied) in [
            (keys("", 11, "x", 1), true),
            (keys("a", 9, "x", 1), false),
            (keys("a", 20, "x", 20), true),
            (keys("", 20, "x", 20), false),
            (
                HeldKeys {
                    has_restored_key: false,
                    ..keys("a", 21, "x", 20)
                },
                false,
            ),
            (keys("", 20, "y", 1), false),
            (keys("a", 20, "y", 1), false),
            (keys("abc", 2, "y", 1), true),
            (keys("a", 5, "y", 5), true),
            (keys("a", 11, "", 0), false),
        ] {
            assert_eq!(
                held.replaced_by(new.clone()).ok(),
                is_applied.then_some(new)
            );
        }
        assert_eq!(
            held.replaced_by(keys("ab", 11, "", 0)),
            Ok(keys("ab", 11, "x", 1))
        );
        let upgraded = HeldKeys {
            names: held.names,
            ..HeldKeys::default()
        };
        assert_eq!(
            ["", "a"].map(|names| upgraded.replaced_by(keys(names, 5, "y", 1)).is_ok()),
            [false, true]
        );
    }
}
