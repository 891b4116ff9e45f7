//! One committed entry of the log.

use crate::command::Command;
use crate::ids::LogIndex;
use crate::stamp::Stamp;

/// One committed change with its position in the log and its author.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The position of the entry in the Raft log.
    pub at: LogIndex,
    /// Who issued `command`, when, and why.
    pub stamp: Stamp,
    pub command: Command,
}
