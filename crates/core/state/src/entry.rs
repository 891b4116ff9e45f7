//! One committed entry of the log.

use crate::command::Command;
use crate::ids::LogIndex;
use crate::stamp::Stamp;

/// One committed change with its position in the log and its author.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Its position in the Raft log.
    pub at: LogIndex,
    /// Its author, time and reason.
    pub stamp: Stamp,
    /// The change.
    pub command: Command,
}
