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

/// Of the nanoseconds since 1970.
const STAMP_DIGITS: usize = 19;

/// When the file is rotated, and how many rotated files are kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rotation {
    /// Zero: never for its age.
    pub after: Duration,
    /// 0: never for its size.
    pub bytes_max: u64,
    /// 0: all are kept; -1: none is.
    pub kept: i64,
    /// The permissions of a new file.
    pub mode: u32,
}

/// The time on both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// The date names a rotated file.
    wall_ms: u64,
    /// The monotonic clock measures the age of a file.
    since_boot: Duration,
}

impl Moment {
    pub fn now() -> Moment {
        Moment {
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
    is_standard: bool,
    bytes: u64,
    /// On the monotonic clock.
    opened_at: Duration,
}

impl LogFile {
    /// Opens a file. It appends to an existing one.
    ///
    /// # Errors
    /// If the folder cannot be made or the file not opened.
    pub fn open(path: &Path, rotation: Rotation, now: Moment) -> io::Result<LogFile> {
        let (folder, stem, ending) = parts(path);
        fs::create_dir_all(&folder)?;
        let standard = standard_stream(path);
        let is_standard = standard.is_some();
        let is_stream = is_standard || path.metadata().is_ok_and(|found| !found.is_file());
        let (file, bytes) =
            standard.map_or_else(|| open(path, rotation.mode), |file| Ok((file, 0)))?;
        let path = folder.join(stem + &ending);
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
    pub fn write(&mut self, line: &[u8], now: Moment) -> io::Result<()> {
        if self.is_stream {
            // A line of the agent's log must not get into the middle of a long line.
            let _lock = self.is_standard.then(|| io::stdout().lock());
            return self.file.write_all(line);
        }
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        let age = now.since_boot.saturating_sub(self.opened_at);
        let old = !self.rotation.after.is_zero() && age >= self.rotation.after;
        let limit = self.rotation.bytes_max;
        let large = limit != 0 && self.bytes > 0 && self.bytes.saturating_add(length) > limit;
        if old || large {
            self.rotate(now)?;
        }
        let before = self.file.seek(SeekFrom::End(0));
        if let Err(error) = self.file.write_all(line) {
            // No half line stays.
            let _ = before.and_then(|length| self.file.set_len(length));
            return Err(error);
        }
        self.bytes = self.bytes.saturating_add(length);
        Ok(())
    }

    /// Takes room on the disk for so many further bytes, if the file system can do that.
    ///
    /// # Errors
    /// If there is no room, or the file has been deleted.
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if self.is_stream {
            // A device may refuse everything.
            return self.file.write(&[]).map(drop);
        }
        let found = self.file.metadata()?;
        if found.nlink() == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
        reserve_after(&self.file, found.len(), bytes)
    }

    fn rotate(&mut self, now: Moment) -> io::Result<()> {
        self.opened_at = now.since_boot;
        if self.rotation.kept < 0 {
            self.file.set_len(0)?;
            self.bytes = 0;
            return Ok(());
        }
        let (folder, stem, ending) = parts(&self.path);
        // Nanoseconds since 1970 as Consul names them; a name that is taken gets the next one.
        let mut stamp = u128::from(now.wall_ms) * 1_000_000;
        if self.rotation.kept > 0
            && let Some((newest, _)) = self.rotated_files()?.last()
        {
            // The names decide which files are deleted, so they must not go back with the clock.
            stamp = stamp.max(newest.saturating_add(1));
        }
        let aside = loop {
            let path = folder.join(format!("{stem}-{stamp}{ending}"));
            if !path.exists() {
                break path;
            }
            stamp += 1;
        };
        // This frees the room that was reserved.
        let _ = self
            .file
            .metadata()
            .and_then(|found| self.file.set_len(found.len()));
        fs::rename(&self.path, aside)?;
        (self.file, self.bytes) = open(&self.path, self.rotation.mode)?;
        self.prune()
    }

    fn prune(&self) -> io::Result<()> {
        let kept = usize::try_from(self.rotation.kept).unwrap_or(0);
        if kept == 0 {
            return Ok(());
        }
        let aside = self.rotated_files()?;
        let surplus = aside.len().saturating_sub(kept);
        aside
            .iter()
            .take(surplus)
            .try_for_each(|(_, path)| fs::remove_file(path))
    }

    /// The rotated files with the times in their names, the oldest first.
    fn rotated_files(&self) -> io::Result<Vec<(u128, PathBuf)>> {
        let (folder, stem, ending) = parts(&self.path);
        let prefix = format!("{stem}-");
        let mut aside = Vec::new();
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let stamp = name
                .strip_prefix(&prefix)
                .and_then(|rest| rest.strip_suffix(&ending))
                // A shorter number, such as a date, is in the name of somebody else's file.
                .filter(|stamp| stamp.len() >= STAMP_DIGITS)
                .and_then(|stamp| stamp.parse::<u128>().ok());
            aside.extend(stamp.map(|stamp| (stamp, entry.path())));
        }
        aside.order();
        Ok(aside)
    }
}

fn open(path: &Path, mode: u32) -> io::Result<(File, u64)> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(mode)
        .open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

/// The stream behind a link such as `/dev/stdout`. To open the link fails for a socket, as under
/// systemd, and for the pipe of another user.
fn standard_stream(path: &Path) -> Option<File> {
    let target = path.metadata().ok().filter(|_| path.is_symlink())?;
    let streams = [
        io::stdout().as_fd().try_clone_to_owned(),
        io::stderr().as_fd().try_clone_to_owned(),
    ];
    streams.into_iter().flatten().map(File::from).find(|file| {
        file.metadata()
            .is_ok_and(|found| (found.dev(), found.ino()) == (target.dev(), target.ino()))
    })
}

/// The file that `log_file` means: `consul.log` in a folder, and `.log` if there is no ending.
pub fn of_agent(path: &Path) -> PathBuf {
    let is_folder = path.to_string_lossy().ends_with('/') || path.is_dir();
    let path = if is_folder {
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

/// The folder, the name without its ending, and the ending.
fn parts(path: &Path) -> (PathBuf, String, String) {
    let folder = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let stem = path
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let ending = path
        .extension()
        .map(|extension| format!(".{}", extension.display()));
    (
        folder.unwrap_or(Path::new(".")).to_owned(),
        stem,
        ending.unwrap_or_default(),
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

    fn at(time_ms: u64) -> Moment {
        Moment {
            wall_ms: time_ms,
            since_boot: Duration::from_millis(time_ms),
        }
    }

    fn rotation(seconds: u64, bytes_max: u64, kept: i64) -> Rotation {
        Rotation {
            after: Duration::from_secs(seconds),
            bytes_max,
            kept,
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
            &of_agent(&folder.0.join("x")),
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
            let now = Moment {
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
        let mut log =
            LogFile::open(&of_agent(&folder.0.join("")), rotation(0, 4, -1), at(0)).unwrap();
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
