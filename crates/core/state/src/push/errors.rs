//! Hides and erases the error messages of rollouts. A *rollout* is a KV change that reaches the
//! nodes in steps. Its error may contain the output of a node's check, and thus any value that the
//! node applies, so it is protected like those values.
//!
//! Invariant: an error that comes from a node starts with that node's name.

use std::sync::Arc;

use super::rows::{CONFLICT, Rollout};
use crate::acl::{Resource, RowFilter};
use crate::history::KeyOrPrefix;
use crate::store::Tables;

/// When an operator stops a rollout, its error message begins with this text.
pub const STOPPED_BY_HAND: &str = "it was stopped by hand";
/// The error message for a rollout that was cancelled by a restore.
pub(super) const RESTORED: &str = "a backup was restored";

/// Replaces an error message that the caller's token may not read.
const HIDDEN: &str =
    "a node has failed. Details are hidden: the token cannot read the node or some of its keys";
/// The text that is stored in place of a node's error message when the message is erased, because
/// it might quote a KV value that must not be kept.
const PURGED: &str = "the error may contain values that are purged or have no history";

/// Why a rollout has ended. The log and the snapshots store only an error message, so this value is
/// parsed from that message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndReason<'a> {
    /// The KV change has been rolled out to all nodes without an error.
    Completed,
    /// An operator has cancelled the rollout, either directly or by restoring a backup.
    Requested,
    /// One of the keys that were being rolled out to the nodes was changed by an unrelated write.
    Conflict,
    /// The node with this name failed while a KV change was being rolled out to it.
    NodeFailed(&'a str),
    /// The rollout has failed, but the cause could not be parsed from its error message.
    Unknown,
}

impl<'a> EndReason<'a> {
    /// Returns why the step-by-step deployment of a KV change has ended, or `None` if it is still
    /// running.
    fn of(rollout: &'a Rollout) -> Option<EndReason<'a>> {
        let end = rollout.end.as_ref()?;
        Some(EndReason::decode(&end.error))
    }

    fn decode(error: &'a str) -> EndReason<'a> {
        if error.is_empty() {
            return EndReason::Completed;
        }
        if error.starts_with(STOPPED_BY_HAND) || error.starts_with(RESTORED) {
            return EndReason::Requested;
        }
        if error.starts_with(CONFLICT) {
            return EndReason::Conflict;
        }
        match error.split([':', ' ']).next() {
            None | Some("") => EndReason::Unknown,
            Some(node) => EndReason::NodeFailed(node),
        }
    }
}

/// Returns true if a rollout has ended early, for any reason other than a manual stop or a restore.
pub fn has_failed(rollout: &Rollout) -> bool {
    match EndReason::of(rollout) {
        Some(EndReason::Conflict | EndReason::NodeFailed(_) | EndReason::Unknown) => true,
        Some(EndReason::Completed | EndReason::Requested) | None => false,
    }
}

/// Returns a copy of a rollout for showing to a caller. Node names that the caller's token may not
/// read are removed. A node's error message is hidden unless the token may read the node and its
/// keys.
pub(super) fn filtered(rollout: &Rollout, filter: &RowFilter<'_>) -> Rollout {
    let mut visible = rollout.clone();
    if !filter.shows_all(Resource::Node) {
        for nodes in &mut Arc::make_mut(&mut visible.plan).steps {
            nodes.retain(|node| filter.shows(Resource::Node, node));
        }
    }
    if let Some(node) = failed_node(rollout)
        && let Some(end) = &mut visible.end
    {
        let may_read_error =
            filter.shows(Resource::Node, node) && filter.shows_all_of(&scope(rollout));
        if !may_read_error {
            HIDDEN.clone_into(&mut end.error);
        }
    }
    visible
}

/// Erases stored error messages that might reveal old KV values. When a node fails during a
/// rollout, its error message may quote the values that it uses.
///
/// A message is erased if it might quote a key in `target`, or a key whose history is turned off.
/// If `target` is `None`, only the second rule applies.
pub(crate) fn purge(tables: &mut Tables, target: Option<&KeyOrPrefix>) {
    // Older versions of Tribune did not erase error messages. Log entries from that time must give
    // the same result when they are replayed, so erase nothing for them.
    if !tables.has_safety_rules() {
        return;
    }
    let rollouts = tables.pushes.rollouts.clone();
    for (id, rollout) in rollouts.iter() {
        let Some(node) = failed_node(rollout) else {
            continue;
        };
        let scope = scope(rollout);
        let is_purged = target.is_some_and(|target| target.overlaps(&scope.key));
        if !is_purged && !applies_keys_without_history(tables, rollout, &scope) {
            continue;
        }

        let mut purged = Rollout::clone(rollout);
        if let Some(end) = &mut purged.end {
            end.error = purged_error(node);
        }
        tables.pushes.rollouts.insert(*id, Arc::new(purged));
    }
}

/// Returns the text that replaces an erased error message from `node`. Like the original message,
/// the text starts with the node's name, so the failed node can still be identified.
fn purged_error(node: &str) -> String {
    format!("{node}: {PURGED}")
}

/// Returns true if the KV history is turned off for some key in `scope`. Only two kinds of keys are
/// considered: those in the KV store, and those that `rollout` writes or deletes.
fn applies_keys_without_history(tables: &Tables, rollout: &Rollout, scope: &KeyOrPrefix) -> bool {
    tables.history.prefixes_off().any(|prefix_off| {
        // Find the keys that are under both `prefix_off` and `scope`. For `a/` and `a/b/`, these
        // are the keys under `a/b/`. The longer prefix sorts last, so `max` picks it.
        let overlap = prefix_off.max(&scope.key);
        // A longer prefix may have its own rule that turns the history on again, so check `is_off`.
        if !scope.overlaps(prefix_off) || !tables.history.is_off(&overlap.0) {
            return false;
        }
        let has_stored_keys = || tables.kv.under(overlap).next().is_some();
        rollout.concerns(&overlap.0) || has_stored_keys()
    })
}

/// If a rollout ended because a node failed, returns that node's name.
fn failed_node(rollout: &Rollout) -> Option<&str> {
    let EndReason::NodeFailed(node) = EndReason::of(rollout)? else {
        return None;
    };
    Some(node)
}

/// Returns the key prefix whose values might appear in the error message of `rollout`. The message
/// may come from a failed node, and can quote any value that the node reads. If the prefix is
/// unknown, the result covers all keys.
fn scope(rollout: &Rollout) -> KeyOrPrefix {
    KeyOrPrefix::prefix(rollout.scope.clone().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_an_end_is_decoded_from_the_stored_error() {
        for (error, expected) in [
            ("", EndReason::Completed),
            (STOPPED_BY_HAND, EndReason::Requested),
            (RESTORED, EndReason::Requested),
            (&format!("{CONFLICT} \"app/a\""), EndReason::Conflict),
            (&purged_error("web-1"), EndReason::NodeFailed("web-1")),
            ("web-1 has left", EndReason::NodeFailed("web-1")),
            (": no name", EndReason::Unknown),
        ] {
            assert_eq!(EndReason::decode(error), expected, "{error}");
        }
    }
}
