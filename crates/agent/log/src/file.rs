//! The log's file. It is rotated when it is old or large; rotated files carry the time in their
//! names, and the oldest are deleted when there are too many.
//! Invariant: a wrong clock neither rotates a file nor changes which one is the oldest.
//!
//! Source: Consul 2.1 documentation, "Log parameters": `log_file`, `log_rotate_bytes`,
//! `log_rotate_duration`, `log_rotate_max_files`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tribune_ordering::Order as _;
use tribune_os::clock::since_boot;
use tribune_os::files::reserve_after;

use super::format::now_ms;

/// The number of digits in the timestamp of a rotated file, which counts nanoseconds since 1970.
const STAMP_DIGITS: usize = 19;
const NANOS_PER_MS: u128 = 1_000_000;

/// When the file is rotated, and how many rotated files are kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rotation {
    /// The age at which the file is rotated. Zero disables rotation by age.
    pub age_max: Duration,
    /// The size at which the file is rotated. Zero disables rotation by size.
    pub bytes_max: u64,
    /// The number of rotated files to keep. Zero keeps all of them, and -1 keeps none.
    pub files_max: i64,
    /// The permissions of a new file.
    pub mode: u32,
}

impl Rotation {
    /// Returns true if a rotation empties the file instead of renaming it.
    fn keeps_no_files(&self) -> bool {
        self.files_max < 0
    }

    /// Returns how many rotated files pruning leaves, or `None` if there is no pruning because all
    /// files or none are kept.
    fn prune_limit(&self) -> Option<usize> {
        usize::try_from(self.files_max)
            .ok()
            .filter(|count| *count > 0)
    }
}

/// A point in time, on both the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    /// The wall clock time, which goes into the name of a rotated file.
    wall_ms: u64,
    /// The time on the monotonic clock, from which the age of a log file is computed.
    since_boot: Duration,
}

impl ClockReading {
    pub fn now() -> ClockReading {
        ClockReading {
            wall_ms: now_ms(),
            since_boot: since_boot(),
        }
    }
}

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    /// True for the standard output, a pipe or a device. These are never rotated.
    is_stream: bool,
    /// Whether the file is this process's standard output or standard error.
    is_standard: bool,
    /// The current length of the file.
    bytes: u64,
    /// When the file was opened or last rotated, on the monotonic clock.
    opened_at: Duration,
}

impl LogFile {
    /// Opens a log file, and appends to it if it already exists.
    ///
    /// # Errors
    /// If the directory cannot be created or the file cannot be opened.
    pub fn open(path: &Path, rotation: Rotation, now: ClockReading) -> io::Result<LogFile> {
        let (directory, stem, extension) = split_path(path);
        fs::create_dir_all(&directory)?;
        let standard = standard_stream(path);
        let is_standard = standard.is_some();
        let is_stream = is_standard || path.metadata().is_ok_and(|metadata| !metadata.is_file());
        let (file, bytes) = match standard {
            Some(file) => (file, 0),
            None => open_for_append(path, rotation.mode)?,
        };
        // Store the path with an explicit directory: `agent.log` becomes `./agent.log`.
        let path = directory.join(stem + &extension);
        Ok(LogFile {
            path,
            rotation,
            file,
            is_stream,
            is_standard,
            bytes,
            opened_at: now.since_boot,
        })
    }

    /// Appends a line, after a rotation if one is due.
    ///
    /// # Errors
    /// If a file operation fails. The line may be lost.
    pub fn write(&mut self, line: &[u8], now: ClockReading) -> io::Result<()> {
        if self.is_stream {
            // The agent prints its ordinary log to the standard output too. If this file is a
            // standard stream, take the lock, so that no other log line lands in the middle of a
            // long `line`.
            let _lock = self.is_standard.then(|| io::stdout().lock());
            return self.file.write_all(line);
        }
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        if self.is_rotation_due(length, now) {
            self.rotate(now)?;
        }

        let previous_length = self.file.seek(SeekFrom::End(0));
        if let Err(error) = self.file.write_all(line) {
            // Truncate the file again, so that it does not end with a partial line.
            let _ = previous_length.and_then(|length| self.file.set_len(length));
            return Err(error);
        }
        self.bytes = self.bytes.saturating_add(length);
        Ok(())
    }

