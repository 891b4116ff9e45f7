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

/// An agent's report to the leader about how its node uses KV keys. It says which version of the
/// keys was delivered to local files or programs, and which clients watch keys through the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeReport {
    pub node: NodeName,
    pub syncs: Vec<SyncStatus>,
    pub listeners: Vec<Listener>,
}

/// The latest report from one node, as the leader keeps it in memory. The report says how far the
/// node has got in copying KV values to its files and programs.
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
    /// True if one of the node's health checks is critical. This is needed only for choosing the
    /// nodes that try new KV values first. So it is filled in only in the answer to
    /// `PushQuery::Followers`, and is false elsewhere.
    pub is_critical: bool,
    /// The KV prefixes whose values this node writes to local files or passes to programs. The map
    /// includes only the prefixes that overlap the prefix which the caller asked about. The value
    /// of each entry is the index of the newest change to a key in that overlap.
    pub prefixes: SortedMap<Key, Index>,
    /// The ids of all rollouts that are still running. A rollout lets some nodes try new KV values
    /// before they are written to the KV store. If a node reports that it uses values from a
    /// rollout that is not in this list, the node is out of date.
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

/// The state of the KV store that a node's files and programs must reflect for the node to count as
/// up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetVersion {
    /// A client is waiting for nodes to copy KV values to their local files or programs. A node is
    /// done once its copy includes all changes up to this index.
    Index(Index),
    /// A rollout is a KV change that selected nodes try out before it is written to the KV store.
    /// The field is the id of a rollout. Whoever waits for that rollout considers a node done once
    /// the node's local files or programs use the new values.
    Rollout(Index),
    /// A node counts as up to date only if its local copies of the KV keys were read at exactly
    /// this index.
    ///
    /// This is used when a client waits for the write at this index to reach the nodes, but later
    /// writes have already overwritten some of the written keys. A node that has read the keys at a
    /// higher index may never have seen the values that the client is waiting for.
    Replaced(Index),
}

impl TargetVersion {
    /// A client has written keys, and waits until the nodes have copied the written values to their
    /// local files or programs. Each node reports the `X-Consul-Index` of the KV response that it
    /// has copied. This function decides which reported indexes count as done.
    ///
    /// The client wrote `keys` keys at `index`, and `intact` of them are still unchanged. If all
    /// are unchanged, `index` or any later index counts. Otherwise a later response could have
    /// other values, so only nodes that report exactly `index` count.
    pub fn written(Written { index, keys }: Written, intact: u64) -> TargetVersion {
        if intact < keys {
            TargetVersion::Replaced(Index(index))
        } else {
            TargetVersion::Index(Index(index))
        }
    }

    /// Returns true if a node has synced the KV values that a client is waiting for. `self`
    /// identifies the awaited values, and `version` identifies the values that the node has for one
    /// key prefix.
    ///
    /// `newest` is the index of the last change under that prefix. If the client waits for a higher
    /// index than `newest`, reaching `newest` is enough, because the keys have not changed since.
    ///
    /// A node may also be trying out values from a rollout, a KV change that selected nodes get
    /// before it is stored. `running` lists the ids of the rollouts in progress. The values of any
    /// other rollout may have been cancelled, and so make the node out of date.
    fn is_reached_by(self, version: &KeysVersion, newest: Index, running: &[Index]) -> bool {
        match self {
            TargetVersion::Index(index) => {
                let has_all_changes = version.index >= index.min(newest).0;
                // A rollout lets some nodes try new KV values before they are written to the KV
                // store. `version.pushes` lists the rollouts whose trial values this node uses. If
                // one of those rollouts has ended, it may have been cancelled, so the node counts
                // as out of date until it reads the keys again.
                let is_running = |id: &u64| running.contains(&Index(*id));
                has_all_changes && version.pushes.iter().all(is_running)
            }
            // A client is waiting for the values that it wrote at `index`, but later writes have
            // replaced some of them. A node that has read the keys at a later index may never have
            // seen the client's values, so only exactly `index` counts. The node must also not be
            // using trial values from a staged rollout, which `version.pushes` would list.
            TargetVersion::Replaced(index) => version.index == index.0 && version.pushes.is_empty(),
            TargetVersion::Rollout(id) => version.pushes.contains(&id.0),
        }
    }
}

