//! Whether the cluster accepts writes. It is in standby while another cluster has the same data, so
//! that only one of them changes it. The leader enforces the mode when it admits a write.
//!
//! Invariant: the mode is in no backup, and a restore keeps it.

use serde::{Deserialize, Serialize};

use crate::ids::Index;

/// Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    *row = Some(ModeRow { mode, index, restored_backup });
    true
}

#[cfg(test)]
mod tests {
    use super::Mode::{Serving, Standby, Withdrawn};
    use super::*;
    use crate::backup::{BackupCommand, RestoreScope};
    use crate::system::SystemCommand;
    use crate::{Command, Entry, LogIndex, Outcome, Stamp, Store};

    fn apply(store: &mut Store, command: Command) -> Outcome {
        let at = LogIndex(store.at().0 + 1);
        store.apply(&Entry { at, stamp: Stamp::default(), command }).outcome
    }

    #[test]
    fn a_repeated_change_does_nothing_and_standby_offers_no_withdrawn_server() {
        let mut store = Store::default();
        assert_eq!(store.view().mode(), None);
        for (wanted, is_changed, expected) in [
            (Standby, true, Standby),
            (Standby, false, Standby),
            (Withdrawn, true, Withdrawn),
            (Standby, false, Withdrawn),
            (Serving, true, Serving),
            (Serving, false, Serving),
        ] {
            let outcome = apply(&mut store, Command::System(SystemCommand::Mode(wanted)));
            assert_eq!((outcome, store.view().mode()), (Outcome::Flag(is_changed), Some(expected)));
        }
    }

    #[test]
    fn the_mode_outlasts_a_restore_and_a_snapshot_and_is_in_no_backup() {
        let mut store = Store::default();
        apply(&mut store, Command::System(SystemCommand::Mode(Withdrawn)));
        assert_eq!(store.view().backup_rows().count(), 0);
        let finish = BackupCommand::Finish { id: 1, bytes: 0, scope: RestoreScope::All(Index(70)) };
        assert_eq!(apply(&mut store, Command::Backup(finish)), Outcome::Done);

        let mut bytes = Vec::new();
        store.view().records().for_each(|record| record.put(&mut bytes));
        let mut restore = crate::store::Restore::default();
        restore.load(&bytes).unwrap();
        let expected =
            ModeRow { mode: Withdrawn, index: Index(1), restored_backup: Some(Index(70)) };
        assert_eq!(restore.finish().unwrap().view().mode_row(), Some(expected));
    }
}
