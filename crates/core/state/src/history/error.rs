//! The reasons why the history of KV keys cannot answer a query, and why a dry run would not write.
//! Answers contain only the message of such an error.
//!
//! Invariant: the messages that refuse an undo are never reworded. Servers compare a hash of each
//! write's outcome, which includes the message, so all versions must produce the same text.

use crate::ids::{Index, Key};
use crate::outcome::Refusal;

/// Why earlier values of a key or prefix are not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum HistoryError {
    #[error("index {} is in the future: the newest is {}", .index.0, .newest.0)]
    InFuture { index: Index, newest: Index },
    #[error("the history has no change of {:?}", .target.to_string())]
    NoChange { target: Key },
    #[error("the history of {:?} is off", .target.to_string())]
    Off { target: Key },
    #[error("a restore at index {} has replaced the keys of {}", .restored_at.0, .index.0)]
    Restored { index: Index, restored_at: Index },
    #[error("the history of {:?} reaches back only to index {}", .target.to_string(), .floor.0)]
    TooOld { target: Key, floor: Index },
    #[error("the value of {:?} at {} has left the history", .key.to_string(), .index.0)]
    ValueDropped { key: Key, index: Index },
    #[error("the old values of {:?} were purged", .key.to_string())]
    Purged { key: Key },
}

impl From<HistoryError> for Refusal {
    fn from(error: HistoryError) -> Refusal {
        Refusal::Invalid(error.to_string())
    }
}

/// Why a write that is only being tried out would not take effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum DryRunError {
    #[error(transparent)]
    Refused(Refusal),
    #[error("another session holds the lock")]
    LockHeld,
    #[error("the session does not hold the lock")]
    LockNotHeld,
    #[error("cas does not match: the index of the key is {}", .current.0)]
    StaleIndex { current: Index },
}
