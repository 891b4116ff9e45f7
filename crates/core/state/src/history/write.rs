//! Applies the commands that use or change the history of keys: undoing changes, erasing (purging)
//! old values, and setting limits on how much history is kept.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::cas::require_unchanged;
use super::point_in_time;
use super::rows::{KeyDiff, KeyOrPrefix, Limits};
use super::tables::{CHANGES_MAX, RULES_MAX};
use crate::ids::{Index, Key};
use crate::kv;
use crate::outcome::{Outcome, Refusal};
use crate::push::{errors, locks, rules};
use crate::store::{Tables, Writer};

/// A write that uses or changes the history of keys. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum HistoryCommand {
    /// Resets keys to the values that they had at `index`, which defaults to just before their
    /// newest change. If `cas` is given, the command fails if a key has changed after the index
    /// `cas`. Keys that are in use as locks are left unchanged.
    Undo {
        target: KeyOrPrefix,
        index: Option<Index>,
        cas: Option<Index>,
    },
    /// Forgets the old values of keys, but keeps the times and authors of their changes.
    Purge(KeyOrPrefix),
    /// Sets the limits on how many old values are kept for the keys under a prefix. The history
    /// stores a prefix with its limits as a *rule*. `None` removes the prefix's rule.
    Limit(Key, Option<Limits>),
    /// Forgets the old values of the keys that were deleted after the index `after`.
    ///
    /// Deleting a key normally frees no space, because the history keeps its value. So while disk
    /// space is low, the leader proposes this command regularly, each time for the keys that were
    /// deleted since it last looked.
    PurgeDeleted { after: Index },
}

impl HistoryCommand {
    /// Returns true if this command may erase old values of keys. The server must then clear its
    /// buffer of recent changes, or clients that stream changes could still receive the erased
    /// values.
    pub(crate) fn forgets_values(&self) -> bool {
        !matches!(self, HistoryCommand::Undo { .. })
    }
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &HistoryCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(keys) => Outcome::Written {
            index: writer.index,
            keys: keys as u64,
        },
        Err(refusal) => Outcome::Refused(refusal),
    }
}

/// Applies a command, and returns the number of keys that it has written or purged.
fn try_apply(writer: &mut Writer<'_>, command: &HistoryCommand) -> Result<usize, Refusal> {
    let Tables { history, kv, .. } = &mut *writer.tables;
    match command {
        HistoryCommand::Undo { target, index, cas } => undo(writer, target, *index, *cas),
        HistoryCommand::Purge(target) => {
            rules::allow_purge(writer.tables, target)?;
            // The operator wants the old values of `target` to be erased everywhere. If a node has
            // failed to load new KV values during a staged rollout, its error message is stored and
            // may quote those values. So erase such messages too.
            errors::purge(writer.tables, Some(target));
            Ok(writer.tables.history.purge(target, |_| true))
        }
        HistoryCommand::PurgeDeleted { after } => {
            let all_keys = KeyOrPrefix::prefix("");
            Ok(history.purge(&all_keys, |list| {
                let has_changed_after = list.changes.last().is_some_and(|last| last.index > *after);
                has_changed_after && kv.get(&Key::from(&*list.key)).is_none()
            }))
        }
        HistoryCommand::Limit(_, Some(limits)) if limits.changes > CHANGES_MAX => Err(
            Refusal::Invalid(format!("a key has at most {CHANGES_MAX} versions")),
        ),
        HistoryCommand::Limit(prefix, limits) => {
            if limits.is_some() && !history.has_room_for(prefix) {
                return Err(Refusal::Invalid(format!(
                    "at most {RULES_MAX} prefixes have limits"
                )));
            }
            history.set_rule(writer.index, prefix, *limits);
            // The operator may have just turned off the history for `prefix`. The stored error
            // messages of rollouts may quote old values too, so erase those about keys whose
            // history is off.
            let only_keys_without_history = None;
            errors::purge(writer.tables, only_keys_without_history);
            Ok(0)
        }
    }
}

/// Resets the keys that match `target` to the values that they had at `requested_index`. Without an
/// index, it undoes the newest change among them. Returns the number of keys written.
///
/// A key that a session holds as a lock is skipped under a prefix, and refused as a single target.
/// If `cas` is given, this fails if a key has changed after the index in `cas`.
pub(super) fn undo(
    writer: &mut Writer<'_>,
    target: &KeyOrPrefix,
    requested_index: Option<Index>,
    cas: Option<Index>,
) -> Result<usize, Refusal> {
    let tables = &*writer.tables;
    rules::require_no_rollout(tables, target)?;
    if let Some(cas) = cas {
        // Refuse to reset the keys if one of them has changed after the index `cas`. Ignore keys
        // for which no history is kept, because this function never overwrites them.
        require_unchanged(target, tables, cas, |key| !tables.history.is_off(key))?;
    }

    let every_key = |_: &[u8]| true;
    // Choose the index whose values the keys are reset to. If the caller gave none, use the index
    // just before the newest change to the keys. Keep that change in `last`, because
    // `allow_undo_of_last` must later check that undoing it is safe.
    let (reset_to, last) = match requested_index {
        Some(requested) => (requested, None),
        None => {
            let last = point_in_time::last_change(tables, target, &every_key)?;
            (last.index_before(), Some(last))
        }
    };
    if reset_to >= writer.index {
        return Err(Refusal::Invalid(format!(
            "index {} is in the future",
            reset_to.0
        )));
    }

    let up_to_now = None;
    let mut differences = point_in_time::diff(tables, target, reset_to, up_to_now, &every_key)?;
    let is_held = |difference: &KeyDiff| locks::is_held(tables, &difference.key.0);
    if target.is_prefix {
        // When resetting a prefix to an earlier state, skip the keys that are locked now or were
        // locked in that state. Otherwise, this could recreate a lock key that was deleted when its
        // session ended.
        let was_held = |difference: &KeyDiff| {
            difference
                .before
                .as_ref()
                .is_some_and(|row| row.session().is_some())
        };
        differences.retain(|difference| !is_held(difference) && !was_held(difference));
    } else if tables.has_lock_rule() && differences.iter().any(is_held) {
        // The caller wants to reset one key to an earlier value, but a session holds that key as a
        // lock, so refuse. Older versions of Tribune allow this operation, and all servers must
        // apply a log entry in the same way. So `has_lock_rule` enables the check only once all
        // servers support it.
        let key = target.key.to_string();
        return Err(Refusal::Conflict(format!(
            "{key:?} is a held lock, which no undo changes"
        )));
    }

    if let Some(last) = last {
        rules::allow_undo_of_last(tables, target, &last, &differences)?;
    }
    for difference in &differences {
        kv::replace(writer, &difference.key, difference.before.as_deref());
    }
    Ok(differences.len())
}
