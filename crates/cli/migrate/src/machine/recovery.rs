//! Gets the final data out of a stopped Consul server, without changing its files.
//!
//! Only Consul can apply its own log. It does so in its procedure for recovering from an outage:
//! it loads its newest snapshot, applies every later entry, and writes another snapshot. So the
//! user's own Consul program is run on a copy of the log.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::Path;

use tribune_config::in_place::{ARCHIVE_FILE, ConsulProgram, WORK_DIR};

use super::file_errors::{about, unless_missing};
use super::protocol::LogPosition;
use super::{consul_program, raft_files, work_dir};

/// The subdirectory of `WORK_DIR` that holds the snapshot that was taken just before Consul was
/// stopped.
const STARTING_POINT_DIR: &str = "starting-point";
/// The subdirectory of `WORK_DIR` that holds the result of [`recover`].
const RECOVERED_DIR: &str = "recovered";
/// How many extra copies of Consul's data the disk must have room for. The space is needed for the
/// snapshot archive and for Tribune's own files.
const SPARE_COPIES: u32 = 3;
/// The space that Tribune's log takes even without data.
const EMPTY_SERVER_BYTES: usize = 16 << 20;

/// Keeps a recent snapshot of any server, so that [`recover`] applies only the entries after it.
pub(super) fn keep_snapshot(dir: &Path, archive: &[u8]) -> io::Result<()> {
    let scratch = work_dir::scratch(dir)?;
    raft_files::unpack_snapshot(scratch.path(), archive)?;
    fs::rename(scratch.keep(), dir.join(WORK_DIR).join(STARTING_POINT_DIR))
}

/// Turns the log and the snapshots in `dir` into one snapshot, which is kept for [`pack`].
pub(super) fn recover(dir: &Path, consul: &ConsulProgram) -> io::Result<LogPosition> {
    let copy = work_dir::scratch(dir)?;
    let lock = raft_files::await_lock(dir, consul.log_store)?;
    raft_files::share_snapshots(dir, copy.path())?;
    raft_files::copy_log(dir, copy.path(), consul.log_store)?;
    drop(lock);
    raft_files::share_snapshots(&dir.join(WORK_DIR).join(STARTING_POINT_DIR), copy.path())?;

    let snapshot = consul_program::recover(copy.path(), consul).map_err(|error| {
        io::Error::other(format!(
            "{error}. This happens if a value of about 512 KiB or more was being written. Try again"
        ))
    })?;
    let meta = raft_files::read_meta(&snapshot)?;
    let kept = dir.join(WORK_DIR).join(RECOVERED_DIR);
    unless_missing(fs::remove_dir_all(&kept))?;
    fs::rename(snapshot, kept)?;
    Ok(LogPosition {
        term: meta.term,
        index: meta.index,
    })
}

/// Checks that Consul can recover the snapshot `archive` on this machine, that a fence file keeps
/// Consul from starting, and that the disk has room for the migration.
pub(super) fn rehearse(dir: &Path, consul: &ConsulProgram, archive: &[u8]) -> io::Result<()> {
    // Copy the Raft log only to test that the disk has room for it. Consul is still writing the
    // log, so the copy may be inconsistent, and is not read.
    let filler = work_dir::scratch(dir)?;
    fs::create_dir(filler.path().join("raft"))?;
    unless_missing(raft_files::copy_log(dir, filler.path(), consul.log_store))?;

    let copy = work_dir::scratch(dir)?;
    raft_files::unpack_snapshot(copy.path(), archive)?;
    let snapshot = consul_program::recover(copy.path(), consul).map_err(|error| {
        io::Error::other(format!(
            "{error}. If its data is at fault, correct that before Consul restarts, or it may fail \
             to load its own snapshot too"
        ))
    })?;
    let state = snapshot.join(raft_files::STATE_FILE);
    for number in 0..SPARE_COPIES {
        let spare = filler.path().join(number.to_string());
        fs::copy(&state, spare).map_err(about(dir))?;
    }
    fs::write(filler.path().join("log"), vec![1; EMPTY_SERVER_BYTES]).map_err(about(dir))?;
    consul_program::try_fence(work_dir::scratch(dir)?.path(), consul)
}

/// Writes the result of [`recover`] as the archive that the Tribune agent restores.
pub(super) fn pack(dir: &Path) -> io::Result<()> {
    let work_dir = dir.join(WORK_DIR);
    let snapshot = work_dir.join(RECOVERED_DIR);
    let meta = raft_files::read_meta(&snapshot)?;
    let mut state = BufReader::new(File::open(snapshot.join(raft_files::STATE_FILE))?);
    let out = BufWriter::new(tempfile::NamedTempFile::new_in(&work_dir)?);
    let archive = tribune_archive::raw::pack(&meta, &mut state, out).map_err(about(&work_dir))?;
    archive.into_inner()?.persist(work_dir.join(ARCHIVE_FILE))?;
    Ok(())
}
