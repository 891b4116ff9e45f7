//! Compares the reports of nodes with what they should have. The reports are not in the state: the
//! leader holds them. The state only knows which nodes owe one, so that a silent node is named.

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

/// All that one agent has applied, and the clients that follow keys there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeReport {
    pub node: NodeName,
    pub syncs: Vec<SyncStatus>,
    pub listeners: Vec<Listener>,
}

/// A report at the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct HeldReport {
    pub report: Arc<NodeReport>,
    /// The time since its `syncs` last changed.
    pub age_ms: u64,
}

impl HeldReport {
    /// Leaves out what is not about a prefix, or is hidden. An error may show a value. False if
    /// nothing is left.
    pub fn keep(&mut self, prefix: &Key, filter: &RowFilter<'_>) -> bool {
        let NodeReport {
            node,
            syncs,
            listeners,
        } = &*self.report;
        let syncs = syncs.iter().filter(|SyncStatus { prefix: own, .. }| {
            let overlaps =
                own.as_bytes().starts_with(&prefix.0) || prefix.0.starts_with(own.as_ref());
            overlaps && filter.shows_all_of(&KeyOrPrefix::prefix(own.as_str()))
        });
        let listeners = listeners
            .iter()
            .filter(|it| it.follows(&prefix.0, true) && filter.shows(Resource::Key, &it.key));
        let syncs: Vec<_> = syncs.cloned().collect();
        let listeners: Vec<_> = listeners.cloned().collect();
        let is_kept = syncs.len() + listeners.len() > 0 && filter.shows(Resource::Node, node);
        if is_kept {
            self.report = Arc::new(NodeReport {
                node: node.clone(),
                syncs,
                listeners,
            });
        }
        is_kept
    }
}

/// A node that applies keys. One without a name stands for all that access control hides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Follower {
    pub node: NodeName,
    pub is_down: bool,
    /// True if one of its checks is critical. Only the query of followers sets it.
    pub is_critical: bool,
    /// Its prefixes that overlap that of the query, each with the newest change of the shared keys.
    pub prefixes: SortedMap<Key, Index>,
    /// The rollouts whose values it may have.
    pub running: Vec<Index>,
}

impl Follower {
    pub(super) fn new(
        (catalog, pushes): (&CatalogTables, &PushTables),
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

/// What a node should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The changes up to this index.
    Index(Index),
    /// The values of the rollout with this id.
    Rollout(Index),
    /// The keys as they were at this index, although later writes have replaced some.
    Replaced(Index),
}

impl Goal {
    /// For a push or an undo that wrote so many keys, of which `intact` are still that way.
    pub fn written(Written { index, keys }: Written, intact: u64) -> Goal {
        if intact < keys {
            Goal::Replaced(Index(index))
        } else {
            Goal::Index(Index(index))
        }
    }
}

/// Whether a node has reached a goal with all that it applies.
pub fn progress(follower: &Follower, held: Option<&HeldReport>, goal: Goal) -> NodeProgress {
    let age_ms = held.map_or(0, |held| held.age_ms);
    let node = follower.node.to_string();
    let state = NodeState::Current;
    let mut found = NodeProgress {
        node,
        state,
        age_ms,
        ..NodeProgress::default()
    };
    for (prefix, newest) in &follower.prefixes {
        let reaches = |version: &KeysVersion| match goal {
            Goal::Index(index) => {
                version.index >= index.min(*newest).0
                    && version
                        .pushes
                        .iter()
                        .all(|id| follower.running.contains(&Index(*id)))
            }
            Goal::Replaced(index) => version.index == index.0 && version.pushes.is_empty(),
            Goal::Rollout(id) => version.pushes.contains(&id.0),
        };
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
    } else if matches!(goal, Goal::Replaced(_)) && found.state == NodeState::Behind {
        found.state = NodeState::Failed;
        found.error = "a later write has replaced the values".to_owned();
    } else if found.error.is_empty() && found.state == NodeState::Silent {
        "the leader has no report of it".clone_into(&mut found.error);
    }
    found
}
