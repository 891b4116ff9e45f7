//! What a start accepts and refuses in its data directory.

use std::path::{Path, PathBuf};

use tribune_agent_core::REGISTRATIONS_FILE;
use tribune_gossip_driver::own_cluster;
use tribune_server::{DataDir, DataDirOptions, IDENTITY_FILE, leave_log};
use tribune_storage::Disk as _;

const LOG_DIR: &str = "log";
const OLDER_LOG: &str = "wal-000000000000000f";
const NEWEST_LOG: &str = "wal-0000000000000010";

/// A directory in which a server has run and ended.
fn used(name: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("tribune-dir-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&path);
    let mut dir = DataDir::open(&path, &DataDirOptions::default()).unwrap();
    for name in [OLDER_LOG, NEWEST_LOG, "ballast"] {
        std::fs::write(path.join(LOG_DIR).join(name), "x").unwrap();
    }
    std::fs::write(path.join(REGISTRATIONS_FILE), "one\ntwo\n").unwrap();
    dir.record_complete().unwrap();
    dir.record_stop().unwrap();
    path
}

fn open(path: &Path, accepted: &[&str]) -> Result<(), String> {
    let accepted = accepted.iter().map(|name| (*name).to_owned()).collect();
    let options = DataDirOptions {
        accepted,
        ..DataDirOptions::default()
    };
    DataDir::open(path, &options)
        .map(drop)
        .map_err(|error| error.to_string())
}

#[test]
fn a_part_that_is_removed_during_the_run_is_named() {
    let path = used("removed");
    let dir = DataDir::open(&path, &DataDirOptions::default()).unwrap();
    let mut monitor = dir.monitor();
    dir.disk.len(NEWEST_LOG).unwrap();
    assert_eq!(monitor.removed(), None);
    let aside = path.with_extension("aside");
    for part in ["", "log", &format!("log/{NEWEST_LOG}"), REGISTRATIONS_FILE] {
        let part = if part.is_empty() {
            path.clone()
        } else {
            path.join(part)
        };
        std::fs::rename(&part, &aside).unwrap();
        assert_eq!(monitor.removed(), Some(part.clone()));
        // Another one at its place is not the one in use.
        if part != path.join(REGISTRATIONS_FILE) {
            std::fs::create_dir(&part).unwrap();
            assert_eq!(monitor.removed(), Some(part.clone()));
            std::fs::remove_dir(&part).unwrap();
        }
        std::fs::rename(&aside, &part).unwrap();
        assert_eq!(monitor.removed(), None);
    }
    std::fs::remove_dir_all(&path).unwrap();
    assert!(
        dir.record_stop()
            .unwrap_err()
            .to_string()
            .contains("was removed")
    );
    assert!(!path.exists());
}

#[test]
fn a_missing_part_is_named_with_the_flag_that_accepts_it() {
    for name in ["log", "registrations", "identity.json"] {
        let path = used(name);
        let part = path.join(name);
        let _ = std::fs::remove_file(&part);
        let _ = std::fs::remove_dir_all(&part);
        let refused = open(&path, &[]).unwrap_err();
        assert!(
            refused.contains(&format!("{part:?} is missing")),
            "{refused}"
        );
        assert!(
            refused.contains(&format!("-accept-missing={name} ")),
            "{refused}"
        );
        if name != "identity.json" {
            open(&path, &[name]).unwrap();
        }
        std::fs::remove_dir_all(&path).unwrap();
    }
}

#[test]
fn an_agent_without_a_log_gets_a_new_identity() {
    for is_client in [true, false] {
        let path = used("no-log");
        std::fs::remove_dir_all(path.join(LOG_DIR)).unwrap();
        std::fs::remove_file(path.join(IDENTITY_FILE)).unwrap();
        let open = |accepted: &[&str]| {
            let accepted = accepted.iter().map(|name| (*name).to_owned()).collect();
            let options = DataDirOptions {
                accepted,
                is_client,
                ..DataDirOptions::default()
            };
            DataDir::open(&path, &options)
                .map(drop)
                .map_err(|error| error.to_string())
        };
        let refused = open(&[]).unwrap_err();
        assert!(refused.ends_with("-accept-missing=identity.json to get a new one"));
        assert_eq!(
            open(&[IDENTITY_FILE]).is_ok(),
            is_client,
            "a server has lost its log"
        );
        open(&[IDENTITY_FILE, LOG_DIR]).unwrap();
        std::fs::remove_dir_all(&path).unwrap();
    }
}

#[test]
fn a_truncated_file_of_registrations_is_refused_after_a_clean_stop() {
    let path = used("truncated");
    std::fs::write(path.join(REGISTRATIONS_FILE), "one\n").unwrap();
    let refused = open(&path, &[]).unwrap_err();
    assert!(refused.contains("it has 4 bytes, but had 8"), "{refused}");
    open(&path, &["registrations"]).unwrap();
    // That start had no clean stop: the file may have any length except 0.
    open(&path, &[]).unwrap();
    std::fs::write(path.join(REGISTRATIONS_FILE), "").unwrap();
    let refused = open(&path, &[]).unwrap_err();
    assert!(refused.contains("it has 0 bytes. Restore"), "{refused}");
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn a_missing_file_of_the_log_is_named() {
    let path = used("log-file");
    let log = path.join(LOG_DIR);
    std::fs::remove_file(log.join(NEWEST_LOG)).unwrap();
    let refused = open(&path, &[]).unwrap_err();
    assert!(
        refused.contains(&format!("{:?} is missing", log.join(NEWEST_LOG))),
        "{refused}"
    );
    std::fs::remove_file(log.join(OLDER_LOG)).unwrap();
    let refused = open(&path, &[]).unwrap_err();
    assert!(
        refused.contains(&format!("{log:?} is missing, or has no wal- file")),
        "{refused}"
    );
    assert!(log.join("ballast").exists());
    open(&path, &["log"]).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn a_client_agent_needs_no_log_and_may_become_a_server() {
    let path = used("client");
    std::fs::remove_dir_all(path.join(LOG_DIR)).unwrap();
    let client = DataDirOptions {
        is_client: true,
        ..DataDirOptions::default()
    };
    assert!(open(&path, &[]).is_err(), "a server has lost its log");
    for _ in 0..2 {
        DataDir::open(&path, &client)
            .unwrap()
            .record_stop()
            .unwrap();
    }
    open(&path, &[]).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn an_interrupted_start_may_be_repeated() {
    let path = std::env::temp_dir().join(format!("tribune-dir-cut-{}", std::process::id()));
    open(&path, &[]).unwrap();
    open(&path, &[]).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn the_file_that_recovers_consul_is_refused_with_the_command_that_recovers_tribune() {
    let path = used("peers");
    std::fs::create_dir(path.join("raft")).unwrap();
    std::fs::write(path.join("raft/peers.json"), "[]").unwrap();
    let refused = open(&path, &[]).unwrap_err();
    let command = format!("`tribune recover -data-dir={}`", path.display());
    assert!(refused.contains(&command), "{refused}");
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn a_data_directory_of_consul_is_refused_and_left_alone() {
    let path = std::env::temp_dir().join(format!("tribune-dir-consul-{}", std::process::id()));
    std::fs::create_dir_all(path.join("raft")).unwrap();
    std::fs::write(path.join("raft/raft.db"), "x").unwrap();
    let refused = open(&path, &[]).unwrap_err();
    assert!(
        refused.contains("belongs to Consul (raft/raft.db is in it)"),
        "{refused}"
    );
    assert!(refused.contains("`tribune snapshot restore`"), "{refused}");
    assert!(
        refused.contains("`tribune migrate run -in-place`"),
        "{refused}"
    );
    assert_eq!(
        std::fs::read_dir(&path).unwrap().count(),
        1,
        "nothing is written"
    );
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn the_next_start_has_a_new_log_and_the_same_node() {
    let path = std::env::temp_dir().join(format!("tribune-new-log-{}", std::process::id()));
    let open = || DataDir::open(&path, &DataDirOptions::default()).unwrap();
    let mut dir = open();
    let interrupted = std::fs::read(path.join(IDENTITY_FILE)).unwrap();
    std::fs::write(path.join(LOG_DIR).join("wal-0000000000000001"), "x").unwrap();
    std::fs::write(path.join(REGISTRATIONS_FILE), "x").unwrap();
    dir.record_complete().unwrap();
    let before = dir.identity.clone();
    let cluster = uuid::Uuid::from_u128(7).to_string();
    drop(dir);
    leave_log(&path, cluster.parse().unwrap()).unwrap();
    let after = open().identity;
    assert_eq!((after.node_id, after.boot_count), (before.node_id, 1));
    assert_ne!(after.raft_id(), before.raft_id());
    assert_eq!(std::fs::read_dir(path.join(LOG_DIR)).unwrap().count(), 0);
    let known = own_cluster::read(&path)
        .unwrap()
        .map(|known| known.id.to_string());
    assert_eq!(known, Some(cluster));
    let former = path.join(format!("log.former-{}", before.incarnation));
    assert_eq!(
        std::fs::read(former.join("wal-0000000000000001")).unwrap(),
        b"x"
    );
    // The power failed before the new identity was written.
    std::fs::write(path.join(IDENTITY_FILE), interrupted).unwrap();
    let after = open().identity;
    assert_eq!(after.node_id, before.node_id);
    assert_ne!(after.raft_id(), before.raft_id());
    std::fs::remove_dir_all(path).unwrap();
}