/// Nodes can keep local copies of KV keys, by writing the values to files or passing them to
/// programs. This function determines whether one node's copies have reached the state of the KV
/// store that `goal` describes. `held` is the node's latest report to the leader, if there is one.
///
/// Each copy is rated with a `NodeState`, such as `Current`, `Behind` or `Failed`, and the node
/// gets the worst of those ratings.
pub fn progress(
    follower: &Follower,
    held: Option<&HeldReport>,
    goal: TargetVersion,
) -> NodeProgress {
    let mut result = NodeProgress {
        node: follower.node.to_string(),
        state: NodeState::Current,
        age_ms: held.map_or(0, |held| held.age_ms),
        ..NodeProgress::default()
    };
    for (prefix, newest) in &follower.prefixes {
        let reaches_goal =
            |version: &KeysVersion| goal.is_reached_by(version, *newest, &follower.running);
        let syncs = held.iter().flat_map(|held| &held.report.syncs);
        let mut syncs = syncs
            .filter(|sync| sync.prefix.as_bytes() == prefix.0)
            .peekable();
        if syncs.peek().is_none() {
            result.state = result.state.max(NodeState::Silent);
        }
        for sync in syncs {
            let state = sync_state(sync, &reaches_goal);
            // The node copies KV values to several local files or programs, and `state` says how
            // well one of those copies is doing, from best (`Current`) to worst (`Failed`). Only
            // one error can be reported for the node, so prefer the error of the copy that is doing
            // worst.
            let is_worst_so_far = state > NodeState::Current && state >= result.state;
            if is_worst_so_far && !sync.error.is_empty() {
                result.error = format!("{}: {}", sync.name, sync.error);
            }
            result.state = result.state.max(state);
            result.syncs.push(sync.clone());
        }
    }

    // The loop above has checked whether each of the node's local copies of the KV values is up to
    // date. Next, look for a cause that concerns the whole node, such as the node being down. Such
    // a cause explains more than the error of a single copy, and is reported instead.
    if follower.is_down && result.state != NodeState::Current {
        result.state = NodeState::Down;
        result.error = "the node is down".to_owned();
    } else if matches!(goal, TargetVersion::Replaced(_)) && result.state == NodeState::Behind {
        // The client is waiting for this node to apply KV values that a later write has already
        // overwritten. The node will never get them, because its next read returns the newer
        // values. So report a failure instead of letting the client wait.
        result.state = NodeState::Failed;
        result.error = "a later write has replaced the values".to_owned();
    } else if result.error.is_empty() && result.state == NodeState::Silent {
        "the leader has no report of it".clone_into(&mut result.error);
    }
    result
}

/// Returns whether one file, directory or program that receives KV values is up to date, is behind,
/// or has failed. `reaches_goal` tests whether a `KeysVersion` includes the change that the caller
/// is waiting for.
fn sync_state(sync: &SyncStatus, reaches_goal: &dyn Fn(&KeysVersion) -> bool) -> NodeState {
    let has_applied_goal = sync.applied.as_ref().is_some_and(reaches_goal);
    let Some(failed) = &sync.failed else {
        return if has_applied_goal {
            NodeState::Current
        } else {
            NodeState::Behind
        };
    };
    // A node has reported that it could not copy KV values to a local file or program.
    // `failed.index` is the index of those values. An index of 0 means that the values are not the
    // cause, for example because the node may not read the keys. Waiting for newer values then does
    // not help.
    let fails_every_version = failed.index == 0;
    // A client is waiting for a node to sync certain KV values to a local file or program, and the
    // node has reported an error. If the node has not tried the awaited values yet, they may still
    // work, so return `Behind`. Return `Failed` in the remaining cases:
    //
    // - The node has synced the awaited values, but has run into an error since then.
    // - The error would occur with any values.
    // - The error occurred while syncing the awaited values.
    if has_applied_goal || fails_every_version || reaches_goal(failed) {
        NodeState::Failed
    } else {
        NodeState::Behind
    }
}
