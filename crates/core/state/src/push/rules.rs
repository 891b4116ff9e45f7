//! The rules that keep pushes, undo, purges and restores from mixing. They run when an entry is
//! applied: admission does not see the entries that are still in the log.

use super::locks;
use super::rows::Rollout;
use crate::history::{Change, KeyDiff, KeyOrPrefix, require_unchanged};
use crate::store::Tables;
use crate::{Index, Key, Refusal};

/// The start of the reason with which a failed rollout writes the old values back.
pub(super) const UNDO_REASON: &str = "undo of push ";

/// With `cas`, no key of the prefix may have changed after that index, except for held locks.
pub(crate) fn allow_push(tables: &Tables, prefix: &Key, cas: Option<Index>) -> Result<(), Refusal> {
    let target = KeyOrPrefix::prefix(prefix.clone());
    require_no_rollout(tables, &target)?;
    let is_free = |key: &[u8]| !locks::is_held(tables, key);
    cas.map_or(Ok(()), |cas| {
        require_unchanged(&target, tables, cas, is_free)
    })
}

/// A rollout would write its keys on top of the caller's.
pub(crate) fn require_no_rollout(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| target.overlaps(&rollout.prefix))
}

/// A rollout that has written its keys holds their old values, and may write them back.
pub(crate) fn allow_purge(tables: &Tables, target: &KeyOrPrefix) -> Result<(), Refusal> {
    refuse_running(tables, |rollout| {
        rollout.written().is_some() && rollout.changes(target)
    })
}

fn refuse_running(
    tables: &Tables,
    is_in_the_way: impl Fn(&Rollout) -> bool,
) -> Result<(), Refusal> {
    let found = tables
        .pushes
        .running()
        .find(|it| tables.has_safety_rules() && is_in_the_way(it));
    let Some(rollout) = found else { return Ok(()) };
    let prefix = &rollout.prefix;
    Err(Refusal::Conflict(format!(
        "a staged rollout is in progress here. Wait for it, or undo it with `tribune kv steps \
         -stop {prefix}`"
    )))
}

/// For an undo without an index: `kv push || kv undo` must neither take back the last good change,
/// nor bring the bad one back.
pub(crate) fn allow_undo_of_last(
    tables: &Tables,
    target: &KeyOrPrefix,
    last: &Change,
    differences: &[KeyDiff],
) -> Result<(), Refusal> {
    let why = |rollout: &Rollout| {
        let end = rollout
            .end
            .as_ref()
            .filter(|end| !end.error.is_empty() && rollout.changes(target))?;
        let mut restored = differences.iter().flat_map(|it| &it.before);
        if end.is_undone && (last.index < rollout.id || last.index == end.index) {
            return Some((rollout.id.0, UNDONE));
        }
        restored
            .any(|row| Some(row.modify_index) == rollout.written())
            .then_some((rollout.id.0, RETURNS))
    };
    // The history outlives the list of ended rollouts.
    let of_reason = || {
        Some((
            last.by.reason.strip_prefix(UNDO_REASON)?.parse().ok()?,
            UNDONE,
        ))
    };
    let found = tables
        .pushes
        .newest_first()
        .find_map(|it| why(it))
        .or_else(of_reason);
    let Some((id, why)) = found.filter(|_| tables.has_safety_rules()) else {
        return Ok(());
    };
    Err(Refusal::Conflict(format!(
        "staged rollout {id} {why}. To undo the last change anyway, pass -index={}",
        last.index_before().0
    )))
}

const UNDONE: &str = "has already undone itself";
const RETURNS: &str = "has failed, and this would bring its values back";
