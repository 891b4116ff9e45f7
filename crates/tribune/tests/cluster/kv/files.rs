//! Pushes reach the files of nodes whole, or the nodes say why not.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use serde_json::json;
use tribune_testkit::{Agent, wait_until};

use super::{Fleet, assert_has, await_states, column, get, push, read, run};
use crate::support::write_history::StopOnDrop;

const NODES: [&str; 3] = ["a", "b", "c"];

#[test]
fn nodes_end_with_the_newest_files_and_see_no_mixture_while_servers_are_killed() {
    let mut fleet = Fleet::start(3, "");
    let http = fleet.add(&NODES.map(|name| fleet.syncing(name, &fleet.recorder(name))));
    let await_more = |fleet: &Fleet| {
        for (name, before) in NODES.map(|name| (name, fleet.seen(name).len())) {
            let look = || {
                ensure!(fleet.seen(name).len() >= before + 3, "{name} gets nothing");
                Ok(())
            };
            wait_until("updates", look).expect("in time");
        }
    };
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            for number in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let value = format!("{number:08}\n");
                // A push may fail while its server dies.
                let _ = push(http, "", &[("one", &value), ("two", &value)]);
            }
        });
        for server in 0..3 {
            await_more(&fleet);
            fleet.servers.remove(server).process.kill();
            await_more(&fleet);
            fleet
                .servers
                .insert(server, fleet.commands[server].start().expect("it starts"));
        }
    });
    let source = fleet.source(&[("one", "last\n"), ("two", "last\n")]);
    await_states(http, "", &["current"; 3]);
    let output = run(http, 0, &["kv push", "-yes", "-wait", "app/", &source]);
    assert_has(&output, "3 of 3 nodes have it");
    for name in NODES {
        let seen = fleet.seen(name);
        assert_eq!(seen.last().expect("an update"), "last last");
        for line in &seen {
            assert!(
                line.split_once(' ').is_some_and(|(a, b)| a == b),
                "{name} saw {line:?}"
            );
        }
        assert_eq!(
            seen.windows(2).find(|two| two[0] > two[1]),
            None,
            "{name} went back"
        );
    }
}

/// A file system of 64 KiB in memory.
struct TinyDisk(PathBuf);

impl TinyDisk {
    fn mount(path: PathBuf) -> Option<TinyDisk> {
        fs::create_dir(&path).ok()?;
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=64k", "tmpfs"])
            .arg(&path);
        mount.status().ok()?.success().then(|| TinyDisk(path))
    }
}

impl Drop for TinyDisk {
    fn drop(&mut self) {
        // A busy disk needs `--lazy`, which fails where procfs is hidden.
        let script = r#"umount "$0" || umount --lazy "$0""#;
        let _ = Command::new("sh")
            .args(["-c", script])
            .arg(&self.0)
            .status();
    }
}

