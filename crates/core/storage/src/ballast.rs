//! Manages the *ballast*, a file whose only purpose is to reserve disk space. When the disk is
//! full, the log deletes this file, so that it can still record the commands that delete data.
//!
//! The states are Absent -> Held -> Released -> Held. While the ballast is released, space counts
//! as low, and the replica decides which commands to refuse. `restore` creates the file again only
//! if space is left over afterwards, so that the state does not alternate on a nearly full disk.

use crate::disk::{Disk, DiskError, remove_if_there};

/// The default size of the ballast, a file that reserves disk space and is deleted when the disk is
/// full. The freed space holds one minimal log file with a few thousand delete commands, so that an
/// operator can still remove data. The size is also modest enough for a small machine.
pub const BALLAST_BYTES: u64 = 4 << 20;

/// The ballast is a file that reserves disk space. The log deletes it when the disk is full, to
/// make room for commands that remove data. The file is created only if at least this much space
/// remains free afterwards. Otherwise, creating it would fill the disk again at once.
pub const HEADROOM_BYTES: u64 = 4 << 20;

/// The name of the file that reserves disk space, so that the log can free that space when the disk
/// is full.
pub const NAME: &str = "ballast";
const TEMPORARY_NAME: &str = "tmp-ballast";
/// The first bytes of the file that reserves disk space, if it was created with [`Disk::reserve`].
///
/// Older versions of Tribune wrote a file of only zeroes, which some file systems store without
/// using any space. A file without this mark is therefore created again.
const MARK: &[u8] = b"reserved";

/// A file that reserves space in the log's directory. When the disk is full, the log deletes the
/// file, so that it can still write the commands that delete data.
#[derive(Debug, Clone)]
pub(crate) struct Ballast {
    /// The size of the ballast file, which holds disk space that the Raft log can free when the
    /// disk is full. If this is 0, no file is created.
    bytes: u64,
    state: BallastState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BallastState {
    /// The space-reserving file has not been created yet, or is disabled because `bytes` is 0.
    Absent,
    /// The file exists, and reserves its space.
    Held,
    /// No space is reserved, because the disk was full. The file that reserves it was deleted to
    /// make room, or could not be created.
    Released,
}

impl Ballast {
    /// Prepares to reserve `bytes` of disk space, without creating the file yet. A size of 0
    /// disables the reservation.
    pub fn new(bytes: u64) -> Ballast {
        Ballast {
            bytes,
            state: BallastState::Absent,
        }
    }

    /// Finds the space-reserving file of an existing log. If the file is missing or incomplete,
    /// tries to create it, since the previous process may have deleted it on a full disk.
    ///
    /// # Errors
    /// If the disk fails. A full disk is not an error, but makes `is_space_low` return true.
    pub fn reopen(disk: &mut dyn Disk, bytes: u64) -> Result<Ballast, DiskError> {
        let mut ballast = Ballast::new(bytes);
        match disk.len(NAME) {
            Ok(len) if len == bytes && !ballast.is_disabled() => {
                ballast.state = BallastState::Held;
                let is_from_older_version = disk.read(NAME, 0, MARK.len())? != MARK;
                if is_from_older_version {
                    ballast.replace_file(disk)?;
                }
            }
            Ok(_) | Err(DiskError::NotFound { .. }) => ballast.restore(disk)?,
            Err(error) => return Err(error),
        }
        Ok(ballast)
    }

    /// True if a full disk has forced the log to give up its reserved space, or prevents it from
    /// reserving any. The caller should then admit only commands that free space.
    pub fn is_space_low(&self) -> bool {
        self.state == BallastState::Released
    }

    /// Deletes the file that reserves disk space for emergencies. Call this when the disk is full.
    /// Returns false if no space was reserved.
    ///
    /// Without the reserve, the disk counts as nearly full, so `is_space_low` returns true until
    /// the file has been created again. If reserving space is disabled, this function does nothing.
    ///
    /// # Errors
    /// If the disk fails. `is_space_low` returns true in that case too.
    pub fn release(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.is_disabled() {
            return Ok(false);
        }
        let was_held = self.state == BallastState::Held;
        self.state = BallastState::Released;
        if was_held {
            disk.remove(NAME)?;
        }
        Ok(was_held)
    }

