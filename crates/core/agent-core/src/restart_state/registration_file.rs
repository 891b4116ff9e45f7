//! Reads and writes the file in which the agent saves its services and checks (its registrations).
//! The agent reads the file at the start, and the parent module defines its contents.
//!
//! The power can fail during any write, so saved bytes are never overwritten: new lines are
//! appended, or a complete new file replaces the old one by a rename.
//!
//! Invariant: after a crash the file is the old or the new one, and at most the last line is torn.

use tribune_storage::{Disk, DiskError, read_file, replace_file};

/// The file's name within the data directory.
pub const REGISTRATIONS_FILE: &str = "registrations";

/// A file without registrations. It has one byte, so that an empty file is recognised as damaged.
const NO_REGISTRATIONS: &[u8] = b"\n";

/// Reads the file. Creates it if it is missing and the disk has room.
///
/// # Errors
/// If the disk fails.
pub fn read_registrations(disk: &mut dyn Disk) -> Result<Vec<u8>, DiskError> {
    let Some(bytes) = read_file(disk, REGISTRATIONS_FILE)? else {
        return match replace_file(disk, REGISTRATIONS_FILE, NO_REGISTRATIONS) {
            Ok(()) | Err(DiskError::Full) => Ok(Vec::new()),
            Err(error) => Err(error),
        };
    };
    // The agent is about to rely on `bytes`. But the previous process may have died before syncing
    // them, so that they exist only in the page cache, and a power cut would lose them. Make them
    // durable by writing and syncing a new copy of the file.
    if replace_file(disk, REGISTRATIONS_FILE, &bytes).is_err() {
        // Writing a new copy of the file has failed, perhaps because the disk is full. The existing
        // file has the same contents, so make that one durable instead, by syncing it and its
        // directory.
        disk.sync(REGISTRATIONS_FILE)?;
        disk.sync_dir()?;
    }
    Ok(bytes)
}

/// A write to the file in which the agent saves its services and checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Save {
    /// Append these bytes.
    Append(Vec<u8>),
    /// Replace the whole file atomically, by a rename.
    Replace(Vec<u8>),
}

impl Save {
    /// Writes and syncs the bytes. After this returns, they survive a power cut.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write_to(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        match self {
            Save::Append(bytes) => append(disk, bytes),
            Save::Replace(bytes) => replace_file(disk, REGISTRATIONS_FILE, bytes),
        }
    }
}

/// Appends bytes to the file and syncs it. If that fails, the file is cut back to its old length.
fn append(disk: &mut dyn Disk, bytes: &[u8]) -> Result<(), DiskError> {
    // If the file was removed or moved, the next start would not find the appended bytes.
    if !disk.is_in_place(REGISTRATIONS_FILE) {
        return Err(DiskError::Removed);
    }
    let old_len = disk.len(REGISTRATIONS_FILE)?;
    let result = disk
        .write(REGISTRATIONS_FILE, old_len, bytes)
        .and_then(|()| disk.sync(REGISTRATIONS_FILE));
    if result.is_err() {
        // A partial line would damage the file once more lines follow.
        disk.truncate(REGISTRATIONS_FILE, old_len)?;
    }
    result
}