    /// Reserves disk space for `bytes` more bytes, if the file system supports that.
    ///
    /// # Errors
    /// If the disk is full, or the file has been deleted.
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if self.is_stream {
            // Disk space cannot be reserved for a pipe or a device. Make an empty write instead,
            // which at least detects a device that rejects all writes.
            return self.file.write(&[]).map(drop);
        }
        let metadata = self.file.metadata()?;
        let is_deleted = metadata.nlink() == 0;
        if is_deleted {
            return Err(io::ErrorKind::NotFound.into());
        }
        reserve_after(&self.file, metadata.len(), bytes)
    }

    /// Returns true if the file is too old, or would become too large with `added_bytes` more.
    fn is_rotation_due(&self, added_bytes: u64, now: ClockReading) -> bool {
        let Rotation {
            age_max, bytes_max, ..
        } = self.rotation;
        let age = now.since_boot.saturating_sub(self.opened_at);
        let is_too_old = !age_max.is_zero() && age >= age_max;
        let is_too_large = bytes_max != 0 && self.bytes.saturating_add(added_bytes) > bytes_max;
        let is_empty = self.bytes == 0;
        is_too_old || (is_too_large && !is_empty)
    }

    /// Renames the file and starts a new one. If no rotated files are kept, empties it instead.
    fn rotate(&mut self, now: ClockReading) -> io::Result<()> {
        self.opened_at = now.since_boot;
        if self.rotation.keeps_no_files() {
            self.file.set_len(0)?;
            self.bytes = 0;
            return Ok(());
        }

        let rotated_path = self.next_rotated_path(now)?;
        // Truncating the file to its own length frees the disk space that was reserved beyond its
        // end.
        let _ = self
            .file
            .metadata()
            .and_then(|metadata| self.file.set_len(metadata.len()));
        fs::rename(&self.path, rotated_path)?;
        (self.file, self.bytes) = open_for_append(&self.path, self.rotation.mode)?;
        self.prune()
    }

    /// Chooses an unused name for the file that is being rotated.
    fn next_rotated_path(&self, now: ClockReading) -> io::Result<PathBuf> {
        let (directory, stem, extension) = split_path(&self.path);
        // As in Consul, the name of a rotated file contains the nanoseconds since 1970.
        let mut stamp = u128::from(now.wall_ms) * NANOS_PER_MS;
        let prunes_files = self.rotation.prune_limit().is_some();
        if prunes_files && let Some((newest, _)) = self.rotated_files()?.last() {
            // Pruning deletes the files with the lowest timestamps, so a new timestamp must be the
            // highest even if the clock was set back.
            stamp = stamp.max(newest.saturating_add(1));
        }
        loop {
            let path = directory.join(format!("{stem}-{stamp}{extension}"));
            if !path.exists() {
                return Ok(path);
            }
            stamp += 1;
        }
    }

    /// Deletes the oldest rotated files if there are more than the limit allows.
    fn prune(&self) -> io::Result<()> {
        let Some(files_max) = self.rotation.prune_limit() else {
            return Ok(());
        };
        let rotated = self.rotated_files()?;
        let surplus = rotated.len().saturating_sub(files_max);
        for (_, path) in rotated.iter().take(surplus) {
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Lists the rotated files with the timestamps in their names, oldest first.
    fn rotated_files(&self) -> io::Result<Vec<(u128, PathBuf)>> {
        let (directory, stem, extension) = split_path(&self.path);
        let prefix = format!("{stem}-");
        let mut rotated = Vec::new();
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let stamp = name
                .strip_prefix(&prefix)
                .and_then(|rest| rest.strip_suffix(&extension))
                // Our timestamps have at least `STAMP_DIGITS` digits. A file with a shorter number
                // in its name, such as a date, belongs to another program.
                .filter(|stamp| stamp.len() >= STAMP_DIGITS)
                .and_then(|stamp| stamp.parse::<u128>().ok());
            if let Some(stamp) = stamp {
                rotated.push((stamp, entry.path()));
            }
        }
        rotated.order();
        Ok(rotated)
    }
}

/// Opens or creates a file, and returns it with its length.
fn open_for_append(path: &Path, mode: u32) -> io::Result<(File, u64)> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(mode)
        .open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

/// If the path is a link to this process's standard output or error, such as `/dev/stdout`, returns
/// a duplicate of that stream. Opening the link instead would fail for a socket, as under systemd,
/// and for a pipe that belongs to another user.
fn standard_stream(path: &Path) -> Option<File> {
    let target = path.metadata().ok()?;
    if !path.is_symlink() {
        return None;
    }
    let streams = [
        io::stdout().as_fd().try_clone_to_owned(),
        io::stderr().as_fd().try_clone_to_owned(),
    ];
    streams.into_iter().flatten().map(File::from).find(|file| {
        file.metadata()
            .is_ok_and(|metadata| (metadata.dev(), metadata.ino()) == (target.dev(), target.ino()))
    })
}

/// Returns the file that the `log_file` setting refers to. A directory means `consul.log` inside
/// it, and a name without an extension gets `.log`.
pub fn agent_log_path(path: &Path) -> PathBuf {
    let is_directory = path.to_string_lossy().ends_with('/') || path.is_dir();
    let path = if is_directory {
        path.join("consul")
    } else {
        path.to_owned()
    };
    if path.extension().is_some() {
        path
    } else {
        path.with_extension("log")
    }
}

