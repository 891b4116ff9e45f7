//! Why the rows of a backup cannot be read or restored. In the messages, "it" is the backup.
//!
//! Invariant: the messages are never reworded, since servers compare the hashes of refusals.

use crate::ids::{CheckId, NodeName, ServiceId};
use crate::outcome::Refusal;

/// The end of the message of `RestoreError::PartMissing`, by which `RestoreRefusal::decode`
/// recognizes that error.
const PART_MISSING_SUFFIX: &str = "bytes have arrived";

/// An error in a single row of a backup, which can be detected without looking at other rows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("a row has {bytes} bytes, the limit is {bytes_max}")]
    TooLong { bytes: usize, bytes_max: usize },
    #[error("a row is damaged, or a later version wrote it")]
    Damaged,
    #[error("the last row is incomplete")]
    Incomplete,
    #[error("one of the {table} has a number that is out of range")]
    OutOfRange { table: &'static str },
}

/// Why a restore stops.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Row(#[from] RowError),
    /// The keys that the restore would replace cannot be written right now, for example because a
    /// staged rollout is changing them.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("another restore has begun, or this one made no progress for too long")]
    Cancelled,
    #[error("{arrived} of {expected} {PART_MISSING_SUFFIX}")]
    PartMissing { arrived: u64, expected: u64 },
    #[error("it has more than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("its index is above {index_max}")]
    IndexTooHigh { index_max: u64 },
    #[error("the name or id of node {0:?} is in it twice")]
    DuplicateNode(NodeName),
    #[error("service {0:?} lacks its node, or is in it twice")]
    MisplacedService(ServiceId),
    #[error("check {0:?} lacks its node or service, or is in it twice")]
    MisplacedCheck(CheckId),
    #[error("two of its rows have the name or secret of {id:?}")]
    DuplicateAcl { id: String },
    #[error("two of its prepared queries have the name {name:?}")]
    DuplicateQuery { name: String },
    #[error("the history of its keys is out of order")]
    UnorderedHistory,
}

/// Whether a refused restore is worth repeating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreRefusal {
    /// The restore did not finish, because another restore displaced it, it stalled, or some of its
    /// data did not arrive. Restoring the same backup again may succeed.
    Interrupted,
    /// The servers cannot accept this backup, for example because it is invalid or too large, so a
    /// retry is not worthwhile.
    Rejected,
}

impl RestoreRefusal {
    /// Classifies a failed restore by the error message in its [`Refusal::Restore`]. Servers send
    /// only this text, and no error code.
    pub fn decode(message: &str) -> RestoreRefusal {
        let is_cancelled = message == RestoreError::Cancelled.to_string();
        if is_cancelled || message.ends_with(PART_MISSING_SUFFIX) {
            RestoreRefusal::Interrupted
        } else {
            RestoreRefusal::Rejected
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interrupted_restore_is_worth_repeating() {
        for (error, expected) in [
            (RestoreError::Cancelled, RestoreRefusal::Interrupted),
            (
                RestoreError::PartMissing {
                    arrived: 1,
                    expected: 2,
                },
                RestoreRefusal::Interrupted,
            ),
            (
                RestoreError::MisplacedCheck(PART_MISSING_SUFFIX.into()),
                RestoreRefusal::Rejected,
            ),
            (
                RestoreError::Row(RowError::Damaged),
                RestoreRefusal::Rejected,
            ),
        ] {
            assert_eq!(
                RestoreRefusal::decode(&error.to_string()),
                expected,
                "{error}"
            );
        }
    }
}
