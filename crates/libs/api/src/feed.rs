//! The payloads of the events that `/v1/feed` streams.

use serde::{Deserialize, Serialize};

/// The payload of the events `key`, `instance`, `node` and `check`. It describes one row of a
/// snapshot, or one change to a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Change<T> {
    pub index: u64,
    /// The node of an instance or a check, in lower case.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Identifies the row, together with `node`. For a KV entry, this is the key. For an instance
    /// or a check, it is the id. For a node, it is the node's name in lower case.
    pub name: String,
    /// The service of an instance or a check.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// True if the row is gone, or no longer passes the filter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// True if further events belong to the same write or snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The SHA-256 of the new row as JSON. Set only if the request has `values=hash`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hash: String,
    /// The row before the change. Set only if the request has `values=both`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<T>,
}

/// The event `reset`, which tells the reader to forget all rows. A snapshot follows, and then the
/// event `ready`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Reset {
    /// Why the reader of `/v1/feed` must forget its rows and load them all again:
    ///
    /// - `start`: the reader named no position to continue from.
    /// - `too-old`: the server does not remember all changes since the reader's position.
    /// - `rights`: the permissions of the reader's ACL token have changed.
    /// - `unknown-position`: the reader's position comes from another cluster, or is ahead of the
    ///   leader's.
    pub reason: String,
}

/// The events `ready` and `bookmark`, which say that the reader has received everything up to
/// this index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Bookmark {
    pub index: u64,
    pub known_leader: bool,
    /// The time since the server last heard from the leader, in milliseconds. It shows how stale
    /// the data might be.
    pub last_contact: u64,
}

/// The event `error`, which ends a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StreamError {
    /// The HTTP status code that corresponds to the error, such as 403. It is sent in this event
    /// because the response's own status was already sent when the stream began.
    pub status: u16,
    pub message: String,
}
