//! Cancels a restore whose agent has gone. Otherwise its rows would stay in the memory of every
//! server.

use std::time::Duration;

use tribune_state::backup::BackupCommand;
use tribune_state::{Command, View};

/// The longest allowed pause between two parts of a restore. It exceeds the time for which an agent
/// retries one part.
pub const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Watches the running restore, and cancels it if it stops making progress.
#[derive(Debug, Default)]
pub(crate) struct RestoreWatch {
    /// The id of the running restore, and the number of bytes that it has delivered.
    progress: Option<(u64, u64)>,
    /// The time at which `progress` last changed.
    since: Duration,
}

impl RestoreWatch {
    /// Returns a command that cancels the running restore if it has stalled.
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
        if now < self.since + RESTORE_PAUSE_MAX {
            return None;
        }
        let (id, _) = self.progress.take()?;
        Some(Command::Backup(BackupCommand::Cancel { id }))
    }
}
