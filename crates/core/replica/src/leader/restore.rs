//! Cancels a restore whose agent has gone. Otherwise its rows would stay in the memory of every
//! server.

use std::time::Duration;

use tribune_state::backup::BackupCommand;
use tribune_state::{Command, View};

/// The longest time between two parts of a restore: longer than an agent repeats one.
pub const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The id and the bytes of the restore under way, and since when it has those.
#[derive(Debug, Default)]
pub(crate) struct RestoreWatch {
    progress: Option<(u64, u64)>,
    since: Duration,
}

impl RestoreWatch {
    /// The command that is due now.
    pub fn tick(&mut self, now: Duration, view: &View) -> Option<Command> {
        let progress = view
            .restore_progress()
            .map(|progress| (progress.id, progress.bytes));
        if progress != self.progress {
            *self = RestoreWatch {
                progress,
                since: now,
            };
        }
        let (id, _) = self
            .progress
            .take_if(|_| now >= self.since + RESTORE_PAUSE_MAX)?;
        Some(Command::Backup(BackupCommand::Cancel { id }))
    }
}
