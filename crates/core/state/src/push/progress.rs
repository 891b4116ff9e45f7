//! Compares what nodes report with the keys that they should have applied. Only the leader holds
//! the reports. The state knows which nodes must send one, so that a silent node can be identified.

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

/// An agent's report of the keys that it has applied, and of the clients that follow keys there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeReport {
    pub node: NodeName,
    pub syncs: Vec<SyncStatus>,
    pub listeners: Vec<Listener>,
}

/// A node's report as the leader holds it in memory, together with its age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct HeldReport {
    pub report: Arc<NodeReport>,
    /// The time since the `syncs` of the report last changed.
    pub age_ms: u64,
}

impl HeldReport {
    /// Keeps only the parts of the report that concern `prefix` and that the caller may read.
    /// Returns false if nothing remains. A sync is shown only if the caller may read all of its
    /// keys, because its error may contain a value.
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
                listener.follows(&prefix.0, true) && filter.shows(Resource::Key, &listener.key)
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

/// A node that applies keys. A follower without a name is a placeholder for all nodes that access
/// control hides from the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Follower {
    pub node: NodeName,
    pub is_down: bool,
    /// True if one of the node's checks is critical. Only `PushQuery::Followers` sets this field.
    pub is_critical: bool,
    /// The prefixes that the node applies and that overlap the queried prefix, each with the index
    /// of the newest change among the keys that both cover.
    pub prefixes: SortedMap<Key, Index>,
    /// The ids of the running rollouts, whose values the node may have applied.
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

/// The version of the keys that a node is expected to have applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetVersion {
    /// The node should have applied all changes up to this index.
    Index(Index),
    /// The node should have applied the values of the rollout with this id.
    Rollout(Index),
    /// The node should have applied the keys exactly as they were at this index, although later
    /// writes have replaced some of them.
    Replaced(Index),
}

impl TargetVersion {
    /// Returns the goal for a push or an undo. `intact` says how many of the keys that it wrote are
    /// still unchanged.
    pub fn written(Written { index, keys }: Written, intact: u64) -> TargetVersion {
        if intact < keys {
            TargetVersion::Replaced(Index(index))
        } else {
            TargetVersion::Index(Index(index))
        }
    }

    /// True if a node that has applied `version` of a prefix meets this goal. `newest` is the index
    /// of the prefix's newest change, and `running` lists the rollouts that are still running.
    fn is_reached_by(self, version: &KeysVersion, newest: Index, running: &[Index]) -> bool {
        match self {
            TargetVersion::Index(index) => {
                version.index >= index.min(newest).0
                    && version
                        .pushes
                        .iter()
                        .all(|id| running.contains(&Index(*id)))
            }
            TargetVersion::Replaced(index) => version.index == index.0 && version.pushes.is_empty(),
            TargetVersion::Rollout(id) => version.pushes.contains(&id.0),
        }
    }
}

/// Determines whether a node has reached `goal` for all prefixes that it applies. The result has
/// the worst state among the node's syncs.
pub fn progress(
    follower: &Follower,
    held: Option<&HeldReport>,
    goal: TargetVersion,
) -> NodeProgress {
    let mut found = NodeProgress {
        node: follower.node.to_string(),
        state: NodeState::Current,
        age_ms: held.map_or(0, |held| held.age_ms),
        ..NodeProgress::default()
    };
    for (prefix, newest) in &follower.prefixes {
        let reaches =
            |version: &KeysVersion| goal.is_reached_by(version, *newest, &follower.running);
        let syncs = held.iter().flat_map(|held| &held.report.syncs);
        let mut syncs = syncs
            .filter(|sync| sync.prefix.as_bytes() == prefix.0)
            .peekable();
        if syncs.peek().is_none() {
            found.state = found.state.max(NodeState::Silent);
        }
        for sync in syncs {
            let state = match (&sync.applied, &sync.failed) {
                (Some(applied), None) if reaches(applied) => NodeState::Current,
                (Some(applied), Some(_)) if reaches(applied) => NodeState::Failed,
                (_, Some(failed)) if failed.index == 0 || reaches(failed) => NodeState::Failed,
                _ => NodeState::Behind,
            };
            if state > NodeState::Current && state >= found.state && !sync.error.is_empty() {
                found.error = format!("{}: {}", sync.name, sync.error);
            }
            found.state = found.state.max(state);
            found.syncs.push(sync.clone());
        }
    }

    if follower.is_down && found.state != NodeState::Current {
        found.state = NodeState::Down;
        found.error = "the node is down".to_owned();
    } else if matches!(goal, TargetVersion::Replaced(_)) && found.state == NodeState::Behind {
        found.state = NodeState::Failed;
        found.error = "a later write has replaced the values".to_owned();
    } else if found.error.is_empty() && found.state == NodeState::Silent {
        "the leader has no report of it".clone_into(&mut found.error);
    }
    found
}
