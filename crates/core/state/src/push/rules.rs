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
/// rolled out to the nodes.
///
/// If `cas` is given, also refuses the write if a key under the prefix has changed after that
/// index. The `cas` check ignores keys that are in use as locks, because a bulk write normally
/// skips those.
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

/// Refuses to erase the old values of the key or prefix `target` while a rollout may still need
/// them.
///
/// A rollout is a KV change that is delivered to the nodes in steps. After it has overwritten the
/// keys, it keeps their old values until it ends, so that it can write them back if a node fails.
pub(crate) fn allow_purge(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| {
        let has_overwritten_keys = rollout.written().is_some();
        has_overwritten_keys && rollout.changes(target)
    })
}

/// Refuses an operation that would interfere with a running rollout, which is a KV change that is
/// being delivered to the nodes in steps. `is_in_the_way` decides whether a given rollout conflicts
/// with the operation.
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

/// Decides whether to allow a `kv undo` without `-index`, which reverts the newest KV change,
/// `last`.
///
/// A staged `kv push` tests new values on a few nodes first, and then writes them to the KV store.
/// If a node fails, Tribune rolls the push back automatically. A script such as `kv push || kv
/// undo` would then revert the wrong change, so this function refuses the undo in both possible
/// cases:
///
/// - The push failed before writing to the store. The undo would revert an earlier, good change.
/// - The push failed after writing. The undo would revert the rollback, and bring the bad values
///   back.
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
    // `last`, the change to undo, may be the automatic rollback of a KV change that failed on some
    // node. Undoing the rollback would bring the bad values back. The loop above catches this only
    // while the record of the failed change is still stored. So also check the reason text in
    // `last`, which marks a rollback even after that record is gone.
    if let ChangeReason::RolloutUndo(id) = ChangeReason::decode(&last.by.reason) {
        return Err(undo_refusal(id, ALREADY_UNDONE, last));
    }
    Ok(())
}

/// A client wants to undo `last`, the newest change to the keys in `target`. `rollout` is a KV
/// change that was delivered to the nodes in steps, and reverts itself if it fails. Returns a
/// reason to refuse the undo if `rollout` has failed in a way that makes the undo harmful:
///
/// - The rollout has already reverted itself, and the keys have not changed since. The client
///   probably means to undo the rollout, but would revert a different change.
/// - The undo would bring back the values that made the rollout fail.
fn undo_obstacle(
    rollout: &Rollout,
    target: &KeyOrPrefix,
    last: &Change,
    differences: &[KeyDiff],
) -> Option<&'static str> {
    let end = rollout.end.as_ref()?;
    // A rollout has an error message if it was stopped for any reason, even by an operator.
    let has_failed = !end.error.is_empty();
    if !has_failed || !rollout.changes(target) {
        return None;
    }

    // Find out whether anybody else has changed the keys since the failed rollout began. `last` is
    // their newest change. It is older than the rollout if the rollout failed before writing to the
    // KV store. It is at `end.index` if the rollout wrote the keys and then reverted them.
    let began_at = rollout.id;
    let is_unchanged_since = last.index < began_at || last.index == end.index;
    if end.is_undone && is_unchanged_since {
        return Some(ALREADY_UNDONE);
    }

    let written_at = rollout.written()?;
    // A client wants to undo the newest KV change, which would put the row `difference.before` back
    // for each key. Refuse if the failed rollout wrote one of those rows, because the bad values
    // would return.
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

/// Says whether a write in the KV history was the automatic rollback of a failed KV change. Undoing
/// such a write would bring the bad values back. The value is parsed from the reason text that is
/// stored with each write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeReason {
    /// The KV write restored the old values after a rollout (a KV change that is delivered to the
    /// nodes in steps) was stopped. The field is the rollout's id.
    RolloutUndo(Index),
    Other,
}

impl ChangeReason {
    /// Parses the reason text that is stored with a KV write, to find out whether the write rolled
    /// back a failed change. Tribune gives such writes the text from [`undo_reason`].
    ///
    /// Reverting a rollback would bring the bad values back, so `kv undo` refuses unless the user
    /// explicitly chooses a version with `-index`. A client could attach the same text to an
    /// ordinary write. That is harmless: undoing that write would then just require `-index` too.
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
