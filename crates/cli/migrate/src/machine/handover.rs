//! The command's side of the files through which it directs the Tribune agent on this machine. The
//! module `tribune_config::in_place` defines them.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use serde::de::DeserializeOwned;
use tribune_config::in_place::{
    FENCE_FILE, HANDOVER_FILE, Handover, OWN_DIR, PROGRESS_FILE, Phase, Progress, WORK_DIR,
    handover_path,
};
use tribune_disk::{DirLock, LockError, private_file};
use tribune_os::process::is_running;

use super::process::process_id;
use super::protocol::DirStatus;
use super::{about, raft_files, unless_missing};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) fn status(dir: &Path) -> io::Result<DirStatus> {
    Ok(DirStatus {
        handover: read_json(&handover_path(dir))?,
        is_fenced: dir.join(FENCE_FILE).exists(),
        is_consul_running: raft_files::is_consul_running(dir),
        tribune_pid: lock_holder(dir),
    })
}

/// Returns the Tribune agent that has its own directory open. One that only waits has not.
fn lock_holder(dir: &Path) -> Option<i32> {
    let own_dir = dir.join(OWN_DIR);
    if !own_dir.exists() {
        return None;
    }
    match DirLock::acquire(&own_dir) {
        Err(LockError::Held { pid, .. }) => pid?.try_into().ok(),
        _ => None,
    }
}

/// Creates Tribune's directory with the handover in it.
pub(super) fn begin(dir: &Path, handover: &Handover) -> io::Result<()> {
    let own_dir = dir.join(OWN_DIR);
    if own_dir.exists() {
        return Err(io::Error::other(format!(
            "{} exists already. Move it away if no Tribune agent needs it",
            own_dir.display()
        )));
    }
    // The directory must never exist without the handover, which says whose move it belongs to.
    let staged = super::recovery::scratch_dir(dir)?;
    private_file::write(
        &staged.path().join(HANDOVER_FILE),
        &serde_json::to_vec(handover)?,
    )?;
    fs::rename(staged.keep(), &own_dir).map_err(about(&own_dir))?;
    raft_files::sync_dir(dir)
}

pub(super) fn set_phase(dir: &Path, phase: Phase) -> io::Result<()> {
    change_phase(dir, |_| phase)
}

pub(super) fn advance_phase(dir: &Path, phase: Phase) -> io::Result<()> {
    change_phase(dir, |current| current.max(phase))
}

fn change_phase(dir: &Path, change: impl Fn(Phase) -> Phase) -> io::Result<()> {
    let file = handover_path(dir);
    let missing = || about(&file)(io::ErrorKind::NotFound.into());
    let mut handover: Handover = read_json(&file)?.ok_or_else(missing)?;
    let phase = change(handover.phase);
    if handover.phase != phase {
        handover.phase = phase;
        private_file::write(&file, &serde_json::to_vec(&handover)?)?;
    }
    Ok(())
}

/// Waits until the agent has completed `phase`, and returns its process id.
pub(super) fn await_phase(dir: &Path, phase: Phase, time_max: Duration) -> io::Result<u32> {
    let file = dir.join(OWN_DIR).join(PROGRESS_FILE);
    let began = Instant::now();
    loop {
        let is_late = began.elapsed() > time_max;
        match read_json::<Progress>(&file)? {
            Some(progress) => {
                let id = progress.pid.try_into().ok().and_then(process_id);
                if !id.is_some_and(is_running) {
                    return Err(with_obstacle("Tribune has exited", progress));
                }
                if progress.completed >= Some(phase) {
                    return Ok(progress.pid);
                }
                if is_late {
                    return Err(with_obstacle("Tribune takes too long", progress));
                }
            }
            None if is_late => {
                return Err(io::Error::other(
                    "Tribune has not started. It must run with Consul's files and flags, as \
                     Consul's user. See its log",
                ));
            }
            None => {}
        }
        sleep(POLL_INTERVAL);
    }
}

fn with_obstacle(problem: &str, progress: Progress) -> io::Error {
    io::Error::other(match progress.obstacle {
        Some(obstacle) => format!("{problem}: {obstacle}"),
        None => format!("{problem}. See its log"),
    })
}

pub(super) fn tidy(dir: &Path) -> io::Result<()> {
    let work_dir = dir.join(WORK_DIR);
    unless_missing(fs::remove_dir_all(&work_dir)).map_err(about(&work_dir))
}

pub(super) fn tidy_if_unused(dir: &Path) -> io::Result<()> {
    match fs::remove_dir(dir.join(WORK_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => unless_missing(removed),
    }
}

/// Deletes Tribune's directory in one step, by renaming it first. This works on a full disk. An
/// agent that still waits for its handover then exits.
pub(super) fn remove_tribune(dir: &Path) -> io::Result<()> {
    if lock_holder(dir).is_some() {
        return Err(io::Error::other("Tribune is still running"));
    }
    tidy(dir)?;
    unless_missing(fs::rename(dir.join(OWN_DIR), dir.join(WORK_DIR)))?;
    tidy(dir)
}

fn read_json<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let Some(bytes) = private_file::read(file).map_err(about(file))? else {
        return Ok(None);
    };
    serde_json::from_slice(&bytes).map_err(|error| about(file)(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_with(progress: Option<Progress>) -> Result<u32, String> {
        let dir = tempfile::tempdir().unwrap();
        let own_dir = dir.path().join(OWN_DIR);
        fs::create_dir(&own_dir).unwrap();
        if let Some(progress) = progress {
            let content = serde_json::to_vec(&progress).unwrap();
            fs::write(own_dir.join(PROGRESS_FILE), content).unwrap();
        }
        await_phase(dir.path(), Phase::Restore, Duration::ZERO).map_err(|error| error.to_string())
    }

    #[test]
    fn a_wait_ends_with_the_phase_or_with_its_obstacle() {
        let own = std::process::id();
        let progress = |pid, completed| {
            Some(Progress {
                pid,
                completed: Some(completed),
                obstacle: Some("no leader".to_owned()),
            })
        };
        assert_eq!(wait_with(progress(own, Phase::Serve)), Ok(own));
        let late = wait_with(progress(own, Phase::Form)).unwrap_err();
        assert_eq!(late, "Tribune takes too long: no leader");
        let exited = wait_with(progress(0, Phase::Serve)).unwrap_err();
        assert_eq!(exited, "Tribune has exited: no leader");
        assert!(wait_with(None).unwrap_err().contains("has not started"));
    }
}
