//! The replicated `level`: what the cluster may write.
//!
//! A command belongs to the level that introduced it. The leader refuses commands above the
//! replicated level, which rises only when every server advertises it: until then, a downgrade is
//! possible. A program refuses state of a level that it does not know.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

/// A version of the command set and of the rules that apply it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Level(pub u32);

/// The first release's commands.
pub const LEVEL_FIRST: Level = Level(1);

/// This level has the settings of autopilot, and servers that leave.
pub const LEVEL_OPERATOR: Level = Level(2);

/// This level has feature gates.
pub const LEVEL_GATES: Level = Level(3);

/// This level has restores and scheduled backups.
pub const LEVEL_BACKUP: Level = Level(4);

/// This level has access control.
pub const LEVEL_ACL: Level = Level(5);

/// This level rotates the root of the built-in CA.
pub const LEVEL_ROOTS: Level = Level(6);

/// At this level, leaders pass requests on to agents, and say why they were elected.
pub const LEVEL_RELAY: Level = Level(7);

/// This level has the history of keys, pushes, and the reports of what nodes have applied.
pub const LEVEL_HISTORY: Level = Level(8);

/// At this level, the state enforces the safety rules of pushes and undo, keeps lock delays, and
/// follows a clock that was set back.
pub const LEVEL_SAFETY: Level = Level(9);

/// This level has prepared queries, and copies of the primary datacenter's tokens and policies.
pub const LEVEL_QUERIES: Level = Level(10);

/// This level has configuration entries, and certificates for services.
pub const LEVEL_MESH: Level = Level(11);

/// This level records the lineage of copied rows, and which datacenter is the primary.
pub const LEVEL_COPIES: Level = Level(12);

/// At this level, a primary records the deletion of what it lacks, and repeats its deletions after
/// a restore.
pub const LEVEL_DELETIONS: Level = Level(13);

/// At this level, no push, undo or partial restore changes a held lock, the history says when a key
/// was deleted with its session, and the leader knows which agents have reported their tokens for a
/// restore.
pub const LEVEL_LOCKS: Level = Level(14);

/// At this level, the leader keeps the latencies and the last hour of the calls in the mesh, with
/// those that fail in the proxy of their caller.
pub const LEVEL_CALLS: Level = Level(15);

/// At this level, a cluster can be in standby.
pub const LEVEL_STANDBY: Level = Level(16);

/// At this level, a service keeps its virtual address while any configuration entry names it, also
/// with capitals beyond ASCII.
pub const LEVEL_ADDRESSES: Level = Level(17);

/// This level has the rules that decide when old state is no longer valid:
///
/// - The age clock, and not the date, decides when history, tokens and lock delays are removed.
/// - Each leader begins an epoch, so that a copy notices when its source has gone back in time.
/// - The deletion of an auth method revokes its tokens in every datacenter.
/// - The CA keeps a ledger of what depends on each root, and a restore keeps the later roots.
pub const LEVEL_EXPIRY: Level = Level(18);

/// At this level, an entry touches the instances of a node only once, however many of the node's
/// checks it changes. That needs a level because events are part of the chain hash.
pub const LEVEL_TOUCH_ONCE_PER_ENTRY: Level = Level(19);

/// The highest level that this program can apply.
pub const LEVEL_MAX: Level = LEVEL_TOUCH_ONCE_PER_ENTRY;

/// State of a level that this program does not know: a later program wrote it.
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

/// Refuses a level that this program cannot apply.
///
/// # Errors
/// If the level is above [`LEVEL_MAX`].
pub fn known(level: Level) -> Result<(), UnknownLevel> {
    if level > LEVEL_MAX {
        return Err(UnknownLevel {
            level: level.0,
            known: LEVEL_MAX.0,
        });
    }
    Ok(())
}
