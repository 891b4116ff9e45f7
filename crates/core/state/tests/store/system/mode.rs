//! The mode of a cluster: serving, on standby or withdrawn.

use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::Mode::{Serving, Standby, Withdrawn};
use tribune_state::cluster_settings::{ModeRow, SystemCommand};
use tribune_state::{Command, Entry, Index, LogIndex, Outcome, Stamp, Store};

use crate::support::restored;

fn apply(store: &mut Store, command: Command) -> Outcome {
    let at = LogIndex(store.at().0 + 1);
    store
        .apply(&Entry {
            at,
            stamp: Stamp::default(),
            command,
        })
        .outcome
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
        assert_eq!(
            (outcome, store.view().mode()),
            (Outcome::Flag(is_changed), Some(expected))
        );
    }
}

#[test]
fn the_mode_outlasts_a_restore_and_a_snapshot_and_is_in_no_backup() {
    let mut store = Store::default();
    apply(&mut store, Command::System(SystemCommand::Mode(Withdrawn)));
    assert_eq!(store.view().backup_rows().count(), 0);
    let finish = BackupCommand::Finish {
        id: 1,
        bytes: 0,
        scope: RestoreScope::All(Index(70)),
    };
    assert_eq!(apply(&mut store, Command::Backup(finish)), Outcome::Done);

    let expected = ModeRow {
        mode: Withdrawn,
        index: Index(1),
        restored_backup: Some(Index(70)),
    };
    assert_eq!(restored(&store).view().mode_row(), Some(expected));
}
