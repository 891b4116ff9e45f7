//! Scheduled backups that fail: the agent goes on, says so, and leaves nothing incomplete.

use std::fs;
use std::path::Path;
use std::process::Command;

use tribune_os::posix::{Pid, test_kill_process};
use tribune_testkit::{Agent, AgentCommand, wait_until, wait_until_equal};

use crate::commands::output;
use crate::{program, program_path, server, start, stop, temp_dir};

fn agent(settings: &str) -> Agent {
    start(
        &AgentCommand::dev(program_path())
            .config(&format!("backup {{ interval = \"1s\" {settings} }}")),
    )
}

fn with_script(script: &str) -> Agent {
    agent(&format!(
        "timeout = \"5s\" command = [\"sh\", \"-c\", {script:?}]"
    ))
}

fn wait_for_status(agent: &Agent, text: &str) {
    let found = wait_until(text, || {
        let status = agent.get("/v1/operator/backup")?;
        anyhow::ensure!(status.contains(text), "{status}");
        Ok(())
    });
    found.expect("in time");
    agent.put("/v1/kv/goes-on", text).expect("a write");
}

#[test]
fn without_a_schedule_the_command_explains_how_to_add_one() {
    let agent = start(&AgentCommand::dev(program_path()));
    let done = program(&["operator", "backup"])
        .env("CONSUL_HTTP_ADDR", agent.http.to_string())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&done.stdout);
    assert_eq!(done.status.code(), Some(2), "{text}");
    assert!(text.starts_with("No backups are scheduled.\n"), "{text}");
    assert!(text.contains("backup {"), "{text}");
    assert!(!text.contains("version"), "{text}");
}

#[test]
fn a_directory_that_disappears_is_reported_until_it_is_back() {
    let folder = temp_dir();
    let path = folder.path().join("backups");
    let mut agent = agent(&format!("directory = {path:?}"));
    wait_for_status(&agent, ".snap");
    fs::rename(&path, folder.path().join("gone")).unwrap();
    wait_for_status(&agent, "No such file");
    agent.process.wait_for_log("the backup is late").unwrap();
    assert!(
        agent
            .get("/v1/agent/metrics")
            .unwrap()
            .contains("backup.last_success")
    );
    assert!(
        output(&agent, "operator autopilot state")
            .unwrap()
            .contains("Last Backup:")
    );
    fs::create_dir(&path).unwrap();
    wait_for_status(&agent, r#""Error": """#);
}

#[test]
fn a_new_leader_whose_backups_are_off_attends_to_the_earlier_schedule() {
    let folder = temp_dir();
    let command = server(folder.path());
    let with = |settings: &str| start(&command.clone().config(&format!("backup {{ {settings} }}")));
    let first = with(&format!(
        "interval = \"1s\" directory = {:?}",
        folder.path().join("backups")
    ));
    wait_for_status(&first, ".snap");
    stop(first);
    let mut without_block = start(&command);
    without_block
        .process
        .wait_for_log("the backup is late")
        .unwrap();
    let is_listed = || {
        Ok(without_block
            .get("/v1/status/problems")?
            .contains("backup-late"))
    };
    wait_until_equal("the problem", &true, is_listed).unwrap();
    stop(without_block);
    wait_for_status(&with("interval = \"0s\""), "null");
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_up_keeps_no_incomplete_file() {
    struct Mount<'a>(&'a Path);
    impl Drop for Mount<'_> {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg("-l").arg(self.0).status();
        }
    }
    let folder = temp_dir();
    let disk = Mount(folder.path());
    let mut mount = Command::new("mount");
    mount
        .args(["-t", "tmpfs", "-o", "size=32k", "tmpfs"])
        .arg(disk.0);
    assert!(mount.status().unwrap().success());
    let agent = agent(&format!("directory = {:?} keep = 1", disk.0));
    wait_for_status(&agent, ".snap");
    agent
        .put(
            "/v1/kv/long",
            &(0..90_000).map(|n| n.to_string()).collect::<String>(),
        )
        .unwrap();
    wait_for_status(&agent, "No space left");
    wait_until_equal("only the last backup", &1, || {
        Ok(fs::read_dir(disk.0)?.count())
    })
    .unwrap();
}

#[test]
fn a_command_counts_only_if_it_reads_everything_and_succeeds() {
    for (script, status) in [
        ("cat > /dev/null", ".snap"),
        ("exit 3", "exit status: 3"),
        ("true", "before it read"),
    ] {
        wait_for_status(&with_script(script), status);
    }
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs /dev/stdin, which Linux lacks without procfs"
)]
fn a_command_reads_a_whole_snapshot() {
    let script = format!("{} snapshot inspect /dev/stdin", program_path().display());
    wait_for_status(&with_script(&script), ".snap");
}

#[test]
fn a_command_that_hangs_is_killed() {
    let folder = temp_dir();
    let file = folder.path().join("ids");
    let agent = with_script(&format!("echo $$ >> {}; exec sleep 60", file.display()));
    wait_for_status(&agent, "backup.timeout");
    let first = fs::read_to_string(file)
        .unwrap()
        .lines()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let first = Pid::from_raw(first).unwrap();
    wait_until_equal("its end", &false, || Ok(test_kill_process(first).is_ok())).unwrap();
}
