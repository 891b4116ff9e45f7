//! Whether the cluster accepts writes. It is in standby while another cluster has the same data, so
//! that only one of them changes it. The leader enforces the mode when it admits a write.
//!
//! Invariant: the mode is in no backup, and a restore keeps it.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Mode {
    Serving,
    /// The cluster accepts no write but a restore, and no session expires.
    Standby,
    /// In standby, and Consul's agents do not use its servers.
    Withdrawn,
}

impl Mode {
    /// The mode of a cluster that was in `current` and is asked for this one. Only serving brings
    /// withdrawn servers back.
    pub fn after(self, current: Option<Mode>) -> Mode {
        match (current, self) {
            (Some(Mode::Withdrawn), Mode::Standby) => Mode::Withdrawn,
            _ => self,
        }
    }
}

/// The mode in the state. A cluster without this row serves, and has never done otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct ModeRow {
    pub mode: Mode,
    /// The index of its last change.
    pub index: Index,
    /// The index of the last backup that was restored as a whole since this row exists.
    pub restored_backup: Option<Index>,
}

/// True if this changes the mode.
pub(super) fn set(row: &mut Option<ModeRow>, wanted: Mode, index: Index) -> bool {
    let current = row.map(|row| row.mode);
    let mode = wanted.after(current);
    if current == Some(mode) {
        return false;
    }
    let restored_backup = row.and_then(|row| row.restored_backup);
    *row = Some(ModeRow {
        mode,
        index,
        restored_backup,
    });
    true
}
