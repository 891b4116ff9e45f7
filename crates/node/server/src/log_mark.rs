//! Records how far the log of a single-server cluster has reached, in a file outside the log
//! directory. This detects a log that was overwritten by an older copy: such a log is valid in
//! itself, and there is no other server to notice the loss.
//!
//! Invariant: the mark is never ahead of the durable log. It may be behind, or missing.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use tribune_state::View;

const FILE: &str = "log-mark";

/// Returns the Raft id and the last applied log position of the cluster's only server, or `None`
/// unless there is exactly one.
///
/// The server saves both in the file `log-mark`, and refuses to start if its log later ends before
/// that position. A single server applies only durable entries, so a crash alone cannot cause that.
pub fn of(view: &View) -> Option<(u64, u64)> {
    let mut servers = view.servers();
    let only_server = servers.next()?;
    if servers.next().is_some() {
        return None;
    }
    let applied_position = view.at().0;
    Some((only_server.raft_id, applied_position))
}

/// Records the Raft id and the log position in the file `log-mark`. The file is overwritten in
/// place, which also works on a full disk.
pub fn write(data_dir: &Path, (raft_id, position): (u64, u64)) {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(data_dir.join(FILE));
    // The line has a fixed length, so it overwrites the previous one completely.
    let line = format!("{raft_id:016x} {position:020}\n");
    // An error is ignored here, because the log writer already reports a failing disk.
    let _ = file.and_then(|file| file.write_all_at(line.as_bytes(), 0));
}

/// Returns the Raft log position that this server saved in the file `log-mark` during an earlier
/// run. If the log ends before that position, entries have been lost. Returns `None` if the file is
/// missing, is damaged, or belongs to another Raft id.
pub(super) fn read(data_dir: &Path, raft_id: u64) -> Option<u64> {
    let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
    let position = text.strip_prefix(&format!("{raft_id:016x} "))?;
    position.trim().parse().ok()
}

pub(super) fn remove(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(FILE));
}