#[test]
#[ignore = "needs root"]
fn nodes_that_refuse_are_named_with_their_reasons_and_keep_their_files() {
    let mut fleet = Fleet::start(1, "");
    let _disk = TinyDisk::mount(fleet.path("full")).expect("root may mount a tmpfs");
    let script = r#"if grep -q new "$0/one"; then echo "line 1 is wrong"; exit 3; fi"#;
    let http = fleet.add(&[
        fleet.syncing("good", ""),
        fleet.syncing(
            "checked",
            &format!(r#"check = ["sh", "-c", {script:?}, "{{}}"]"#),
        ),
        fleet.syncing("full", ""),
        fleet.syncing("locked", "").obey_file_modes(),
    ]);
    push(http, "", &[("one", "old"), ("two", "old")]).expect("a push");
    await_states(http, "", &["current"; 4]);

    let set_mode = |mode| fs::set_permissions(fleet.path("locked"), Permissions::from_mode(mode));
    set_mode(0o555).expect("a mode");
    // The first file has room on the small disk, and the second has none.
    let source = fleet.source(&[("one", "new"), ("two", &"x".repeat(100 << 10))]);
    let output = run(http, 2, &["kv push", "-yes", "-wait", "app/", &source]);
    assert_has(&output, "1 of 4 nodes have it");
    for (name, reason) in [
        ("checked", "line 1 is wrong"),
        ("full", "no space left"),
        ("locked", "permission denied"),
    ] {
        let line = output
            .lines()
            .find(|line| line.starts_with(name))
            .expect(&output);
        assert_has(line, "failed");
        assert_has(&line.to_lowercase(), reason);
        assert_eq!(
            ["one", "two"].map(|file| read(&fleet.path(name).join(file))),
            ["old"; 2]
        );
    }
    assert_eq!(read(&fleet.path("good/one")), "new");

    // A node tries again by itself, and an undo fixes the others.
    set_mode(0o755).expect("a mode");
    await_states(http, "", &["failed", "failed", "current", "current"]);
    assert_has(
        &run(http, 0, &["kv undo", "-yes", "-wait", "app/"]),
        "4 of 4 nodes have it",
    );
    assert_eq!(read(&fleet.path("locked/one")), "old");
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_push_of_several_mib_through_a_client_agent_has_one_index() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.syncing("a", "")]);
    await_states(http, "", &["current"]);
    let files: Vec<_> = (10..22)
        .map(|it| (it.to_string(), it.to_string().repeat(250_000)))
        .collect();
    let files: Vec<_> = files
        .iter()
        .map(|(name, content)| (&**name, &**content))
        .collect();
    let source = fleet.source(&files);
    assert_has(
        &run(http, 0, &["kv push", "-yes", "-wait", "app/", &source]),
        "1 of 1 node has it",
    );
    for (name, content) in &files {
        assert!(
            read(&fleet.path("a").join(name)) == *content,
            "{name} differs"
        );
    }
    let indexes = column(&get(http, "/v1/kv/app/?history&values=false"), "Index");
    assert_eq!(indexes, vec![indexes[0].clone(); files.len()]);

    // One value above the limit refuses the whole push.
    fleet.source(&[("10", "small"), ("huge", &"x".repeat(600_000))]);
    assert_has(
        &run(http, 1, &["kv push", "-yes", "app/", &source]),
        "\"app/huge\" has 600000",
    );
    let newest = get(http, "/v1/kv/app/?history&values=false&limit=1");
    assert_eq!(newest[0]["Index"], json!(indexes[0]));
}

#[test]
fn push_and_pull_refuse_links() {
    let fleet = Fleet::start(1, "");
    let Agent { http, .. } = fleet.servers[0];
    push(http, "", &[("file", "new"), ("folder/file", "new")]).expect("a push");
    let outside = PathBuf::from(fleet.source(&[("file", "old")]));
    let inside = fleet.path("in");
    let shown = fleet.path("in").display().to_string();
    fs::create_dir(&inside).expect("a folder");
    for (name, target) in [("file", outside.join("file")), ("folder", outside.clone())] {
        symlink(target, inside.join(name)).expect("a link");
        for command in ["kv pull", "kv push"] {
            let output = run(http, 1, &[command, "-yes", "app/", &shown]);
            assert_has(&output, &format!("in/{name}: links are refused"));
        }
        assert_eq!(read(&outside.join("file")), "old");
        fs::remove_file(inside.join(name)).expect("it is there");
    }
    run(http, 0, &["kv pull", "-yes", "app/", &shown]);
    assert_eq!(
        ["file", "folder/file"].map(|name| read(&inside.join(name))),
        ["new"; 2]
    );
}

#[test]
fn sync_deletes_no_file_of_a_refused_key_or_of_another_prefix() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let folder = fleet.path("etc");
    let sync = |code, flag: &str| {
        let folder = format!("-folder={}", folder.display());
        run(
            http,
            code,
            &["sync", "-once", "-prefix=app/", &folder, flag],
        )
    };
    push(http, "", &[("port", "80")]).expect("a push");
    sync(0, "-check=true");
    fs::write(folder.join("own"), "by hand").expect("a file");
    push(http, "", &[("own", "from a key")]).expect("a push");
    sync(1, "-check=false");
    run(http, 0, &["kv undo", "-yes", "app/"]);
    sync(0, "-check=true");
    assert_has(
        &sync(1, "-prefix=typo/"),
        "holds the files of the prefix \"app/\"",
    );
    assert_eq!(
        [read(&folder.join("own")), read(&folder.join("port"))],
        ["by hand", "80"]
    );
}
