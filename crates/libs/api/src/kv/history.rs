//! The JSON types of the history of keys, of undo, and of dry runs.

use serde::{Deserialize, Serialize};

use crate::json::Base64;
use crate::kv::KvPair;
use crate::push::Listener;
use crate::time::GoTime;

/// The maximum length of the reason that a client may give for a write.
pub const REASON_BYTES_MAX: usize = 512;
/// How many changes of each key the history keeps by default.
pub const CHANGES_DEFAULT: u32 = 20;
/// How long the history keeps a change by default: 90 days.
pub const AGE_MS_DEFAULT: u64 = 90 * 24 * 60 * 60 * 1000;
/// The default size limit of the KV history, in bytes. It is large enough to undo three bulk writes
/// of the maximum size (`PUSH_BYTES_MAX`).
pub const BYTES_DEFAULT: u64 = 64 << 20;

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyVersion {
    pub key: String,
    pub index: u64,
    /// When this version of the key was written. It is `None` if the KV history has no record of
    /// that write, and knows the value only because it is the current one or because a recorded
    /// write replaced it.
    pub time: Option<GoTime>,
    /// Who wrote this version: the accessor id of a token, a client's address, or `server`.
    pub author: String,
    pub reason: String,
    /// True if this version is the deletion of the key.
    pub deleted: bool,
    /// True if the value was purged, or is no longer kept in the history.
    pub missing: bool,
    pub flags: u64,
    pub value: Base64,
}

/// A key before and after a change. None stands for an absent key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyDiff {
    pub key: String,
    pub before: Option<KvPair>,
    pub after: Option<KvPair>,
}

/// Limits how many old versions of the KV keys below `prefix` are kept. The limits for the empty
/// prefix apply to all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HistoryLimits {
    pub prefix: String,
    /// How many changes to keep for each key; 0 keeps none.
    pub history: u32,
    /// How long to keep a change, as a duration such as `24h0m0s`.
    pub age: String,
    /// The size limit of the history.
    pub bytes: u64,
    /// The current size of the history.
    pub used_bytes: u64,
}

/// The result of a dry run, which describes what a write would do without performing it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DryRun {
    /// The reason why the write would be refused. Empty if it would succeed.
    pub refused: String,
    pub changes: Vec<KeyDiff>,
    /// The nodes that sync the affected keys to files or pass them to a program, and would
    /// therefore pick up the write.
    pub nodes: Vec<String>,
    /// The clients that would be notified of the write, because they watch the affected keys with a
    /// blocking query or a `/v1/feed` stream.
    pub listeners: Vec<Listener>,
}
