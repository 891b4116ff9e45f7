//! The interface to the disk: one flat directory of named files, with synchronous calls.
//!
//! The crate `disk` implements it with real files, and the simulator with a disk that can fail. In
//! both, a file's bytes are durable only after `sync`, and its name only after `sync_dir`.

/// A flat directory of named files. Cloned handles share the directory, so that another thread can
/// write a snapshot while the log keeps appending.
pub trait Disk: Send {
    /// The names of all files, in ascending order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// The length of a file in bytes.
    fn len(&self, name: &str) -> Result<u64, DiskError>;

    /// Reads up to `len` bytes; fewer only at the end of the file.
    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError>;

    /// Creates a file of `len_reserved` zero bytes. A real disk writes them, so that later writes
    /// to this range need no new space and change no metadata. Fails if the name exists. A failed
    /// call leaves no new file.
    fn create(&mut self, name: &str, len_reserved: u64) -> Result<(), DiskError>;

    /// Creates a file like [`Disk::create`], but makes sure that all `len` bytes occupy space. A
    /// file of zeroes may not, because a file system can compress or deduplicate them.
    fn reserve(&mut self, name: &str, len: u64) -> Result<(), DiskError> {
        self.create(name, len)
    }

    /// Writes all of `bytes` at `offset`, and extends the file if necessary. A failed call may have
    /// written any part of them.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Makes the file's bytes and length durable. After `SyncFailed` the bytes written since the
    /// last successful sync may be lost, even if another sync succeeds.
    fn sync(&mut self, name: &str) -> Result<(), DiskError>;

    /// Makes created, renamed and removed names durable.
    fn sync_dir(&mut self) -> Result<(), DiskError>;

    /// Renames a file. Atomically replaces an existing file `to`.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    fn remove(&mut self, name: &str) -> Result<(), DiskError>;

    /// Sets the length of a file. New bytes are zeroes.
    fn truncate(&mut self, name: &str, len: u64) -> Result<(), DiskError>;

    /// False if another process has removed, replaced or truncated the file. Writes to the open
    /// file would still succeed, but they would be missing after the next start.
    fn is_in_place(&self, _name: &str) -> bool {
        true
    }
}

/// Why a call to the disk failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    #[error("no space left on the disk")]
    Full,
    #[error("the disk is read-only")]
    ReadOnly,
    /// A file cannot be created because its directory does not exist any more.
    #[error("the data directory was removed")]
    Removed,
    #[error("there is no file {name:?}")]
    NotFound { name: String },
    #[error("file {name:?} already exists")]
    Exists { name: String },
    #[error("{call} of {name:?} failed: {text}")]
    Io {
        call: &'static str,
        name: String,
        text: String,
    },
    #[error("sync of {name:?} failed, earlier writes to it may be lost: {text}")]
    SyncFailed { name: String, text: String },
}

impl DiskError {
    /// True if earlier writes may be lost, so that the process must stop. Repeating the sync does
    /// not help, because it would succeed without writing the lost bytes.
    pub fn is_fatal(&self) -> bool {
        matches!(self, DiskError::SyncFailed { .. })
    }
}

/// Reads a whole file. Returns `None` if the file does not exist.
///
/// # Errors
/// If the disk fails.
pub fn read_file(disk: &dyn Disk, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
    let len = match disk.len(name) {
        Ok(len) => len,
        Err(DiskError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    disk.read(name, 0, to_usize(len)).map(Some)
}

/// Creates or replaces a file atomically: after a crash it has either the old or the new bytes.
///
/// # Errors
/// If the disk fails. The file `NAME.new` may remain; the next call replaces it.
pub fn replace_file(disk: &mut dyn Disk, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temporary = format!("{name}.new");
    remove_if_there(disk, &temporary)?;
    disk.create(&temporary, 0)?;
    disk.write(&temporary, 0, bytes)?;
    disk.sync(&temporary)?;
    disk.rename(&temporary, name)?;
    disk.sync_dir()
}

/// Converts a length to `usize`. A length that does not fit on a 32-bit machine becomes
/// `usize::MAX`, which fails the caller's bounds check.
pub(crate) fn to_usize(len: u64) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}

pub(crate) fn remove_if_there(disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.remove(name) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        result => result,
    }
}
