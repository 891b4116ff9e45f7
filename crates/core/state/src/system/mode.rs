//! Whether the cluster accepts writes. A cluster is in standby while another cluster has the same
//! data, so that only one of them changes it. The leader enforces the mode when it admits a write.
//!
//! Invariant: backups do not contain the mode, and a restore does not change it.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// Says whether the cluster accepts writes. Variants are only appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Mode {
    Serving,
    /// The cluster accepts no writes except restores, and its sessions do not expire.
    Standby,
    /// The cluster is in standby, and also hides its servers from Consul's agents.
    Withdrawn,
}

impl Mode {
    /// Returns the mode that results when a cluster in `current` is asked for this mode. A
    /// withdrawn cluster stays withdrawn until it is asked to serve.
    pub fn after(self, current: Option<Mode>) -> Mode {
        match (current, self) {
            (Some(Mode::Withdrawn), Mode::Standby) => Mode::Withdrawn,
            _ => self,
        }
    }
}

/// The cluster's mode as the state stores it. A cluster without this row has always been serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct ModeRow {
    pub mode: Mode,
    /// The index at which the mode last changed.
    pub index: Index,
    /// The index of the last backup that was fully restored since this row was created.
    pub restored_backup: Option<Index>,
}

/// Requests a mode. Returns true if the cluster's mode changed.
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
