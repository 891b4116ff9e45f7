//! What `sync` and `run` meet on a real machine: private files, mounts, power cuts, a cluster
//! without its data, and a container.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use tribune_testkit::{Agent, AgentCommand, Process, Signal, command};

use super::{assert_has, await_file, finish, push, read, run, send, spawn};
use crate::storage::full_disk::SmallDisk;
use crate::support::loop_disk::LoopDisk;
use crate::{program_path, temp_dir};

fn with_keys(keys: &[(&str, &str)]) -> Agent {
    let agent = AgentCommand::dev(program_path()).start().expect("an agent");
    push(agent.http, "", keys).expect("a push");
    agent
}

#[track_caller]
fn sync_once(agent: &Agent, code: i32, folder: &Path, more: &[&str]) -> String {
    let folder = format!("-folder={}", folder.display());
    run(
        agent.http,
        code,
        &[&["sync", "-once", "-prefix=app/", &folder], more].concat(),
    )
}

#[test]
fn a_private_file_stays_private_even_after_its_key_was_deleted() {
    let agent = with_keys(&[("password", "new")]);
    let dir = temp_dir();
    let file = dir.path().join("password");
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    for expected in [Some(0o600), None, Some(0o600)] {
        sync_once(&agent, 0, dir.path(), &[]);
        assert_eq!(file.metadata().ok().map(|it| it.mode() & 0o777), expected);
        send(agent.http, "PUT", "/v1/kv-undo/app/", "").unwrap();
    }
}

