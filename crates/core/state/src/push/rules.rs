//! The rules that keep pushes, undo, purges and restores from interfering with each other. They run
//! when an entry is applied, because admission cannot see the entries that are not yet applied.

use super::locks;
use super::rows::Rollout;
use crate::history::{Change, KeyDiff, KeyOrPrefix, require_unchanged};
use crate::store::Tables;
use crate::{Index, Key, Refusal};

/// Refuses a push while a rollout overlaps `prefix`. With `cas`, also refuses it if a key of the
/// prefix has changed after that index. Held locks are exempt from that check.
pub(crate) fn allow_push(tables: &Tables, prefix: &Key, cas: Option<Index>) -> Result<(), Refusal> {
    let target = KeyOrPrefix::prefix(prefix.clone());
    require_no_rollout(tables, &target)?;
    let Some(cas) = cas else { return Ok(()) };
    require_unchanged(&target, tables, cas, |key| !locks::is_held(tables, key))
}

/// Refuses a write while a running rollout overlaps `target`, because the rollout would later
/// overwrite the caller's keys.
pub(crate) fn require_no_rollout(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| target.overlaps(&rollout.prefix))
}

/// Refuses a purge while a running rollout has written keys of `target`. That rollout holds their
/// old values, and may write them back.
pub(crate) fn allow_purge(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| {
        rollout.written().is_some() && rollout.changes(target)
    })
}

fn refuse_running(
    tables: &Tables,
    is_in_the_way: impl Fn(&Rollout) -> bool,
) -> Result<(), Refusal> {
    if !tables.has_safety_rules() {
        return Ok(());
    }
    let found = tables
        .pushes
        .running()
        .find(|rollout| is_in_the_way(rollout));
    let Some(rollout) = found else { return Ok(()) };
    let prefix = &rollout.prefix;
    Err(Refusal::Conflict(format!(
        "a staged rollout is in progress here. Wait for it, or undo it with `tribune kv steps \
         -stop {prefix}`"
    )))
}

/// Checks an undo that has no index, and so reverts the change `last`. A failed rollout undoes
/// itself. A script such as `kv push || kv undo` must then neither revert the last good change nor
/// bring the failed values back.
pub(crate) fn allow_undo_of_last(
    tables: &Tables,
    target: &KeyOrPrefix,
    last: &Change,
    differences: &[KeyDiff],
) -> Result<(), Refusal> {
    if !tables.has_safety_rules() {
        return Ok(());
    }
    for rollout in tables.pushes.newest_first() {
        if let Some(obstacle) = undo_obstacle(rollout, target, last, differences) {
            return Err(undo_refusal(rollout.id, obstacle, last));
        }
    }
    // Only a few ended rollouts are kept. For older ones, the reason in the history is the only
    // record that the last change was a rollout undoing itself.
    if let ChangeReason::RolloutUndo(id) = ChangeReason::decode(&last.by.reason) {
        return Err(undo_refusal(id, ALREADY_UNDONE, last));
    }
    Ok(())
}

/// If `rollout` has failed and makes the undo of `last` unsafe, returns the explanation.
fn undo_obstacle(
    rollout: &Rollout,
    target: &KeyOrPrefix,
    last: &Change,
    differences: &[KeyDiff],
) -> Option<&'static str> {
    let end = rollout.end.as_ref()?;
    if end.error.is_empty() || !rollout.changes(target) {
        return None;
    }

    // The last change either predates the rollout, or is the rollout's own undo.
    let is_unchanged_since = last.index < rollout.id || last.index == end.index;
    if end.is_undone && is_unchanged_since {
        return Some(ALREADY_UNDONE);
    }

    let written_at = rollout.written()?;
    let restores_failed_values = differences
        .iter()
        .filter_map(|difference| difference.before.as_ref())
        .any(|row| row.modify_index == written_at);
    if restores_failed_values {
        return Some(RESTORES_FAILED_VALUES);
    }
    None
}

fn undo_refusal(rollout_id: Index, obstacle: &str, last: &Change) -> Refusal {
    Refusal::Conflict(format!(
        "staged rollout {} {obstacle}. To undo the last change anyway, pass -index={}",
        rollout_id.0,
        last.index_before().0
    ))
}

/// Returns the reason that the history records when a stopped rollout writes the old values back.
///
/// A change in the history has no field for a rollout, and snapshots and backups fix its format. So
/// the id is stored in the reason, from which [`ChangeReason::decode`] reads it back.
pub(super) fn undo_reason(rollout_id: Index) -> String {
    format!("{UNDO_REASON_PREFIX}{}", rollout_id.0)
}

/// What the reason in the history says about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeReason {
    /// The rollout with this id has written the old values back.
    RolloutUndo(Index),
    Other,
}

impl ChangeReason {
    /// Decodes what [`undo_reason`] writes.
    ///
    /// A client can give its own write the same reason. The author cannot tell the two apart,
    /// because a rollout that is stopped by hand has the operator as its author. The only
    /// consequence is that undoing such a write needs an index.
    fn decode(reason: &str) -> ChangeReason {
        let Some(id) = reason.strip_prefix(UNDO_REASON_PREFIX) else {
            return ChangeReason::Other;
        };
        match id.parse() {
            Ok(id) => ChangeReason::RolloutUndo(Index(id)),
            Err(_) => ChangeReason::Other,
        }
    }
}

const UNDO_REASON_PREFIX: &str = "undo of push ";
const ALREADY_UNDONE: &str = "has already undone itself";
const RESTORES_FAILED_VALUES: &str = "has failed, and this would bring its values back";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_rollout_is_decoded_from_the_reason_of_its_undo() {
        let reason = undo_reason(Index(7));
        assert_eq!(reason, "undo of push 7");
        assert_eq!(
            ChangeReason::decode(&reason),
            ChangeReason::RolloutUndo(Index(7))
        );
        for other in ["", "undo of push ", "undo of push 7 by hand"] {
            assert_eq!(ChangeReason::decode(other), ChangeReason::Other, "{other}");
        }
    }
}
