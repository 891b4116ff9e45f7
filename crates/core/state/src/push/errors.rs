//! Hides and purges the errors of rollouts. Such an error may contain the output of a node's check,
//! and thus any value that the node applies, so it is protected like those values.
//!
//! Invariant: an error that comes from a node starts with that node's name.

use std::sync::Arc;

use super::rows::{CONFLICT, Rollout};
use crate::acl::{Resource, RowFilter};
use crate::history::KeyOrPrefix;
use crate::store::Tables;

/// The start of the error of a rollout that an operator has stopped.
pub const STOPPED_BY_HAND: &str = "it was stopped by hand";
/// The error of a rollout that a restore has ended.
pub(super) const RESTORED: &str = "a backup was restored";

const HIDDEN: &str =
    "a node has failed. Details are hidden: the token cannot read the node or some of its keys";
const PURGED: &str = "the error may contain values that are purged or have no history";

/// Why a rollout has ended. The log and the snapshots store only the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndReason<'a> {
    /// All steps have passed.
    Completed,
    /// An operator has ended the rollout, directly or with a restore.
    Requested,
    /// Another write has changed one of the rollout's keys.
    Conflict,
    /// The node with this name has failed.
    NodeFailed(&'a str),
    /// The rollout has failed, and the message does not start with a name.
    Unknown,
}

impl<'a> EndReason<'a> {
    /// Returns `None` while the rollout is running.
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

/// True if a rollout has ended early for any reason other than a manual stop or a restore.
pub fn has_failed(rollout: &Rollout) -> bool {
    match EndReason::of(rollout) {
        Some(EndReason::Conflict | EndReason::NodeFailed(_) | EndReason::Unknown) => true,
        Some(EndReason::Completed | EndReason::Requested) | None => false,
    }
}

/// Returns a copy of the rollout without the nodes and the error that the caller may not read.
pub(super) fn filtered(rollout: &Rollout, filter: &RowFilter<'_>) -> Rollout {
    let mut shown = rollout.clone();
    if !filter.shows_all(Resource::Node) {
        for nodes in &mut Arc::make_mut(&mut shown.plan).steps {
            nodes.retain(|node| filter.shows(Resource::Node, node));
        }
    }
    if let Some(node) = failed_node(rollout)
        && let Some(end) = &mut shown.end
    {
        let may_read_error =
            filter.shows(Resource::Node, node) && filter.shows_all_of(&scope(rollout));
        if !may_read_error {
            HIDDEN.clone_into(&mut end.error);
        }
    }
    shown
}

/// Removes the errors that may contain a value of `target`, or of a key whose history is off.
pub(crate) fn purge(tables: &mut Tables, target: Option<&KeyOrPrefix>) {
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

/// Returns the message that replaces a purged error. It still starts with the node's name.
fn purged_error(node: &str) -> String {
    format!("{node}: {PURGED}")
}

/// True if `scope`, which the rollout's nodes apply, contains a key whose history is off.
fn applies_keys_without_history(tables: &Tables, rollout: &Rollout, scope: &KeyOrPrefix) -> bool {
    tables.history.prefixes_off().any(|off| {
        // Of two overlapping prefixes, the longer one sorts last.
        let shared = off.max(&scope.key);
        if !scope.overlaps(off) || !tables.history.is_off(&shared.0) {
            return false;
        }
        rollout.concerns(&shared.0) || tables.kv.under(shared).next().is_some()
    })
}

/// Returns the name of the node that the rollout's error comes from, if it comes from a node.
fn failed_node(rollout: &Rollout) -> Option<&str> {
    let EndReason::NodeFailed(node) = EndReason::of(rollout)? else {
        return None;
    };
    Some(node)
}

/// Returns the keys whose values the rollout's error may contain. If that is unknown, all keys.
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
