//! Gives a stopped Consul server the data with which it returns, by writing a snapshot into its
//! data directory. So Consul never runs with empty or old data, and needs no change of settings.
//!
//! Invariant: this happens only behind the fence, so Consul cannot start from half of the files.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use serde_json::json;
use tribune_config::in_place::{ConsulProgram, FENCE_FILE};
use tribune_disk::private_file;

use super::protocol::Installation;
use super::raft_files::{self, BOLT_FILE, SNAPSHOTS_DIR, WAL_DIR};
use super::{about, recovery, unless_missing};

/// What a server has from before the move. With `server_metadata.json`, it would refuse to start
/// after a week's absence.
///
/// Source: Consul 2.1 documentation of `server_rejoin_age_max`.
const OUTDATED: [&str; 4] = [BOLT_FILE, WAL_DIR, SNAPSHOTS_DIR, "server_metadata.json"];
const KEYRING_FILES: [&str; 2] = ["serf/local.keyring", "serf/remote.keyring"];
const MEMBERS_FILE: &str = "serf/local.snapshot";
/// A symbolic link whose target is the id of a rollback. Such a link is created in one step.
const CLAIM_LINK: &str = "raft/rollback";

/// Reserves the server for the rollback `id`. Returns false if another one has reserved it.
pub(super) fn claim(dir: &Path, id: &str) -> io::Result<bool> {
    let link = dir.join(CLAIM_LINK);
    match std::os::unix::fs::symlink(id, &link) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Ok(fs::read_link(link)? == Path::new(id))
        }
        Err(error) => Err(about(&link)(error)),
    }
}

pub(super) fn release(dir: &Path, id: &str) -> io::Result<()> {
    let link = dir.join(CLAIM_LINK);
    if fs::read_link(&link).is_ok_and(|holder| holder == Path::new(id)) {
        fs::remove_file(link)?;
    }
    Ok(())
}

/// Checks that Consul accepts its configuration files, which may have gained settings that only
/// Tribune knows. Returns Consul's version.
pub(super) fn check_consul(dir: &Path, consul: &ConsulProgram) -> io::Result<String> {
    if !consul.config_paths.is_empty() {
        // These settings stand in for any that Consul gets from its command line.
        let stand_ins = json!({
            "server": true,
            "data_dir": dir,
            "datacenter": consul.datacenter,
            "bind_addr": "127.0.0.1",
        });
        let scratch = recovery::scratch_dir(dir)?;
        let first_file = scratch.path().join("flags.json");
        fs::write(&first_file, stand_ins.to_string())?;
        let mut validate = Command::new(&consul.path);
        validate
            .arg("validate")
            .arg(first_file)
            .args(&consul.config_paths);
        output_of(&mut validate).map_err(|error| {
            io::Error::other(format!("Consul does not accept its configuration: {error}"))
        })?;
    }
    version(consul)
}

pub(super) fn version(consul: &ConsulProgram) -> io::Result<String> {
    let output =
        output_of(Command::new(&consul.path).arg("version")).map_err(about(&consul.path))?;
    let version = output
        .lines()
        .find_map(|line| line.strip_prefix("Consul v"));
    version
        .map(str::to_owned)
        .ok_or_else(|| about(&consul.path)(io::Error::other("this program is not Consul")))
}

fn output_of(command: &mut Command) -> io::Result<String> {
    let output = command.env_clear().stdin(Stdio::null()).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(io::Error::other(recovery::last_error(&text)))
    }
}

/// Writes the snapshot into a temporary directory on the same disk, and has Consul load it.
pub(super) fn rehearse(
    dir: &Path,
    consul: &ConsulProgram,
    installation: &Installation,
    archive: &[u8],
) -> io::Result<()> {
    let scratch = recovery::scratch_dir(dir)?;
    raft_files::write_snapshot(scratch.path(), archive, &installation.voters)?;
    recovery::run_consul(scratch.path(), consul).map(drop)
}

