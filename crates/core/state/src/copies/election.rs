//! The write with which a new leader begins its epoch, before it accepts any other.

use super::CopyCommand;
use crate::level::LEVEL_EXPIRY;
use crate::{Command, View};

/// Returns the command that a new leader must write first, or `None` until all servers are known to
/// support it.
///
/// Servers that restart from old disk images lose writes and reuse their indexes. The command gives
/// the new leader's log entries a random id, so that other datacenters do not mistake them for the
/// lost writes.
///
/// Call this when the last entry applied to `view` is the empty entry that Raft appends after an
/// election. That entry gets the id too.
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
