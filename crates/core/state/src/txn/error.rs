//! Why one operation of a transaction fails. The transaction's result carries the message.
//!
//! Source: transcripts txn/basic, txn/more; recording random/txn2.

use super::results::ANSWER_BYTES_MAX;
use crate::ids::{Index, Key};
use crate::outcome::Refusal;

/// The reason why an operation of a transaction fails. A field named `row` describes a node, an
/// instance or a check, for example `check "c" on node "n"`.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the answer would be longer than {ANSWER_BYTES_MAX} bytes: read less at a time")]
    AnswerTooLong,

    #[error("key {} doesn't exist", quoted(.0))]
    KeyMissing(Key),
    #[error("key {} exists", quoted(.0))]
    KeyExists(Key),
    #[error("failed to lock key {}, lock is already held", quoted(.0))]
    LockHeld(Key),
    #[error("failed to unlock key {}, lock isn't held, or is held by another session", quoted(.0))]
    LockNotHeld(Key),
    #[error("failed to set key {}, index is stale", quoted(.0))]
    StaleKeySet(Key),
    #[error("failed to delete key {}, index is stale", quoted(.0))]
    StaleKeyDelete(Key),
    #[error("failed to check index, key {} doesn't exist", quoted(.0))]
    IndexOfMissingKey(Key),
    #[error(
        "failed index check for key {}, current modify index {} != {}",
        quoted(.key), .current.0, .expected.0
    )]
    IndexDiffers {
        key: Key,
        current: Index,
        expected: Index,
    },
    #[error("failed to check session, key {} doesn't exist", quoted(.0))]
    SessionOfMissingKey(Key),
    #[error(
        "failed session check for key {}, current session {current:?} != {expected:?}",
        quoted(.key)
    )]
    SessionDiffers {
        key: Key,
        current: String,
        expected: String,
    },

    #[error("{row} doesn't exist")]
    RowMissing { row: String },
    #[error("failed to set {row}, index is stale")]
    StaleRowSet { row: String },
    #[error("failed to delete {row}, index is stale")]
    StaleRowDelete { row: String },
    /// An operation reads a health check, but gives no check id.
    #[error("failed check lookup: index error: object is missing a value for this index")]
    NoCheckId,
}

fn quoted(key: &Key) -> String {
    format!("{:?}", key.to_string())
}
