//! The write with which a new leader begins its epoch, before it accepts any other.

use super::CopyCommand;
use crate::level::LEVEL_EXPIRY;
use crate::{Command, View};

/// Returns the command that a new leader must write first, or `None` until all servers are known to
/// support it.
///
/// Other datacenters must be able to identify each write of this cluster. A log index is not
/// enough, because servers that restart from old disk images lose writes and then reuse their
/// indexes. So this command assigns a random id to the new leader's log entries, and a write is
/// identified by that id together with its index. A new write then never looks like a lost one.
///
/// Call this when the last entry applied to `view` is the empty entry that Raft appends after an
/// election. The random id applies from that empty entry on.
pub fn begin_epoch(view: &View, random: u64) -> Option<Command> {
    if view.system().level < LEVEL_EXPIRY {
        return None;
    }
    let command = CopyCommand::BeginEpoch {
        random,
        first_index: view.index(),
    };
    Some(Command::Copies(Box::new(command)))
}
