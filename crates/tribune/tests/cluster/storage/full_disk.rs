//! A full disk loses nothing: writes are refused, deletes and reads work, even after a restart, and
//! writes work again once there is space. Needs root, for a small file system.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tribune_testkit::Agent;
use tribune_testkit::http::Answer;

use crate::{is_good, server, start};

/// Space for the first segments, the ballast and little more.
const DISK_MIB: u64 = 24;

/// The number of concurrent writers, so that batches are large when the disk is full.
const CLIENTS: usize = 8;

/// The largest value.
const VALUE_BYTES: usize = 512 * 1024;

/// The time limit for operations that need no space, on a busy machine.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// A file system in memory.
pub struct SmallDisk(pub PathBuf);

impl SmallDisk {
    pub fn make(mount: PathBuf) -> Option<SmallDisk> {
        std::fs::create_dir_all(&mount).ok()?;
        let disk = SmallDisk(mount);
        disk.mount("", DISK_MIB)?;
        Some(disk)
    }

    pub fn mount(&self, how: &str, mib: u64) -> Option<()> {
        let options = format!("{how}size={mib}m");
        let mut command = Command::new("mount");
        command
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(&self.0);
        command.status().ok()?.success().then_some(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The last acknowledged value of each key; none if it was deleted.
type Known = BTreeMap<String, Option<u8>>;

/// Writes until each client is refused. Returns the acknowledged values.
fn fill(agent: &Agent) -> Known {
    let known = Mutex::new(Known::new());
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let known = &known;
            scope.spawn(move || {
                let mut connection = agent.connect().expect("a connection");
                for n in 0_u8.. {
                    let key = format!("/v1/kv/full/{client}/{n}");
                    let started = Instant::now();
                    let answer = connection.send("PUT", &key, &[n; VALUE_BYTES]);
                    assert!(
                        started.elapsed() < ANSWER_TIME_MAX,
                        "a write waits for room"
                    );
                    let answer = answer.expect("an answer");
                    match answer.status {
                        200 => known.lock().expect("known").insert(key, Some(n)),
                        507 => {
                            let text = answer.text();
                            assert!(text.starts_with("no space left"), "{text}");
                            return;
                        }
                        _ => panic!("neither written nor refused: {answer:?}"),
                    };
                }
            });
        }
    });
    known.into_inner().expect("known")
}

fn check(agent: &Agent, known: &Known) {
    let mut client = agent.connect().expect("a connection");
    for (key, value) in known {
        let Answer { status, body, .. } = client
            .send("GET", &format!("{key}?raw"), b"")
            .expect("an answer");
        match value {
            None => assert_eq!(status, 404, "{key} is deleted"),
            Some(n) => assert!(status == 200 && body == [*n; VALUE_BYTES], "{key} is lost"),
        }
    }
}

/// Deletes a few keys, which must work on a full disk.
fn delete_some(agent: &Agent, known: &mut Known) {
    let mut client = agent.connect().expect("a connection");
    let kept = known.iter_mut().filter(|(_, value)| value.is_some());
    for (key, value) in kept.take(5) {
        let started = Instant::now();
        let answer = client.send("DELETE", key, b"");
        assert!(is_good(&answer), "{key} is not deleted: {answer:?}");
        assert!(
            started.elapsed() < ANSWER_TIME_MAX,
            "a delete waits for room"
        );
        *value = None;
    }
}

fn write(agent: &Agent) -> Option<u16> {
    let mut client = agent.connect().expect("a connection");
    client
        .send("PUT", "/v1/kv/after", b"1")
        .ok()
        .map(|answer| answer.status)
}

fn filled_up(disk: &SmallDisk, data: &Path) {
    let agent = start(&server(data));
    let mut known = fill(&agent);
    assert!(!known.is_empty());
    check(&agent, &known);
    delete_some(&agent, &mut known);
    assert_eq!(
        write(&agent),
        Some(507),
        "deletes alone make no room in the log"
    );
    check(&agent, &known);

    agent.process.kill();
    let agent = server(data).start().expect("ready");
    check(&agent, &known);
    delete_some(&agent, &mut known);
    check(&agent, &known);
    assert_eq!(
        write(&agent),
        Some(507),
        "the disk is as full after a restart"
    );

    disk.mount("remount,", DISK_MIB * 4).expect("a larger disk");
    let started = Instant::now();
    while write(&agent) != Some(200) {
        assert!(
            started.elapsed() < ANSWER_TIME_MAX,
            "no write although there is room"
        );
    }
    check(&agent, &known);
    agent.process.kill();
    let agent = server(data).start().expect("ready");
    check(&agent, &known);
    println!(
        "{} writes before the disk was full, all there after two restarts",
        known.len()
    );
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_and_loses_nothing() {
    let mount = std::env::temp_dir().join(format!("tribune-full-{}", std::process::id()));
    let disk = SmallDisk::make(mount.clone()).expect("root may mount a tmpfs");
    filled_up(&disk, &mount.join("data"));
}

#[test]
#[ignore = "needs root"]
fn deleting_all_keys_frees_a_full_disk_in_spite_of_their_history() {
    let dir = crate::temp_dir();
    let disk = SmallDisk::make(dir.path().join("disk")).expect("root may mount a tmpfs");
    let agent = start(&server(&disk.0.join("data")));
    fill(&agent);
    assert!(is_good(&agent.connect().unwrap().send(
        "DELETE",
        "/v1/kv/?recurse",
        b""
    )));
    tribune_testkit::wait_until_equal("a write", &Some(200), || Ok(write(&agent))).unwrap();
}
