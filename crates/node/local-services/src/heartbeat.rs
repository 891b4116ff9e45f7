//! Reads and writes the heartbeat file, which says when this agent last ran. After a restart, the
//! length of the downtime decides whether the saved results of checks are still used.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use tracing::debug;
use tribune_agent_core::{Downtime, HEARTBEAT_FILE, Heartbeat, REGISTRATIONS_FILE};
use tribune_os::clock::{since_boot, unix_time};

/// Finds out how long the agent of this data directory was not running. A running agent regularly
/// records the time in a heartbeat file for this purpose.
///
/// If there is no heartbeat file, the best estimate of when the agent last ran is the time at which
/// it last saved its registered services. This function takes that from the modification time of
/// their file, and stores it as the heartbeat. Call it before `read_registrations`, which rewrites
/// that file and so changes its modification time.
pub fn establish_downtime(data_dir: &Path) -> Downtime {
    let now = now();
    let last = match fs::read(data_dir.join(HEARTBEAT_FILE)) {
        Ok(bytes) => Heartbeat::decode(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let last = estimate_last_heartbeat(data_dir, now);
            record(data_dir, last);
            Some(last)
        }
        Err(_) => None,
    };
    match last {
        Some(last) => Downtime::between(last, now),
        // The heartbeat file, which records when the agent last ran, is unreadable or damaged. The
        // usual cause is a power failure, so assume that the machine has rebooted.
        None => Downtime::Reboot,
    }
}

/// Writes the current time to the heartbeat file, so that the agent can tell after a restart how
/// long it was down. This is blocking I/O.
pub fn record_now(data_dir: &Path) {
    record(data_dir, now());
}

fn record(data_dir: &Path, heartbeat: Heartbeat) {
    let mut options = File::options();
    // The content has a fixed length, so it is overwritten in place.
    options.write(true).create(true).truncate(false).mode(0o600);
    let written = options
        .open(data_dir.join(HEARTBEAT_FILE))
        .and_then(|mut file| file.write_all(heartbeat.encode().as_bytes()));
    if let Err(error) = written {
        debug!(%error, "cannot write the heartbeat: a restart may not restore check results");
    }
}

/// Estimates when the agent last ran, if `data_dir` has no heartbeat file to say so. The file is
/// missing if the directory is new, or was written by an older version of Tribune.
fn estimate_last_heartbeat(data_dir: &Path, now: Heartbeat) -> Heartbeat {
    let modified = fs::metadata(data_dir.join(REGISTRATIONS_FILE)).and_then(|file| file.modified());
    let last_write = modified
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    match last_write {
        Some(last_write) => Heartbeat::assumed(last_write, now),
        None => now,
    }
}

fn now() -> Heartbeat {
    Heartbeat {
        unix_time: unix_time(),
        uptime: since_boot(),
    }
}
