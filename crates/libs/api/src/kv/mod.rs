//! The JSON types of key/value pairs. Bytes of a key that are not UTF-8 are shown as U+FFFD, as in
//! Go.
//! Invariant: fields stand in the order Consul prints them.

pub mod history;
pub mod push;

use serde::{Deserialize, Serialize};

use crate::json::Base64;

/// The value of `Flags` with which all Consul clients mark the keys of a semaphore.
pub const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

/// One key. `Value` is `null` when empty, `Session` is absent when no session holds the key.
///
/// Source: Consul's behaviour, as recorded in transcripts/kv/basic.txt,
/// transcripts/session/locks.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvPair {
    pub lock_index: u64,
    pub key: String,
    pub flags: u64,
    pub value: Base64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session: String,
    pub create_index: u64,
    pub modify_index: u64,
}
