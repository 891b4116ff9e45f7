//! The write with which a new leader begins its epoch, before it accepts any other.

use super::CopyCommand;
use crate::level::LEVEL_EXPIRY;
use crate::{Command, View};

/// Returns the first write of a new leader, or `None` while the cluster's level is too low for it.
///
/// `view` ends with the empty entry of the leader's election. That entry belongs to the new epoch,
/// because a lost write may have had the same index.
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
