//! Compares what nodes report with the keys that they should have applied. Only the leader holds
//! the reports. The state knows which nodes must send one, so that a silent node can be identified.
//!
//! A *sync* delivers the keys under a prefix to files or to a program on a node. A *push* writes
//! many keys at once, and a *rollout* is a push that reaches the nodes in steps. A rollout's id is
//! the `Index` at which it began. A reported version lists, in its field `pushes`, the ids of the
//! rollouts whose values the node uses on top of the stored keys.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::{KeysVersion, Listener, NodeProgress, NodeState, SyncStatus, Written};
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::rows::PushTables;
use crate::acl::{Resource, RowFilter};
use crate::catalog::{CatalogTables, CheckStatus, SERF_HEALTH};
use crate::history::KeyOrPrefix;
use crate::ids::{Index, Key, NodeName};

/// When a node fails to deliver KV keys to a file or a program, it reports the index of the values
/// that failed. It reports this index instead if the failure has nothing to do with the values, for
/// example because the node may not read the keys.
const NO_VERSION: u64 = 0;

/// An agent's report to the leader about how its node uses KV keys. It says which version of the
/// keys was delivered to local files or programs, and which clients watch keys through the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeReport {
    pub node: NodeName,
    pub syncs: Vec<SyncStatus>,
    pub listeners: Vec<Listener>,
}

/// A node's latest report on how it uses KV keys, as the leader keeps it in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct HeldReport {
    pub report: Arc<NodeReport>,
    /// The time since the node last reported a change in the status of its KV syncs
    /// (`report.syncs`).
    pub age_ms: u64,
}

impl HeldReport {
    /// Removes the parts of `self.report` that do not concern `prefix`, or that the caller may not
    /// read. Returns false if nothing remains.
    ///
    /// The status of a sync (a task that delivers keys to files or a program) is kept only if the
    /// caller may read all of its keys, because its error message may quote a value.
    pub fn keep(&mut self, prefix: &Key, filter: &RowFilter<'_>) -> bool {
        let NodeReport {
            node,
            syncs,
            listeners,
        } = &*self.report;
        let syncs: Vec<_> = syncs
            .iter()
            .filter(|sync| {
                let synced = sync.prefix.as_bytes();
                let overlaps = synced.starts_with(&prefix.0) || prefix.0.starts_with(synced);
                overlaps && filter.shows_all_of(&KeyOrPrefix::prefix(sync.prefix.as_str()))
            })
            .cloned()
            .collect();
        let listeners: Vec<_> = listeners
            .iter()
            .filter(|listener| {
                let recurse = true;
                listener.follows(&prefix.0, recurse) && filter.shows(Resource::Key, &listener.key)
            })
            .cloned()
            .collect();

        let is_empty = syncs.is_empty() && listeners.is_empty();
        if is_empty || !filter.shows(Resource::Node, node) {
            return false;
        }
        self.report = Arc::new(NodeReport {
            node: node.clone(),
            syncs,
            listeners,
        });
        true
    }
}

/// A node that syncs KV keys to local files or programs. This is unrelated to a Raft follower. An
/// empty node name is a placeholder for all nodes that ACLs hide from the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Follower {
    pub node: NodeName,
    pub is_down: bool,
    /// True if one of the node's health checks is critical. Such a node is not chosen to try out
    /// new KV values ahead of the other nodes. Only the answer to `PushQuery::Followers`, which
    /// lists the candidates for that choice, fills in this field.
    pub is_critical: bool,
    /// The node's synced prefixes that overlap the prefix which the caller asked about, each with
    /// the index of the newest change to a key in that overlap.
    pub prefixes: SortedMap<Key, Index>,
    /// The ids of all running rollouts. A rollout lets some nodes try new values before they are
    /// written to the KV store. A node that still reports the id of an ended rollout counts as out
    /// of date, because that rollout may have been cancelled.
    pub running: Vec<Index>,
}

impl Follower {
    pub(super) fn new(
        catalog: &CatalogTables,
        pushes: &PushTables,
        node: &NodeName,
        prefixes: SortedMap<Key, Index>,
    ) -> Follower {
        let health = catalog.check(node, &SERF_HEALTH.into());
        let is_down = health.is_some_and(|check| check.status == CheckStatus::Critical);
        let running = pushes.running().map(|rollout| rollout.id).collect();
        Follower {
            node: node.clone(),
            is_down,
            is_critical: false,
            prefixes,
            running,
        }
    }

    pub fn is_hidden(&self) -> bool {
        self.node.is_empty()
    }
}

/// The version of the KV keys that a node must have delivered to its local files or programs in
/// order to count as up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetVersion {
    /// The node is up to date once it has applied all KV changes up to this index.
    Index(Index),
    /// The node must use the values of the rollout with this id.
    Rollout(Index),
    /// A client is waiting for the KV write at this index to reach the node, but later writes have
    /// replaced some of its values. The node counts as up to date only if it read the keys at
    /// exactly this index, because a later read would have missed those values.
    Replaced(Index),
}

impl TargetVersion {
    /// Returns what a node must report in order to count as having synced a write of `keys` keys at
    /// `index`. `intact` is the number of those keys that no later write has changed.
    ///
    /// If all are intact, a node that read the keys at a later index has the written values too.
    /// Otherwise, the node must have read them at exactly `index`.
    pub fn written(Written { index, keys }: Written, intact: u64) -> TargetVersion {
        if intact < keys {
            TargetVersion::Replaced(Index(index))
        } else {
            TargetVersion::Index(Index(index))
        }
    }

