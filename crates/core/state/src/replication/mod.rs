//! What a datacenter stores so that it can copy rows from another one, and be copied. The crate
//! `federation` makes the decisions. See ADR 34.
//!
//! Every row has a version: the epoch and the index at which it was written, in whichever
//! datacenter that was. Every datacenter knows which versions it has seen. So when two differ, each
//! can tell a row that the other has deleted from one that the other never had. An *epoch* is a
//! stretch of one cluster's log, which begins with an election, a restore or a recovery.
//!
//! A *stream* copies one set of rows from a *source* datacenter into a *copy*.
//! Invariant: once a stream is guarded (`CopyTables::guarded`), only that stream changes its rows.

mod backup;
mod change_log;
mod conflict_summary;
mod election;
mod epochs;
mod find;
mod guard;
mod intentions;
mod lineage;
mod logins;
mod ownership;
mod query;
mod read;
mod records;
mod restore;
mod rows;
mod tables;
mod track;
mod write;

pub use self::backup::LineageRow;
pub(crate) use self::backup::{load_row, rows as backup_rows};
pub use self::conflict_summary::{ConflictCounts, SourceRelation, UnsettledConflicts};
pub use self::election::begin_epoch;
pub use self::epochs::{LEADER_EPOCHS_MAX, UNKNOWN_EPOCH};
pub(crate) use self::find::{find_row, find_rows};
pub(crate) use self::guard::refusal;
pub use self::guard::refuse_copied_keys;
pub(crate) use self::intentions::{forget_undone_deletions, write_entries};
pub use self::lineage::{EpochIndex, Era, Lineage, RowVersion, VersionVector};
pub use self::logins::{
    DELETED_METHODS_MAX, is_revoked_login, issued_tokens, method_was_deleted_here,
};
pub(crate) use self::logins::{note_deleted_method, queue_revocations};
pub use self::ownership::{Claim, Ownership, SecretProof};
pub use self::query::{CopyDetail, CopyQuery, KEY_ORIGINS, SourceChanges, SourceHead};
pub(crate) use self::read::{answer, may_ask};
pub(crate) use self::records::{CopyRecord, load_record, records};
pub(crate) use self::restore::{recover, restore};
pub use self::rows::{CopiedRow, CopyScope, IntentionId, RowFamily, RowId, VersionedRow};
pub use self::tables::{Conflict, ConflictKind, CopyTables, RowChange, Stream, StreamSettings};
pub(crate) use self::track::track;
pub use self::write::{CopyCommand, CopyProgress, OwnershipUpdate, PartEnd, PlanPart};
pub(crate) use self::write::{admit, apply};
