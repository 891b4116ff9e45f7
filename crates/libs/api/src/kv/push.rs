//! The JSON types of pushes, which write many keys at once, and of the reports in which nodes say
//! which keys they have applied. A staged rollout is a push that reaches the nodes in steps.
//!
//! Invariant: agents also exchange the reports in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

use crate::json::Base64;
use crate::kv::KvPair;
use crate::time::GoTime;

/// The maximum number of keys in one push, which is an atomic write of many KV keys.
pub const PUSH_KEYS_MAX: usize = 10_000;
/// The maximum total size of the values in one push (an atomic write of many KV keys).
pub const PUSH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The change to one key within a push, which is an atomic write of many KV keys.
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

/// The result of a request that writes many KV keys at once (a push), or that undoes earlier
/// writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Written {
    /// The index of the write. For a staged rollout, this is the id of the rollout.
    pub index: u64,
    /// The number of KV keys that the request changes.
    pub keys: u64,
}

/// A staged rollout: a change to many KV keys that is given to one group of nodes after another,
/// before it is written to the KV store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Rollout {
    #[serde(rename = "ID")]
    pub id: u64,
    pub prefix: String,
    pub time: GoTime,
    pub author: String,
    pub reason: String,
    /// The number of KV keys that the rollout changes.
    pub keys: u64,
    /// For each step of the rollout, the names of the nodes that get the new values in that step.
    /// After these steps, the values are written to the KV store, where all nodes see them.
    pub steps: Vec<Vec<String>>,
    /// The number of the rollout's current step, counting from 1. If the rollout has ended, this is
    /// the last step that ran.
    pub step: usize,
    /// The index at which the rollout's new values were written to the KV store, or 0 if that has
    /// not happened yet.
    pub written: u64,
    pub state: RolloutState,
    /// Why this staged rollout (a KV change that reaches the nodes in steps) was stopped early.
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    #[default]
    Running,
    Done,
    /// The staged rollout was stopped, and its new values were taken back.
    Undone,
    /// The staged rollout failed after its new values were written to the KV store. The write was
    /// not undone, because somebody has changed the keys since.
    Failed,
}

/// The KV keys below a prefix, as one node should see them. During a staged rollout, some nodes get
/// new values before those are written to the KV store. If this node is one of them, the new values
/// are included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeKeys {
    pub version: KeysVersion,
    /// An index that tracks staged rollouts, which give new KV values to some nodes before others.
    /// It increases when this node gets the new values of a rollout, or when the rollout ends. To
    /// wait for either event, a client passes this index as the parameter `steps` of its next
    /// blocking query.
    pub steps_index: u64,
    pub keys: Vec<KvPair>,
}

/// Identifies the cluster that KV keys were read from, and its last restore. When a key disappears,
/// a node compares this with the previous read. If it differs, the key may have been lost in a
/// rebuild or a restore of the cluster, rather than deleted on purpose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysOrigin {
    /// The id of the cluster that the KV keys were read from, or an empty string if it is unknown.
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
    /// Identifies the cluster from which `keys` were read, so that a caller can notice when the
    /// cluster has been rebuilt or restored. `None` if the agent or its server runs an older
    /// version of Tribune, which does not report this.
    pub origin: Option<KeysOrigin>,
}

/// Identifies one version of the KV keys below a prefix. The index alone is not enough, because a
/// staged rollout gives new values to some nodes before it writes them to the KV store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeysVersion {
    pub index: u64,
    /// The ids of the pushes (writes of many keys) whose values this version includes, although
    /// they are still being rolled out in stages and are not in the KV store yet.
    pub pushes: Vec<u64>,
}

/// The status of a task that copies the KV values under a prefix to files or to a program. The task
/// is a `sync` block, `tribune sync` or `tribune run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SyncStatus {
    /// The directory, file or program that receives the keys.
    pub name: String,
    pub prefix: String,
    /// The version of the KV keys that was last applied, if any.
    pub applied: Option<KeysVersion>,
    /// The SHA-256 hash of the data that this task last delivered. A task delivers the KV values
    /// under `prefix` either by writing them to files or by passing them to a program that it runs.
    pub hash: String,
    /// The version of the KV keys that could not be written to files or passed to the program, for
    /// the reason in `error`. Its index is 0 if no version can succeed, for example because the ACL
    /// token may not read the keys.
    ///
    /// `None` if there is no lasting failure. A temporary error does not count, because a retry may
    /// still succeed.
    pub failed: Option<KeysVersion>,
    pub error: String,
}

/// A client that watches KV keys, with a blocking query or with a stream of changes from
/// `/v1/feed`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listener {
    /// The node name of the agent through which a client is watching the KV key `key`.
    pub node: String,
    pub address: String,
    pub key: String,
    /// True if `key` is a prefix, and the client watches all keys below it.
    pub recurse: bool,
    /// True if the client streams changes from `/v1/feed`, and false if it uses a blocking query.
    pub feed: bool,
}

impl Listener {
    /// Returns true if this client watches the KV key `key`. If `is_prefix` is true, `key` is a
    /// prefix, and watching any key below it is enough.
    pub fn follows(&self, key: &[u8], is_prefix: bool) -> bool {
        let watched = self.key.as_bytes();
        if watched == key {
            return true;
        }
        if self.recurse && key.starts_with(watched) {
            return true;
        }
        is_prefix && watched.starts_with(key)
    }
}

/// Lists the users of the KV keys below a prefix: the nodes that sync them to files or pass them to
/// programs, and the clients that watch them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Applied {
    pub nodes: Vec<NodeProgress>,
    pub listeners: Vec<Listener>,
    /// True if access control hides some of the nodes.
    pub incomplete: bool,
}

/// The instances of one application that follow a key through one agent, and that either all have
/// its current value, or all lack it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ApplicationStatus {
    pub node: String,
    pub key: String,
    /// The name that the application has given itself. It may be empty.
    pub name: String,
    pub current: bool,
    pub instances: u32,
    /// The addresses of the first few instances.
    pub addresses: Vec<String>,
}

/// Describes whether one node has written the current values of the KV keys to its files, or passed
/// them to its programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeProgress {
    pub node: String,
    pub state: NodeState,
    pub error: String,
    /// The time in milliseconds since the node last reported a change in its sync status to the
    /// leader.
    pub age_ms: u64,
    pub syncs: Vec<SyncStatus>,
}

/// Whether the files and programs on a node have received the current values of their KV keys. The
/// states are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Current,
    Behind,
    /// The node is known to keep a local copy of the KV keys, for example as files. But the leader
    /// has no report from the node that says which version of the keys it has.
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