/// Splits a path into its directory, its file stem, and its extension including the dot.
fn split_path(path: &Path) -> (PathBuf, String, String) {
    let directory = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let stem = path
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let extension = path
        .extension()
        .map(|extension| format!(".{}", extension.display()));
    (
        directory.unwrap_or(Path::new(".")).to_owned(),
        stem,
        extension.unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Folder(PathBuf);

    impl Folder {
        fn new(name: &str) -> Folder {
            let path =
                std::env::temp_dir().join(format!("tribune-log-{name}-{}", std::process::id()));
            let _ = fs::remove_dir_all(&path);
            Folder(path)
        }

        fn names(&self) -> Vec<String> {
            let entries = fs::read_dir(&self.0).unwrap();
            let mut names: Vec<String> = entries
                .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
                .collect();
            names.sort();
            names
        }
    }

    impl Drop for Folder {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn at(time_ms: u64) -> ClockReading {
        ClockReading {
            wall_ms: time_ms,
            since_boot: Duration::from_millis(time_ms),
        }
    }

    fn rotation(seconds: u64, bytes_max: u64, files_max: i64) -> Rotation {
        Rotation {
            age_max: Duration::from_secs(seconds),
            bytes_max,
            files_max,
            mode: 0o640,
        }
    }

    #[test]
    fn a_file_that_would_grow_too_large_is_put_aside() {
        let folder = Folder::new("bytes");
        let path = folder.0.join("agent.log");
        let mut log = LogFile::open(&path, rotation(0, 10, 0), at(1000)).unwrap();
        for line in [b"12345\n", b"abcde\n", b"fghij\n"] {
            log.write(line, at(2000)).unwrap();
        }
        assert_eq!(
            folder.names(),
            ["agent-2000000000.log", "agent-2000000001.log", "agent.log"]
        );
        assert_eq!(fs::read(&path).unwrap(), b"fghij\n");
    }

    #[test]
    fn a_file_that_is_old_is_put_aside_and_only_the_newest_are_kept() {
        let folder = Folder::new("age");
        let began = 1_000_000_000_000;
        let mut log = LogFile::open(
            &agent_log_path(&folder.0.join("x")),
            rotation(10, 0, 2),
            at(began),
        )
        .unwrap();
        fs::write(folder.0.join("x-20240101.log"), "a copy of the user").unwrap();
        for second in 1..=45 {
            log.write(b"l\n", at(began + second * 1000)).unwrap();
        }
        let newest = ["x-1000000030000000000.log", "x-1000000040000000000.log"];
        assert_eq!(
            folder.names(),
            [newest[0], newest[1], "x-20240101.log", "x.log"]
        );
    }

    #[test]
    fn a_wrong_clock_neither_rotates_a_file_nor_deletes_the_newest() {
        let folder = Folder::new("clock");
        let began_ms = 1_500_000_000_000;
        let year_ms = 365 * 24 * 3_600_000;
        let mut log = LogFile::open(&folder.0.join("x.log"), rotation(10, 0, 2), at(0)).unwrap();
        for (line, second, wall_ms) in [
            ("a", 1, began_ms),
            ("b", 10, began_ms + year_ms),
            ("c", 20, began_ms - year_ms),
            ("d", 21, began_ms + year_ms),
            ("e", 30, began_ms),
        ] {
            let now = ClockReading {
                wall_ms,
                since_boot: Duration::from_secs(second),
            };
            log.write(line.as_bytes(), now).unwrap();
        }
        let read = |name: &String| fs::read_to_string(folder.0.join(name)).unwrap();
        assert_eq!(
            folder.names().iter().map(read).collect::<Vec<_>>(),
            ["b", "cd", "e"]
        );
    }

    #[test]
    fn with_minus_one_nothing_old_is_kept() {
        let folder = Folder::new("none");
        let mut log = LogFile::open(
            &agent_log_path(&folder.0.join("")),
            rotation(0, 4, -1),
            at(0),
        )
        .unwrap();
        log.write(b"abc\n", at(1)).unwrap();
        log.write(b"def\n", at(2)).unwrap();
        assert_eq!(folder.names(), ["consul.log"]);
        assert_eq!(fs::read(folder.0.join("consul.log")).unwrap(), b"def\n");
    }

    #[test]
    fn a_file_that_is_there_is_written_on() {
        let folder = Folder::new("again");
        let path = folder.0.join("a.txt");
        for line in [b"1\n", b"2\n"] {
            LogFile::open(&path, rotation(0, 0, 0), at(0))
                .unwrap()
                .write(line, at(0))
                .unwrap();
        }
        assert_eq!(fs::read(&path).unwrap(), b"1\n2\n");
    }
}