    /// Creates the space-reserving file if it is missing and the disk has room. Call this when the
    /// log is idle, and periodically while space is low.
    ///
    /// # Errors
    /// If the disk fails. A full disk is not an error, but makes `is_space_low` return true.
    pub fn restore(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        if self.is_disabled() || self.state == BallastState::Held {
            return Ok(());
        }
        match self.create_file(disk) {
            Ok(()) => self.state = BallastState::Held,
            Err(DiskError::Full) => {
                // The disk has no room for the ballast file, which holds emergency space for the
                // Raft log. Set the state to `Released`, so that `is_space_low` returns true, and
                // remove the unfinished file.
                self.state = BallastState::Released;
                remove_if_there(disk, TEMPORARY_NAME)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Replaces the ballast file, which holds emergency disk space for the Raft log. This is needed
    /// for a file from an older version of Tribune, which may occupy no real space because it
    /// contains only zeroes. If the disk has no room for the old and the new file at once, the old
    /// one stays.
    fn replace_file(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        match self.create_file(disk) {
            Err(DiskError::Full) => remove_if_there(disk, TEMPORARY_NAME),
            result => result,
        }
    }

    /// Returns true if the ballast file is enabled, but still has to be created for the first time.
    /// That file holds disk space that the Raft log can free when the disk is full.
    pub fn is_due(&self) -> bool {
        !self.is_disabled() && self.state == BallastState::Absent
    }

    fn is_disabled(&self) -> bool {
        self.bytes == 0
    }

    /// Creates the space-reserving file. It is first allocated with `HEADROOM_BYTES` extra and then
    /// truncated, so the call succeeds only if that much disk space stays free.
    fn create_file(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        remove_if_there(disk, TEMPORARY_NAME)?;
        disk.reserve(TEMPORARY_NAME, self.bytes.saturating_add(HEADROOM_BYTES))?;
        disk.truncate(TEMPORARY_NAME, self.bytes)?;
        disk.write(TEMPORARY_NAME, 0, MARK)?;
        disk.sync(TEMPORARY_NAME)?;
        disk.rename(TEMPORARY_NAME, NAME)?;
        disk.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash_disk::CrashDisk;

    #[test]
    fn a_released_ballast_comes_back_only_with_headroom() {
        let mut disk = CrashDisk::default();
        let mut ballast = Ballast::new(BALLAST_BYTES);
        ballast.restore(&mut disk).unwrap();
        assert!(ballast.release(&mut disk).unwrap());
        assert_eq!((ballast.is_space_low(), disk.used_bytes()), (true, 0));
        disk.set_capacity(Some(BALLAST_BYTES + HEADROOM_BYTES - 1));
        ballast.restore(&mut disk).unwrap();
        assert_eq!((ballast.is_space_low(), disk.used_bytes()), (true, 0));
        disk.set_capacity(Some(BALLAST_BYTES + HEADROOM_BYTES));
        ballast.restore(&mut disk).unwrap();
        assert_eq!(
            (ballast.is_space_low(), disk.used_bytes()),
            (false, BALLAST_BYTES)
        );
    }

    #[test]
    fn a_released_ballast_frees_nothing_more() {
        let mut disk = CrashDisk::default();
        let mut ballast = Ballast::new(BALLAST_BYTES);
        assert!(!ballast.release(&mut disk).unwrap());
        assert!(ballast.is_space_low());
        assert!(!Ballast::new(0).release(&mut disk).unwrap());
    }

    #[test]
    fn a_ballast_of_zeroes_is_replaced_if_there_is_room() {
        for (free_bytes, is_replaced) in [(HEADROOM_BYTES, false), (BALLAST_BYTES * 4, true)] {
            let mut disk = CrashDisk::default();
            disk.create(NAME, BALLAST_BYTES).unwrap();
            disk.set_capacity(Some(BALLAST_BYTES + free_bytes));
            let ballast = Ballast::reopen(&mut disk, BALLAST_BYTES).unwrap();
            assert!(!ballast.is_space_low());
            assert_eq!(disk.read(NAME, 0, MARK.len()).unwrap() == MARK, is_replaced);
            assert_eq!(
                (disk.list().unwrap().len(), disk.used_bytes()),
                (1, BALLAST_BYTES)
            );
        }
    }

    #[test]
    fn reopening_finds_low_space_again_after_a_restart() {
        let mut disk = CrashDisk::default();
        Ballast::new(BALLAST_BYTES).restore(&mut disk).unwrap();
        assert!(
            !Ballast::reopen(&mut disk, BALLAST_BYTES)
                .unwrap()
                .is_space_low()
        );
        disk.remove(NAME).unwrap();
        disk.set_capacity(Some(10));
        assert!(
            Ballast::reopen(&mut disk, BALLAST_BYTES)
                .unwrap()
                .is_space_low()
        );
        disk.set_capacity(None);
        assert!(
            !Ballast::reopen(&mut disk, BALLAST_BYTES)
                .unwrap()
                .is_space_low()
        );
        assert_eq!(disk.list().unwrap(), [NAME]);
    }
}