#[test]
fn a_private_file_stays_private_after_somebody_has_removed_it() {
    let agent = with_keys(&[("password", "1"), ("other", "1")]);
    let dir = temp_dir();
    let file = dir.path().join("password");
    sync_once(&agent, 0, dir.path(), &[]);
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    push(agent.http, "", &[("other", "2")]).unwrap();
    sync_once(&agent, 0, dir.path(), &[]);
    fs::remove_file(&file).unwrap();
    sync_once(&agent, 0, dir.path(), &[]);
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_pid_file_may_be_empty_or_have_more_lines_and_a_condition_needs_a_defined_name() {
    let agent = with_keys(&[("a", "1")]);
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    let mut program = command("sleep").arg("60").spawn().unwrap();
    for (folder, text) in [
        ("a", String::new()),
        ("b", format!("{}\r\n5432\n", program.id())),
    ] {
        fs::write(path("pid"), text).unwrap();
        sync_once(
            &agent,
            0,
            &path(folder),
            &[
                "-signal=TERM",
                &format!("-pid-file={}", path("pid").display()),
            ],
        );
    }
    assert!(!program.wait().unwrap().success());
    fs::write(path("template"), "{% if keys.b %}x{% endif %}").unwrap();
    let [template, file] = ["template", "file"].map(|it| format!("-{it}={}", path(it).display()));
    assert_has(
        &run(
            agent.http,
            1,
            &["sync", "-once", "-prefix=app/", &template, &file],
        ),
        "undefined",
    );
}

#[test]
fn files_and_variables_outlast_a_cluster_that_has_lost_its_keys() {
    let server = AgentCommand::dev(program_path());
    let dir = temp_dir();
    let agent = server.start().unwrap();
    push(agent.http, "", &[("a", "1"), ("b", "1")]).unwrap();
    sync_once(&agent, 0, dir.path(), &[]);
    let script = format!(
        "echo $A$B >> {:?}; exec sleep 60",
        dir.path().join("starts")
    );
    let mut program = spawn(
        agent.http,
        &["run", "-prefix=app/", "--", "sh", "-c", &script],
    );
    await_file(&dir.path().join("starts"), "11\n");
    agent.process.kill();

    let agent = server
        .config(r#"telemetry { prometheus_retention_time = "1m" }"#)
        .start()
        .unwrap();
    push(agent.http, "", &[("a", "2")]).unwrap();
    assert_has(
        &sync_once(&agent, 1, dir.path(), &[]),
        "nobody deleted \"b\"",
    );
    program.wait_for_log("keeps its variables").unwrap();
    let has_failure = || {
        Ok(agent
            .get("/v1/agent/metrics?format=prometheus")?
            .contains("sync_failed 1"))
    };
    tribune_testkit::wait_until_equal("the metric", &true, has_failure).unwrap();
    assert_eq!(
        ["a", "b"].map(|name| read(&dir.path().join(name))),
        ["1", "1"]
    );
    push(agent.http, "", &[("b", "2")]).unwrap();
    sync_once(&agent, 0, dir.path(), &[]);
    await_file(&dir.path().join("starts"), "11\n22\n");
    program.signal(Signal::TERM).unwrap();
    program.wait().unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_mounted_subdirectory_gets_its_files_with_its_own_group() {
    let agent = with_keys(&[("a", "1"), ("mount/deep/b", "1")]);
    let dir = temp_dir();
    let disk = SmallDisk::make(dir.path().join("mount")).expect("root");
    chown(&disk.0, None, Some(4242)).unwrap();
    fs::set_permissions(&disk.0, Permissions::from_mode(0o2750)).unwrap();
    sync_once(&agent, 0, dir.path(), &["-mode=0640"]);
    assert_eq!(disk.0.join("deep/b").metadata().unwrap().gid(), 4242);
    disk.mount("remount,ro,", 1).expect("root");
    push(agent.http, "", &[("a", "2"), ("mount/deep/b", "2")]).unwrap();
    assert_has(&sync_once(&agent, 1, dir.path(), &[]), "read-only");
    assert_eq!(read(&dir.path().join("a")), "1");
}

#[test]
#[ignore = "needs root"]
fn a_file_keeps_its_owner_unless_the_settings_name_one() {
    let agent = with_keys(&[("a", "1")]);
    let dir = temp_dir();
    let file = dir.path().join("a");
    fs::write(&file, "old")
        .and_then(|()| chown(&file, Some(4242), Some(4343)))
        .unwrap();
    for (flags, expected) in [(&[][..], (4242, 4343)), (&["-owner=1:2"], (1, 2))] {
        sync_once(&agent, 0, dir.path(), flags);
        assert_eq!(
            file.metadata().map(|it| (it.uid(), it.gid())).unwrap(),
            expected
        );
        assert_eq!(read(&file), "1");
    }
}

#[test]
#[ignore = "needs root"]
fn a_power_cut_between_two_renames_leaves_one_version_without_a_server() {
    let names: Vec<_> = (1000..2000).map(|number| number.to_string()).collect();
    let keys = |value| {
        names
            .iter()
            .map(|name| (name.as_str(), value))
            .collect::<Vec<_>>()
    };
    let agent = with_keys(&keys("old"));
    let dir = temp_dir();
    let disk = LoopDisk::make(dir.path(), 64).expect("root");
    let folder = disk.mount.join("etc");
    sync_once(&agent, 0, &folder, &[]);
    push(agent.http, "", &keys("new")).unwrap();
    let words = [
        "sync",
        "-once",
        "-prefix=app/",
        &format!("-folder={}", folder.display()),
    ];
    let mut sync = spawn(agent.http, &words);
    while read(&folder.join("1000")) == "old" && sync.check_running().is_ok() {}
    sync.kill();
    // The renames so far reach the disk.
    fs::File::open(&folder).unwrap().sync_all().unwrap();
    disk.cut();
    disk.unmount().and_then(|()| disk.mount()).expect("root");
    agent.process.kill();
    run(agent.http, 1, &words);
    let first = read(&folder.join("1000"));
    assert!(["old", "new"].contains(&first.as_str()), "{first:?}");
    for name in &names {
        assert_eq!(read(&folder.join(name)), first, "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn process_1_reaps_orphans_and_passes_signals_and_the_exit_code_on() {
    let agent = with_keys(&[("a", "1")]);
    let script = "orphan=$(sleep 0.1 & echo $!); while kill -0 $orphan; do sleep 0.1; done; \
                  trap 'exit 7' TERM; kill 1; sleep 60 & wait";
    let mut container = command("unshare");
    container
        .args(["--pid", "--kill-child", "--mount-proc"])
        .arg(program_path());
    container.args([
        "run",
        &format!("-http-addr={}", agent.http),
        "-prefix=app/",
        "sh",
        "-c",
        script,
    ]);
    finish(
        Process::spawn("container", &mut container, None).unwrap(),
        7,
    );
}