pub(super) fn install(dir: &Path, installation: &Installation, archive: &[u8]) -> io::Result<()> {
    if !dir.join(FENCE_FILE).exists() {
        return Err(io::Error::other("Consul is not fenced"));
    }
    set_aside_outdated(dir, &installation.move_id)?;
    raft_files::write_snapshot(dir, archive, &installation.voters)?;
    raft_files::sync_dir(&dir.join("raft"))?;

    let mut members = String::new();
    for (name, address) in &installation.members {
        let _ = writeln!(members, "alive: {name} {address}");
    }
    private_file::write(&dir.join(MEMBERS_FILE), members.as_bytes())?;
    // The keys may have been rotated since the move. A server without these files has none saved.
    for file in KEYRING_FILES.map(|name| dir.join(name)) {
        if file.exists() && !installation.gossip_keys.is_empty() {
            private_file::write(&file, &serde_json::to_vec(&installation.gossip_keys)?)?;
        }
    }
    Ok(())
}

/// Keeps the data from before the move in a subdirectory, and deletes that of an earlier attempt to
/// go back.
fn set_aside_outdated(dir: &Path, move_id: &str) -> io::Result<()> {
    let kept = dir.join(format!("raft/before-move-{move_id}"));
    let unfinished = kept.with_extension("partial");
    if kept.exists() {
        raft_files::remove_log(dir)?;
        return unless_missing(fs::remove_dir_all(dir.join(SNAPSHOTS_DIR)));
    }
    fs::create_dir_all(&unfinished).map_err(about(&unfinished))?;
    for path in OUTDATED.map(|name| dir.join(name)) {
        let target = unfinished.join(path.file_name().unwrap_or_default());
        unless_missing(fs::rename(&path, target)).map_err(about(&path))?;
    }
    fs::rename(unfinished, kept)
}

#[cfg(test)]
mod tests {
    use tribune_archive::Meta;

    use super::*;

    fn archive(index: u64) -> Vec<u8> {
        let meta = Meta {
            index,
            size: 4,
            version: 1,
            ..Meta::default()
        };
        tribune_archive::raw::pack(&meta, &mut &b"rows"[..], Vec::new()).unwrap()
    }

    #[test]
    fn only_one_rollback_at_a_time_has_the_server() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path();
        fs::create_dir(dir.join("raft")).unwrap();
        assert!(claim(dir, "first").unwrap());
        assert!(claim(dir, "first").unwrap());
        release(dir, "second").unwrap();
        assert!(!claim(dir, "second").unwrap());
        release(dir, "first").unwrap();
        assert!(claim(dir, "second").unwrap());
    }

    #[test]
    fn a_second_attempt_replaces_the_first_and_keeps_the_original_data() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path();
        fs::create_dir_all(dir.join(SNAPSHOTS_DIR)).unwrap();
        fs::create_dir(dir.join("serf")).unwrap();
        fs::write(dir.join(BOLT_FILE), "original").unwrap();
        fs::write(dir.join(KEYRING_FILES[0]), r#"["old"]"#).unwrap();
        let installation = Installation {
            move_id: "m".to_owned(),
            voters: Vec::new(),
            members: [("a".to_owned(), "10.0.0.1:8301".parse().unwrap())].into(),
            gossip_keys: vec!["new".to_owned()],
        };
        assert!(install(dir, &installation, &archive(5)).is_err());
        assert!(dir.join(BOLT_FILE).exists());

        fs::write(dir.join(FENCE_FILE), "fence").unwrap();
        install(dir, &installation, &archive(5)).unwrap();
        fs::write(dir.join(BOLT_FILE), "from a fenced start").unwrap();
        install(dir, &installation, &archive(9)).unwrap();

        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        let [snapshot] = &raft_files::snapshots(dir).unwrap()[..] else {
            panic!("expected one snapshot");
        };
        assert_eq!(raft_files::read_meta(snapshot).unwrap().index, 9);
        assert!(!dir.join(BOLT_FILE).exists());
        assert_eq!(read("raft/before-move-m/raft.db"), "original");
        assert_eq!(read(MEMBERS_FILE), "alive: a 10.0.0.1:8301\n");
        assert_eq!(read(KEYRING_FILES[0]), r#"["new"]"#);
        assert!(!dir.join(KEYRING_FILES[1]).exists());
    }
}
