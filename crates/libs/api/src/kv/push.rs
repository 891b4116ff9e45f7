//! The JSON types of pushes, which write many keys at once, and of the reports in which nodes say
//! which keys they have applied.
//! Invariant: agents also exchange the reports in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

use crate::json::Base64;
use crate::kv::KvPair;
use crate::time::GoTime;

/// The maximum number of keys in one push.
pub const PUSH_KEYS_MAX: usize = 10_000;
/// The maximum total size of the values in one push.
pub const PUSH_BYTES_MAX: usize = 16 << 20;

/// The change that a push makes to one key.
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
    /// The index of the write. For a staged rollout, this is the id of the rollout.
    pub index: u64,
    /// The number of keys that the push or undo changes.
    pub keys: u64,
}

/// A staged rollout: a push that reaches the nodes in steps.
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
    /// The nodes that each step adds to the rollout. A final step then writes the keys for all.
    pub steps: Vec<Vec<String>>,
    /// The number of the step that is running or ran last, counting from 1.
    pub step: usize,
    /// The index at which the keys were written, or 0 if they have not been written yet.
    pub written: u64,
    pub state: RolloutState,
    /// The reason why the rollout was stopped.
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    #[default]
    Running,
    Done,
    Undone,
    /// The rollout failed after it wrote the keys. It was not undone, because somebody has changed
    /// the keys since.
    Failed,
}

/// The keys below a prefix as one node should see them, including the values of the staged
/// rollouts that have reached this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeKeys {
    pub version: KeysVersion,
    /// An index that increases when a staged rollout reaches this node, or ends.
    pub steps_index: u64,
    pub keys: Vec<KvPair>,
}

/// The cluster that keys come from. A node uses it to tell deleted keys from lost ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysOrigin {
    /// The id of the cluster. Empty while no server can confirm it.
    pub cluster: String,
    /// The index of the cluster's last full restore or recovery, or 1 if there was none.
    pub start_index: u64,
}

/// The response of `/v1/agent/kv/`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeKeysWithOrigin {
    #[serde(flatten)]
    pub keys: NodeKeys,
    /// The cluster that the keys come from. `None` if the agent or its server is too old to say.
    pub origin: Option<KeysOrigin>,
}

/// Identifies one version of the keys below a prefix, as a node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysVersion {
    pub index: u64,
    /// The ids of the staged rollouts whose values this version includes.
    pub pushes: Vec<u64>,
}

/// What a `sync` block, `tribune sync` or `tribune run` has done with the keys of a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SyncStatus {
    /// The directory, file or program that receives the keys.
    pub name: String,
    pub prefix: String,
    pub applied: Option<KeysVersion>,
    /// The SHA-256 of the content that was last applied.
    pub hash: String,
    /// The version of the keys that `error` refers to, where index 0 stands for every version.
    /// `None` if the error may be temporary.
    pub failed: Option<KeysVersion>,
    pub error: String,
}

/// A client that watches keys, with a blocking query or through the feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listener {
    /// The node of the agent that the client is connected to.
    pub node: String,
    pub address: String,
    pub key: String,
    pub recurse: bool,
    /// True for the feed, false for a blocking query.
    pub feed: bool,
}

impl Listener {
    /// Returns true if this listener watches `key`. With `recurse`, `key` is a prefix, and it is
    /// enough that the listener watches any key below it.
    pub fn follows(&self, key: &[u8], recurse: bool) -> bool {
        let watched = self.key.as_bytes();
        if watched == key {
            return true;
        }
        if self.recurse && key.starts_with(watched) {
            return true;
        }
        recurse && watched.starts_with(key)
    }
}

/// Lists the nodes that apply the keys below a prefix, and the clients that watch those keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Applied {
    pub nodes: Vec<NodeProgress>,
    pub listeners: Vec<Listener>,
    /// True if access control hides some of the nodes.
    pub incomplete: bool,
}

/// Describes whether one node has applied the current keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeProgress {
    pub node: String,
    pub state: NodeState,
    pub error: String,
    /// The time since the node's report last changed, in milliseconds.
    pub age_ms: u64,
    pub syncs: Vec<SyncStatus>,
}

/// How far a node is with applying keys. The states are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Current,
    Behind,
    /// The leader has no report from the node.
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
