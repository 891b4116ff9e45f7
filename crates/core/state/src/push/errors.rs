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

/// When a node fails to load new KV values, its error message may quote those values. A caller
/// whose token may not read the node or the keys is shown this text instead of the node's message.
const HIDDEN: &str =
    "a node has failed. Details are hidden: the token cannot read the node or some of its keys";
/// When a node fails to load new KV values, its error message is stored, and may quote those
/// values. This text replaces the message if an operator erases the old values of the keys, or has
/// turned off their history.
const PURGED: &str = "the error may contain values that are purged or have no history";

/// Why a rollout (a KV change that is delivered to the nodes in steps) has ended. The Raft log and
/// the snapshots store only an error message for each rollout, so this value is parsed from that
/// message.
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
    /// A rollout (a KV change that reaches the nodes in steps) has failed, but `EndReason::decode`
    /// could not tell the cause from the stored error message.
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

/// Returns true if `rollout`, a KV change that is delivered to the nodes in steps, was aborted
/// because something went wrong. It does not count as a failure if an operator stopped the rollout,
/// either directly or by restoring a backup.
pub fn has_failed(rollout: &Rollout) -> bool {
    match EndReason::of(rollout) {
        Some(EndReason::Conflict | EndReason::NodeFailed(_) | EndReason::Unknown) => true,
        Some(EndReason::Completed | EndReason::Requested) | None => false,
    }
}

/// Returns the copy of `rollout` that the caller's ACL token may see. A rollout is a KV change that
/// reaches the nodes in steps. If the caller may not read a node, that node's name is removed from
/// the steps.
///
/// If the rollout failed on a node, that node's error message may quote KV values. The message is
/// therefore hidden, unless the caller may read both that node and all keys that the message might
/// quote.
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

/// Erases stored error messages that might reveal old KV values.
///
/// A rollout delivers a KV change to the nodes in steps. If it fails on a node, the node's error
/// message is stored, and that message may quote KV values. This function erases each message that
/// might quote a key whose history is turned off. If `target` is given, it also erases each message
/// that might quote that key, or a key under that prefix.
pub(crate) fn purge(tables: &mut Tables, target: Option<&KeyOrPrefix>) {
    // When a node fails to load new KV values, its error message is stored, and may quote those
    // values. This function erases such messages if the values must not be kept.
    //
    // Older versions of Tribune do not erase them, and all servers must apply a log entry in the
    // same way. So do nothing until the cluster has upgraded to the log format `LEVEL_SAFETY`.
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

/// Returns the text to store in place of an error message from `node`, when that message must be
/// erased because it may quote KV values that are not to be kept. The text still starts with the
/// node's name, so the failed node can be identified.
fn purged_error(node: &str) -> String {
    format!("{node}: {PURGED}")
}

/// Returns true if the error message of `rollout` might quote the value of a KV key whose history
/// is turned off. `scope` is the prefix of the keys that the message can quote.
///
/// Only real keys have values to quote. So a key counts only if it exists in the KV store, or if
/// `rollout` writes or deletes it.
fn applies_keys_without_history(tables: &Tables, rollout: &Rollout, scope: &KeyOrPrefix) -> bool {
    tables.history.prefixes_off().any(|prefix_off| {
        // The keys under both `a/` and `a/b/` are those under `a/b/`. The longer prefix sorts last,
        // so `max` picks it.
        let overlap = prefix_off.max(&scope.key);
        // The KV history is turned off under `prefix_off`, and the error message can quote keys
        // under `scope`. This prefix is no reason to hide the message if the two have no keys in
        // common, or if a more specific setting turns the history back on for the common keys.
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

/// Returns the key prefix whose values might appear in the error message of `rollout`, a KV change
/// that is delivered to the nodes in steps.
///
/// When a node fails to apply the change, the message comes from that node, and can quote any KV
/// value that the node reads. If no prefix was recorded for `rollout`, this returns the empty
/// prefix, which covers all keys.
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
