//! The write with which a new leader begins its epoch, before it accepts any other.

use super::CopyCommand;
use crate::level::LEVEL_EXPIRY;
use crate::{Command, View};

/// Returns the command that a new leader must write first, or `None` while not all servers are
/// known to support it. The command begins an epoch: a stretch of the log with a random id. The id
/// tells the leader's writes apart from lost writes that had the same indexes.
///
/// The last entry applied to `view` must be the leader's empty entry from its election. The epoch
/// starts at that entry, because its index may be a reused one too.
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
