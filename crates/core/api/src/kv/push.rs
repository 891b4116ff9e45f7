//! The JSON types of pushes, and of the reports of nodes on what they have applied.
//! Invariant: agents also exchange the reports in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

use crate::json::Base64;
use crate::kv::KvPair;
use crate::time::GoTime;

/// The most keys of one push.
pub const PUSH_KEYS_MAX: usize = 10_000;
/// The most bytes of the values of one push.
pub const PUSH_BYTES_MAX: usize = 16 << 20;

/// One key of a push.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyEdit {
    pub key: String,
    pub value: Base64,
    pub flags: u64,
    pub delete: bool,
    /// The modify index that the key must have; 0 if it must be absent.
    pub index: Option<u64>,
}

/// The result of a push or an undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Written {
    /// For a staged rollout, this is its id.
    pub index: u64,
    /// The number of keys that differed.
    pub keys: u64,
}

/// A staged rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Rollout {
    #[serde(rename = "ID")]
    pub id: u64,
    pub prefix: String,
    pub time: GoTime,
    pub author: String,
    pub reason: String,
    pub keys: u64,
    /// The nodes that each step adds. One more step writes the keys.
    pub steps: Vec<Vec<String>>,
    /// The step that runs or ran last, from 1.
    pub step: usize,
    /// The index at which the keys were written; 0 before.
    pub written: u64,
    pub state: RolloutState,
    /// Why it was stopped.
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    #[default]
    Running,
    Done,
    Undone,
    /// It failed after it wrote the keys, and somebody has changed them since.
    Failed,
}

/// The keys below a prefix as one node is to use them, with the values of staged rollouts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeKeys {
    pub version: KeysVersion,
    /// Rises when a staged rollout adds this node, or ends.
    pub steps_index: u64,
    pub keys: Vec<KvPair>,
}

/// The cluster that keys come from. A node uses it to tell deleted keys from lost ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysOrigin {
    /// Its id; empty while no server can confirm it.
    pub cluster: String,
    /// The index of its last full restore or recovery; 1 without one.
    pub start_index: u64,
}

/// The response of `/v1/agent/kv/`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeKeysWithOrigin {
    #[serde(flatten)]
    pub keys: NodeKeys,
    /// None if the agent or its server has an earlier version.
    pub origin: Option<KeysOrigin>,
}

/// Identifies the keys below a prefix on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysVersion {
    pub index: u64,
    /// The ids of the staged rollouts whose values it has.
    pub pushes: Vec<u64>,
}

/// What a `sync` block, `tribune sync` or `tribune run` has done with the keys of a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SyncStatus {
    /// Its folder, file or program.
    pub name: String,
    pub prefix: String,
    pub applied: Option<KeysVersion>,
    /// The SHA-256 of what it has applied.
    pub hash: String,
    /// The version that the error is about. The index 0 stands for any. None if the error may pass.
    pub failed: Option<KeysVersion>,
    pub error: String,
}

/// A client that follows keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listener {
    /// The node of its agent.
    pub node: String,
    pub address: String,
    pub key: String,
    pub recurse: bool,
    /// True for the feed, false for a blocking query.
    pub feed: bool,
}

impl Listener {
    /// True if it follows this key, or with `recurse` any key that begins with it.
    pub fn follows(&self, key: &[u8], recurse: bool) -> bool {
        let own = self.key.as_bytes();
        own == key || self.recurse && key.starts_with(own) || recurse && own.starts_with(key)
    }
}

/// Who has the keys below a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Applied {
    pub nodes: Vec<NodeProgress>,
    pub listeners: Vec<Listener>,
    /// True if access control hides some of the nodes.
    pub incomplete: bool,
}

/// Whether one node has the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeProgress {
    pub node: String,
    pub state: NodeState,
    pub error: String,
    /// The milliseconds since its report last changed.
    pub age_ms: u64,
    pub syncs: Vec<SyncStatus>,
}

/// From good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Current,
    Behind,
    /// The leader has no report of it.
    #[default]
    Silent,
    Down,
    Failed,
}

impl NodeState {
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Current => "current",
            NodeState::Behind => "behind",
            NodeState::Silent => "silent",
            NodeState::Down => "down",
            NodeState::Failed => "failed",
        }
    }
}
