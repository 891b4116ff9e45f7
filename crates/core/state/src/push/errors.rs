//! The error of a rollout may contain the output of a node's check, and so any value that the node
//! applies. It is therefore hidden and purged like those values.
//!
//! Invariant: the error of a node starts with its name.

use std::sync::Arc;

use super::rows::{CONFLICT, Rollout};
use crate::Key;
use crate::acl::{Resource, RowFilter};
use crate::history::KeyOrPrefix;
use crate::store::Tables;

/// The starts of the errors that come from no node.
pub const STOPPED_BY_HAND: &str = "it was stopped by hand";
pub(super) const RESTORED: &str = "a backup was restored";

const HIDDEN: &str =
    "a node has failed. Details are hidden: the token cannot read the node or some of its keys";
const PURGED: &str = "the error may contain values that are purged or have no history";

/// True if a rollout has ended early, although nobody asked for that.
pub fn has_failed(rollout: &Rollout) -> bool {
    let is_asked = |error: &str| {
        [STOPPED_BY_HAND, RESTORED]
            .iter()
            .any(|why| error.starts_with(why))
    };
    rollout
        .end
        .as_ref()
        .is_some_and(|end| !end.error.is_empty() && !is_asked(&end.error))
}

/// A rollout without the nodes and the error that a caller may not read.
pub(super) fn filtered(rollout: &Rollout, filter: &RowFilter<'_>) -> Rollout {
    let mut shown = rollout.clone();
    if !filter.shows_all(Resource::Node) {
        let steps = &mut Arc::make_mut(&mut shown.plan).steps;
        steps
            .iter_mut()
            .for_each(|nodes| nodes.retain(|node| filter.shows(Resource::Node, node)));
    }
    if let Some((node, end)) = failed_node(rollout).zip(shown.end.as_mut())
        && !(filter.shows(Resource::Node, node) && filter.shows_all_of(&scope(rollout)))
    {
        HIDDEN.clone_into(&mut end.error);
    }
    shown
}

/// Removes the errors that may contain a value of these keys, or of keys without history.
pub(crate) fn purge(tables: &mut Tables, target: Option<&KeyOrPrefix>) {
    if !tables.has_safety_rules() {
        return;
    }
    let rollouts = tables.pushes.rollouts.clone();
    for (id, rollout) in rollouts.iter() {
        let scope = scope(rollout);
        let is_applied = |off: &Key| {
            let shared = off.max(&scope.key);
            scope.overlaps(off)
                && tables.history.is_off(&shared.0)
                && (rollout.concerns(&shared.0) || tables.kv.under(shared).next().is_some())
        };
        let is_secret = target.is_some_and(|it| it.overlaps(&scope.key))
            || tables.history.prefixes_off().any(is_applied);
        if let Some(node) = failed_node(rollout).filter(|_| is_secret) {
            let mut purged = Rollout::clone(rollout);
            purged
                .end
                .iter_mut()
                .for_each(|end| end.error = format!("{node}: {PURGED}"));
            tables.pushes.rollouts.insert(*id, Arc::new(purged));
        }
    }
}

fn failed_node(rollout: &Rollout) -> Option<&str> {
    let error = &rollout.end.as_ref()?.error;
    let is_own = [STOPPED_BY_HAND, RESTORED, CONFLICT]
        .iter()
        .any(|own| error.starts_with(own));
    error
        .split([':', ' '])
        .next()
        .filter(|node| !is_own && !node.is_empty())
}

fn scope(rollout: &Rollout) -> KeyOrPrefix {
    KeyOrPrefix::prefix(rollout.scope.clone().unwrap_or_default())
}
