//! The rules that keep bulk KV writes (pushes), undo, purges and restores from interfering with
//! each other. A rollout is a push that reaches the nodes in steps, and reverts itself if it fails.
//!
//! The rules run when a log entry is applied, because the leader's earlier check of a write cannot
//! see the entries that are not yet applied. Entries from before the cluster enabled these rules
//! (`has_safety_rules`) skip the checks for rollouts, so that they replay with the same result.

use super::locks;
use super::rows::Rollout;
use crate::history::{Change, KeyDiff, KeyOrPrefix, require_unchanged};
use crate::store::Tables;
use crate::{Index, Key, Refusal};

/// Refuses a bulk write under `prefix` while another change that overlaps the prefix is being
/// rolled out to the nodes. If `cas` is given, also refuses it if a key under the prefix has
/// changed after that index. Changes to keys that are in use as locks are ignored.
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

/// Refuses to erase the old values of `target` while a rollout has overwritten them and is still
/// running. The rollout keeps a copy of the old values, and writes them back if it fails.
pub(crate) fn allow_purge(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| {
        let has_overwritten_keys = rollout.written().is_some();
        has_overwritten_keys && rollout.changes(target)
    })
}

/// Refuses an operation that would interfere with a running rollout. `is_in_the_way` decides
/// whether a given rollout conflicts with the operation.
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

/// Checks a `kv undo` without `-index`, which reverts the newest change, `last`.
///
/// A rollout reverts itself when it fails. In a script such as `kv push || kv undo`, the undo would
/// then revert an earlier, good change, or bring the failed values back. This function refuses
/// both.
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
    // `last`, the change to undo, may itself be the rollback of a failed rollout. The loop above
    // detects that only for recent rollouts. For older ones, check the reason text that is stored
    // with `last`.
    if let ChangeReason::RolloutUndo(id) = ChangeReason::decode(&last.by.reason) {
        return Err(undo_refusal(id, ALREADY_UNDONE, last));
    }
    Ok(())
}

/// Returns a reason to refuse undoing the KV change `last`, or `None` if `rollout` gives none.
///
/// If the rollout has failed, the undo is refused in two cases:
///
/// - The rollout has already reverted itself, and the keys have not changed since.
/// - The undo would bring back the values that made the rollout fail.
fn undo_obstacle(
    rollout: &Rollout,
    target: &KeyOrPrefix,
    last: &Change,
    differences: &[KeyDiff],
) -> Option<&'static str> {
    let end = rollout.end.as_ref()?;
    // Only a rollout that has completed ends without an error message.
    let has_failed = !end.error.is_empty();
    if !has_failed || !rollout.changes(target) {
        return None;
    }

    // True if `rollout` is the last thing that happened to the keys. Their newest change (`last`)
    // then either is the write that reverted `rollout`, or dates from before `rollout.id`, the
    // index at which the rollout began.
    let is_unchanged_since = last.index < rollout.id || last.index == end.index;
    if end.is_undone && is_unchanged_since {
        return Some(ALREADY_UNDONE);
    }

    let written_at = rollout.written()?;
    // `difference.before` is the row that the undo would write back.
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

/// Returns the reason text for the KV history when a rollout is stopped and reverted.
///
/// The text contains the rollout's id, which [`ChangeReason::decode`] reads back. `Change` cannot
/// get a separate field for the id, because existing snapshots and backups depend on its encoding.
pub(super) fn undo_reason(rollout_id: Index) -> String {
    format!("{UNDO_REASON_PREFIX}{}", rollout_id.0)
}

/// Tells rollbacks apart from other changes in the KV history. It is parsed from the reason text
/// that is stored with each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeReason {
    /// The change reverted the rollout with this id.
    RolloutUndo(Index),
    Other,
}

impl ChangeReason {
    /// Parses a reason text that [`undo_reason`] has produced.
    ///
    /// A client can attach the same text to an ordinary write, which is then mistaken for a
    /// rollback. This is harmless: a plain `kv undo` refuses to revert that write, but `kv undo
    /// -index` still works. Checking the author would not help, because a real rollback can also
    /// have an operator as its author.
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
