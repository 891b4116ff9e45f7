//! The replicated `level`, which decides which commands the cluster may write.
//!
//! A command belongs to the level that introduced it. The leader refuses commands above the
//! replicated level. That level rises only when every server advertises support for the next one,
//! so servers can be downgraded until then. A server refuses to load state of an unknown level.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

/// A version of the command set and of the rules that apply it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Level(pub u32);

/// The level of the commands in the first release.
pub const LEVEL_FIRST: Level = Level(1);

/// This level adds the autopilot settings, and the command with which a server leaves the cluster.
pub const LEVEL_OPERATOR: Level = Level(2);

/// This level adds feature gates.
pub const LEVEL_GATES: Level = Level(3);

/// This level adds restores and scheduled backups.
pub const LEVEL_BACKUP: Level = Level(4);

/// This level adds access control.
pub const LEVEL_ACL: Level = Level(5);

/// This level adds the rotation of the built-in CA's root.
pub const LEVEL_ROOTS: Level = Level(6);

/// From this level on, the leader relays requests to agents, and can report why it was elected.
pub const LEVEL_RELAY: Level = Level(7);

/// This level adds the history of keys, pushes (writes of many keys at one index), and the reports
/// in which nodes say which version of the keys they have applied.
pub const LEVEL_HISTORY: Level = Level(8);

/// From this level on, the state enforces the safety rules for pushes and undo, and stores lock
/// delays. The cluster's time also follows a leader's clock that was set back.
pub const LEVEL_SAFETY: Level = Level(9);

/// This level adds prepared queries, and copies of the primary datacenter's tokens and policies.
pub const LEVEL_QUERIES: Level = Level(10);

/// This level adds configuration entries, and certificates for services.
pub const LEVEL_MESH: Level = Level(11);

/// From this level on, the state records which datacenter is the primary, and the lineage (origin
/// and version) of the rows that are copied between datacenters.
pub const LEVEL_COPIES: Level = Level(12);

/// From this level on, the primary datacenter records the deletion of a row even if it does not
/// have that row, because another datacenter may. It also repeats its deletions after a restore.
pub const LEVEL_DELETIONS: Level = Level(13);

/// This level adds three rules:
///
/// - No push, undo or partial restore changes a key whose lock is held.
/// - The history records when a key was deleted because its session ended.
/// - The leader tracks which agents have reported their tokens for a restore.
pub const LEVEL_LOCKS: Level = Level(14);

/// From this level on, the leader keeps the latencies of calls between mesh services, and the last
/// hour of their counts. The counts include calls that fail in the caller's proxy.
pub const LEVEL_CALLS: Level = Level(15);

/// From this level on, a cluster can be in standby, where it accepts no writes except restores.
pub const LEVEL_STANDBY: Level = Level(16);

/// From this level on, a service keeps its virtual address for as long as any configuration entry
/// refers to it, even if its name contains non-ASCII capital letters.
pub const LEVEL_ADDRESSES: Level = Level(17);

/// This level adds the rules that decide when old state is no longer valid:
///
/// - The cluster's running time (the age clock), and not the date, decides when history, tokens and
///   lock delays are removed.
/// - Each leader begins an epoch, so that a datacenter notices when the one that it copies from has
///   returned to an earlier state.
/// - The deletion of an auth method revokes its tokens in every datacenter.
/// - The CA keeps a ledger of what depends on each root, and a restore keeps the later roots.
pub const LEVEL_EXPIRY: Level = Level(18);

/// From this level on, a log entry updates the indexes of a node's instances only once, however
/// many of the node's checks it changes. This optimisation needs a level because it changes the
/// entry's events, which are part of the hash that servers compare.
pub const LEVEL_TOUCH_ONCE_PER_ENTRY: Level = Level(19);

/// The highest level that this program can apply.
pub const LEVEL_MAX: Level = LEVEL_TOUCH_ONCE_PER_ENTRY;

/// The error for state whose level this program does not know, because a newer version wrote it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional, thiserror::Error,
)]
#[error("level {level} is above {known}, the highest that this program knows")]
pub struct UnknownLevel {
    /// The level that was found.
    pub level: u32,
    /// The highest level that this program can apply.
    pub known: u32,
}

/// Checks that this program can apply a level.
///
/// # Errors
/// Fails if the level is above [`LEVEL_MAX`].
pub fn known(level: Level) -> Result<(), UnknownLevel> {
    if level > LEVEL_MAX {
        return Err(UnknownLevel {
            level: level.0,
            known: LEVEL_MAX.0,
        });
    }
    Ok(())
}
