//! Gets the final data out of a stopped Consul server, without changing its files.
//!
//! Only Consul can apply its own log. It does so in its procedure for recovering from an outage:
//! given a file `peers.json`, it applies every entry, writes a snapshot, and deletes that file. So
//! the user's own Consul program is run for a moment on a copy of the log.
//!
//! Invariant: that process changes no data. It is not among the voters in `peers.json`, so it never
//! becomes a leader. It listens only on the loopback interface, and joins nobody.
//!
//! Source: Consul 2.1 documentation, "Disaster recovery".

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;
use tempfile::TempDir;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::ports::PortBlock;
use tribune_config::in_place::{ARCHIVE_FILE, ConsulProgram, FENCE_FILE, LogStore, WORK_DIR};

use super::protocol::LogPosition;
use super::{about, raft_files, unless_missing};
use crate::temporary_server::TemporaryServer;

/// The subdirectory of `WORK_DIR` that holds the result of [`recover`].
const RECOVERED_DIR: &str = "recovered";
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(300);
/// How long another process may hold the log's lock. A fenced Consul does so for a moment, whenever
/// its supervisor restarts it.
const LOCK_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Turns the log and the snapshots in `dir` into one snapshot, which is kept for [`pack`].
pub(super) fn recover(dir: &Path, consul: &ConsulProgram) -> io::Result<LogPosition> {
    let copy = scratch_dir(dir)?;
    let lock = await_lock(dir, consul.log_store)?;
    raft_files::share_snapshots(dir, copy.path())?;
    raft_files::copy_log(dir, copy.path(), consul.log_store)?;
    drop(lock);

    let snapshot = run_consul(copy.path(), consul)?;
    let meta = raft_files::read_meta(&snapshot)?;
    let kept = dir.join(WORK_DIR).join(RECOVERED_DIR);
    unless_missing(fs::remove_dir_all(&kept))?;
    fs::rename(snapshot, kept)?;
    Ok(LogPosition {
        term: meta.term,
        index: meta.index,
    })
}

/// Checks that the disk has room for a recovery, and that Consul can perform one here.
pub(super) fn rehearse(dir: &Path, consul: &ConsulProgram) -> io::Result<()> {
    let copy = scratch_dir(dir)?;
    raft_files::share_snapshots(dir, copy.path())?;
    // The copy of a log that is being written may be inconsistent, so it only tests the disk.
    unless_missing(raft_files::copy_log(dir, copy.path(), consul.log_store))?;
    raft_files::remove_log(copy.path())?;
    if raft_files::snapshots(copy.path())?.is_empty() {
        super::installation::version(consul).map(drop)
    } else {
        run_consul(copy.path(), consul).map(drop)
    }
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

/// Creates a temporary directory on the disk of `dir`, which only its owner can read.
pub(super) fn scratch_dir(dir: &Path) -> io::Result<TempDir> {
    use std::os::unix::fs::DirBuilderExt as _;

    let work_dir = dir.join(WORK_DIR);
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(&work_dir).map_err(about(&work_dir))?;
    tempfile::tempdir_in(work_dir)
}

fn await_lock(dir: &Path, store: LogStore) -> io::Result<File> {
    let began = Instant::now();
    loop {
        if let Some(lock) = raft_files::lock_log(dir, store)? {
            return Ok(lock);
        }
        if began.elapsed() > LOCK_TIME_MAX {
            return Err(io::Error::other("Consul is still running"));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Lets Consul recover the data directory `copy`, and returns the snapshot that it writes.
pub(super) fn run_consul(copy: &Path, consul: &ConsulProgram) -> io::Result<PathBuf> {
    let earlier_snapshots = raft_files::snapshots(copy)?;
    let peers_file = copy.join(FENCE_FILE);
    let absent_voter =
        json!([{ "id": uuid::Uuid::new_v4().to_string(), "address": "127.0.0.1:1" }]);
    fs::write(&peers_file, absent_voter.to_string())?;
    // Without this file, Consul would ignore `peers.json`.
    fs::write(copy.join("raft/peers.info"), "")?;

    let log_file = copy.join("log");
    let mut ports = PortBlock::claim()?;
    let mut server = start_consul(copy, consul, &mut ports, File::create(&log_file)?)?;
    let began = Instant::now();
    loop {
        let has_exited = server.process.try_wait()?.is_some();
        if !peers_file.exists() {
            break;
        }
        if has_exited || began.elapsed() > RECOVERY_TIME_MAX {
            let log = fs::read(log_file)?;
            let log = String::from_utf8_lossy(&log);
            return Err(io::Error::other(format!(
                "Consul cannot read a copy of its data: {}",
                last_error(&log)
            )));
        }
        sleep(POLL_INTERVAL);
    }
    drop(server);

    let mut snapshots = raft_files::snapshots(copy)?.into_iter();
    snapshots
        .find(|snapshot| !earlier_snapshots.contains(snapshot))
        .ok_or_else(|| io::Error::other("Consul's recovery has not written a snapshot"))
}

fn start_consul(
    copy: &Path,
    consul: &ConsulProgram,
    ports: &mut PortBlock,
    log: File,
) -> io::Result<TemporaryServer> {
    let mut config = json!({
        "server": true,
        "datacenter": consul.datacenter,
        "node_name": "tribune-recovery",
        "data_dir": copy,
        "bind_addr": "127.0.0.1",
        "encrypt": new_key(),
        "disable_update_check": true,
        "ports": {
            "server": ports.take()?, "serf_lan": ports.take()?,
            "serf_wan": -1, "http": -1, "dns": -1,
        },
    });
    if consul.log_store == LogStore::Wal {
        config["raft_logstore"] = json!({ "backend": "wal" });
    }
    let config_file = copy.join("config.json");
    fs::write(&config_file, config.to_string())?;
    let process = Command::new(&consul.path)
        .args(["agent", "-config-file"])
        .arg(config_file)
        .env_clear()
        .current_dir(copy)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .map_err(about(&consul.path))?;
    Ok(TemporaryServer::watch(process, copy))
}

/// Picks the line of Consul's output that best explains why it has failed.
pub(super) fn last_error(output: &str) -> &str {
    let mut lines = output
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    let error = lines.clone().rfind(|line| line.contains("[ERROR]"));
    error.or(lines.next_back()).unwrap_or("it gives no reason")
}
