//! Chooses the file names of scheduled backups, and deletes old backups by those names.
//!
//! Invariant: only backups of this cluster are deleted, and never because of a file's date alone.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use jiff::Timestamp;
use tribune_config::runtime::BackupConfig;
use tribune_ordering::Order as _;
use tribune_state::Index;
use tribune_state::age_clock::AgeClock;

const EXTENSION: &str = ".snap";

/// The file name of a backup: `tribune-<start of the cluster's id>-<time>-<index>.snap`.
#[derive(Clone)]
pub(super) struct BackupName {
    /// The prefix shared by the file names of all backups of this cluster.
    pub prefix: String,
    pub file: String,
}

impl BackupName {
    pub fn new(cluster: uuid::Uuid, index: u64) -> BackupName {
        let (id_start, ..) = cluster.as_fields();
        let prefix = format!("tribune-{id_start:08x}-");
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        BackupName {
            file: format!("{prefix}{time}-{index}{EXTENSION}"),
            prefix,
        }
    }

    /// Returns the index in a file name, or `None` if the file is not a backup of this cluster.
    fn index_of(&self, file: &str) -> Option<u64> {
        let (_time, index) = file
            .strip_prefix(&self.prefix)?
            .strip_suffix(EXTENSION)?
            .split_once('-')?;
        index.parse().ok()
    }
}

pub(super) fn files(directory: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(directory)?
        .map(|entry| entry.map(name))
        .collect()
}

/// Deletes the backups that are older than `config.keep_for`, or beyond the newest `config.keep`.
/// A limit of zero is no limit. The backup `newest` always stays.
pub(super) fn delete_old(
    directory: &Path,
    config: &BackupConfig,
    newest: &BackupName,
    clock: Option<&AgeClock>,
) -> io::Result<()> {
    let mut backups: Vec<_> = files(directory)?
        .into_iter()
        .filter(|file| *file != newest.file)
        .filter_map(|file| Some((newest.index_of(&file)?, directory.join(file))))
        .collect();
    backups.order();
    // Go through the backups from new to old. `newer_count` is the number of backups that are newer
    // than the current one. It starts at 1, because the backup that was just made (`newest`) is not
    // in `backups`.
    for (newer_count, (index, path)) in (1..).zip(backups.iter().rev()) {
        let by_date = path.metadata()?.modified()?.elapsed().unwrap_or_default();
        let estimated_age = config.interval.saturating_mul(newer_count);
        let by_running_time = running_age(clock, *index, estimated_age);
        // There are two measures of the backup's age: its file's date, and how long the cluster has
        // run since. Use the lower one, because a wrong system clock can make a file look old, but
        // cannot inflate the cluster's running time.
        let age = by_date.min(by_running_time);
        let is_old = !config.keep_for.is_zero() && age > config.keep_for;
        let is_surplus = config.keep > 0 && newer_count >= config.keep;
        if is_old || is_surplus {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns how long the cluster has been running since the backup with this `index` was taken. The
/// result comes from `clock`, which records the running time at past log entries. If the backup is
/// older than those records, returns `estimated_age`.
fn running_age(clock: Option<&AgeClock>, index: u64, estimated_age: Duration) -> Duration {
    // The backup was taken at some time between the log entries `index` and `index + 1`. Use the
    // age of the later entry, so that the backup never seems older than it is and is not deleted
    // too early.
    let next_entry = Index(index.saturating_add(1));
    match clock {
        Some(clock) if clock.covers(next_entry) => Duration::from_millis(clock.age_ms(next_entry)),
        _ => estimated_age,
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Makes five hourly backups whose dates are very old, and returns the indexes of those that a
    /// `keep_for` of two and a half hours keeps.
    fn kept(clock: Option<&AgeClock>) -> Vec<u64> {
        let directory = tempfile::tempdir().unwrap();
        let names = [1, 2, 3, 4, 5].map(|index| BackupName::new(uuid::Uuid::nil(), index));
        for name in &names {
            let file = fs::File::create(directory.path().join(&name.file)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let config = BackupConfig {
            interval: HOUR,
            directory: None,
            command: Vec::new(),
            keep: 0,
            keep_for: HOUR * 5 / 2,
            timeout: Duration::ZERO,
        };
        delete_old(directory.path(), &config, &names[4], clock).unwrap();
        let files = files(directory.path()).unwrap();
        let mut kept: Vec<u64> = files
            .iter()
            .filter_map(|file| names[4].index_of(file))
            .collect();
        kept.sort_unstable();
        kept
    }

    /// A clock that has seen the entries up to index 5, with this time between them.
    fn clock_with_pauses(pause_ms: u64) -> AgeClock {
        let mut clock = AgeClock::start(Index(0), 0);
        (1..=5).for_each(|index| clock.advance(Index(index), index * pause_ms));
        clock
    }

    #[test]
    fn a_backup_is_too_old_only_if_the_cluster_has_run_for_that_long() {
        assert_eq!(kept(Some(&clock_with_pauses(1000))), [1, 2, 3, 4, 5]);
        assert_eq!(kept(Some(&clock_with_pauses(3_600_000))), [2, 3, 4, 5]);
    }

    #[test]
    fn a_backup_from_before_the_age_clock_is_as_old_as_the_intervals_after_it() {
        assert_eq!(kept(None), [3, 4, 5]);
        assert_eq!(kept(Some(&AgeClock::start(Index(5), 0))), [3, 4, 5]);
    }
}
