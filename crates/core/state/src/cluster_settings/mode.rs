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
    /// The cluster refuses ordinary writes, but a backup can be restored into it. Its sessions do
    /// not expire. This mode is for moving data from one cluster to another.
    Standby,
    /// The cluster refuses writes as in `Standby`, and also hides its servers from Consul's agents.
    Withdrawn,
}

impl Mode {
    /// Returns the mode that results when an operator requests the mode `self` for a cluster in the
    /// mode `current`.
    ///
    /// This is normally `self`. The exception is a request for `Standby` (refuse writes) in the
    /// mode `Withdrawn` (refuse writes, and hide from Consul's agents). That cluster already
    /// refuses writes, so it stays hidden.
    pub fn after(self, current: Option<Mode>) -> Mode {
        match (current, self) {
            (Some(Mode::Withdrawn), Mode::Standby) => Mode::Withdrawn,
            _ => self,
        }
    }
}

/// The stored `Mode`, which says whether the cluster accepts writes. If this row does not exist,
/// the mode was never set, and the cluster accepts writes normally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct ModeRow {
    pub mode: Mode,
    /// The index at which the `mode` field last changed.
    pub index: Index,
    /// The index at which the most recently restored backup was saved. A migration from Consul
    /// reads this to verify that Consul's data has arrived. It is `None` if there has been no full
    /// restore since the cluster's mode was first set.
    pub restored_backup: Option<Index>,
}

/// Switches the cluster to the mode `wanted`, which decides whether it accepts writes. Returns true
/// if the mode changed.
///
/// A cluster in the mode `Withdrawn` stays in that mode if `Standby` is requested. Both modes
/// refuse writes, so the request is already met. Switching would only make the cluster's servers
/// visible to Consul's agents again.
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
