//! Cancels a restore that has stalled. An agent sends a backup in parts, which every server holds
//! in memory until the last one arrives. If the agent has gone, they would stay there forever.

use std::time::Duration;

use tribune_state::backup::BackupCommand;
use tribune_state::{Command, View};

/// The longest allowed pause between two parts of a restore. It exceeds the time for which an agent
/// retries one part.
pub const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Watches the running restore, and cancels it if it stops making progress.
#[derive(Debug, Default)]
pub(crate) struct RestoreWatch {
    /// The progress at the last tick, or `None` if no restore was running.
    progress: Option<Progress>,
    /// The time at which `progress` last changed.
    changed_at: Duration,
}

/// The id of a running restore, and how many bytes of the backup have arrived so far.
#[derive(Debug, PartialEq)]
struct Progress {
    id: u64,
    bytes: u64,
}

impl RestoreWatch {
    /// Returns a command that cancels the running restore if it has stalled.
    pub fn tick(&mut self, now: Duration, view: &View) -> Option<Command> {
        let progress = view.restore_progress().map(|restore| Progress {
            id: restore.id,
            bytes: restore.bytes,
        });
        if progress != self.progress {
            *self = RestoreWatch {
                progress,
                changed_at: now,
            };
        }
        if now < self.changed_at + RESTORE_PAUSE_MAX {
            return None;
        }
        let Progress { id, .. } = self.progress.take()?;
        Some(Command::Backup(BackupCommand::Cancel { id }))
    }
}