    /// Returns true if `version`, the version of the keys that a node reports for one prefix, meets
    /// this target.
    ///
    /// `running` lists the ids of the rollouts in progress. A node that still uses values from any
    /// other rollout is out of date.
    ///
    /// `newest` is the index of the last change under the prefix. Reaching it is enough even if the
    /// target's index is higher, because the keys have not changed since.
    fn is_reached_by(self, version: &KeysVersion, newest: Index, running: &[Index]) -> bool {
        let rollouts_in_use = &version.pushes;
        match self {
            TargetVersion::Index(index) => {
                let required_index = index.min(newest);
                let has_all_changes = version.index >= required_index.0;
                // A rollout lets a node try new values before they are written to the KV store. If
                // the node still uses the values of a rollout that has ended, that rollout may have
                // been cancelled. So the node counts as out of date until it reads the keys again.
                let is_running = |id: &u64| running.contains(&Index(*id));
                has_all_changes && rollouts_in_use.iter().all(is_running)
            }
            // The target is the write at `index`, and later writes have overwritten some of its
            // keys. So a node is known to have all values of that write only if it read the keys at
            // exactly `index`, and no rollout overrides them with trial values.
            TargetVersion::Replaced(index) => {
                version.index == index.0 && rollouts_in_use.is_empty()
            }
            TargetVersion::Rollout(id) => rollouts_in_use.contains(&id.0),
        }
    }
}

/// Determines whether a node has applied `target`, the version of the KV keys that it should have.
/// `held` is the node's latest report to the leader.
///
/// A node can run several syncs, each of which delivers the keys under one prefix to files or a
/// program. Each sync gets a `NodeState`, and the node gets the worst of them.
pub fn progress(
    follower: &Follower,
    held: Option<&HeldReport>,
    target: TargetVersion,
) -> NodeProgress {
    let mut result = NodeProgress {
        node: follower.node.to_string(),
        state: NodeState::Current,
        age_ms: held.map_or(0, |held| held.age_ms),
        ..NodeProgress::default()
    };
    for (prefix, newest) in &follower.prefixes {
        let reaches_target =
            |version: &KeysVersion| target.is_reached_by(version, *newest, &follower.running);
        let syncs = held.iter().flat_map(|held| &held.report.syncs);
        let mut syncs = syncs
            .filter(|sync| sync.prefix.as_bytes() == prefix.0)
            .peekable();
        if syncs.peek().is_none() {
            result.state = result.state.max(NodeState::Silent);
        }
        for sync in syncs {
            let state = sync_state(sync, &reaches_target);
            // A node can run several syncs (tasks that deliver KV keys to files or programs), but
            // `result` has room for only one error message. Prefer the message of the sync with the
            // most severe `NodeState`, in which `Failed` ranks above `Behind`.
            let is_worst_so_far = state > NodeState::Current && state >= result.state;
            if is_worst_so_far && !sync.error.is_empty() {
                result.error = format!("{}: {}", sync.name, sync.error);
            }
            result.state = result.state.max(state);
            result.syncs.push(sync.clone());
        }
    }

    explain_for_whole_node(&mut result, follower, target);
    result
}

/// Checks whether a node lacks the KV values in `target` for a reason that concerns the whole node,
/// such as the node being down. If so, stores that reason as the error in `result`.
fn explain_for_whole_node(result: &mut NodeProgress, follower: &Follower, target: TargetVersion) {
    if follower.is_down && result.state != NodeState::Current {
        result.state = NodeState::Down;
        result.error = "the node is down".to_owned();
    } else if matches!(target, TargetVersion::Replaced(_)) && result.state == NodeState::Behind {
        // A client is waiting for a KV write to reach this node, but a later write has replaced the
        // values. The node's next read will return the newer ones, so report a failure instead of
        // letting the client wait.
        result.state = NodeState::Failed;
        result.error = "a later write has replaced the values".to_owned();
    } else if result.error.is_empty() && result.state == NodeState::Silent {
        "the leader has no report of it".clone_into(&mut result.error);
    }
}

/// Returns whether one sync is up to date, is behind, or has failed. `reaches_target` tests whether
/// a version of the keys has the awaited values.
fn sync_state(sync: &SyncStatus, reaches_target: &dyn Fn(&KeysVersion) -> bool) -> NodeState {
    let has_applied_target = sync.applied.as_ref().is_some_and(reaches_target);
    let Some(failed) = &sync.failed else {
        return if has_applied_target {
            NodeState::Current
        } else {
            NodeState::Behind
        };
    };
    // `failed` is the version of the keys that the node could not apply. It is `NO_VERSION` if the
    // error has nothing to do with the keys' values, for example because the node may not read the
    // keys. Newer values will not help then.
    let fails_every_version = failed.index == NO_VERSION;
    // The node has reported an error in applying the keys. If the error is about other values than
    // the awaited ones, the node may still succeed once the awaited values arrive, so it is only
    // behind. The node has failed if the error came while or after it applied the awaited values,
    // or if no values can fix the error.
    if has_applied_target || fails_every_version || reaches_target(failed) {
        NodeState::Failed
    } else {
        NodeState::Behind
    }
}
