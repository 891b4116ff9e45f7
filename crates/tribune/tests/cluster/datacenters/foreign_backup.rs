//! A restore of the backup of another datacenter.

use std::io::Write as _;
use std::process::Stdio;

use super::plain::PlainSites;
use super::*;
use crate::kv::assert_has;

const WARNING: &str = r#"another datacenter, "west", which is running"#;

/// Runs a shell command on a terminal, and types a line. Returns its success and its output.
fn on_terminal(folder: &Path, line: &str, typed: &str) -> (bool, String) {
    let mut script = command("script");
    script
        .args(["-qec", line, "/dev/null"])
        .env("SHELL", "/bin/sh")
        .current_dir(folder);
    let mut child = script
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("script");
    let mut input = child.stdin.take().expect("its input");
    writeln!(input, "{typed}").expect("it reads");
    let output = child.wait_with_output().expect("its end");
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    )
}

#[test]
#[ignore = "needs script"]
fn a_restore_warns_of_the_backup_of_a_running_datacenter_and_asks_on_a_terminal() {
    let (sites, east) = PlainSites::start();
    let west = sites.west("west-1").start().unwrap();
    eventually(east.http, "", "PUT", "/v1/kv/a?dc=west", "west");
    await_text(west.http, "", "/v1/catalog/service/consul", "west-1");
    sites.command(&west, "snapshot save", "west.snap").unwrap();
    let folder = sites.folder.path();
    let program = program_path();
    let restore = format!(
        "{} snapshot restore -http-addr={}",
        program.display(),
        east.http
    );
    let through_pipe = format!("mkfifo pipe; cat west.snap > pipe & {restore} pipe");
    for (line, typed, asks, expected) in [
        (format!("{restore} west.snap"), "n", true, "east"),
        (format!("{restore} -prefix=a west.snap"), "", true, "east"),
        (through_pipe, "y", true, "west"),
        (format!("{restore} -yes west.snap"), "n", false, "west"),
        (
            format!("{restore} west.snap < /dev/null"),
            "n",
            false,
            "west",
        ),
    ] {
        east.put("/v1/kv/a", "east").unwrap();
        let (has_succeeded, output) = on_terminal(folder, &line, typed);
        assert_eq!(output.matches("Warning").count(), 1, "{output}");
        assert_has(&output, WARNING);
        assert_eq!(
            (output.contains("[y/N]"), has_succeeded),
            (asks, expected == "west"),
            "{output}"
        );
        assert_eq!(east.get("/v1/kv/a?raw").unwrap(), expected, "{line}");
    }
    let (has_succeeded, output) = on_terminal(
        folder,
        &format!("{restore} -datacenter=west west.snap"),
        "n",
    );
    assert!(has_succeeded && !output.contains("Warning"), "{output}");

    let archive = std::fs::read(folder.join("west.snap")).unwrap();
    let header = |route: &str| {
        let answer = east
            .connect()
            .unwrap()
            .send("PUT", route, &archive)
            .unwrap();
        answer.good().unwrap();
        answer.header("X-Tribune-Warning").map(str::to_owned)
    };
    for route in [
        "/v1/snapshot",
        "/v1/snapshot/keys?prefix=a",
        "/v1/dry-run/snapshot",
    ] {
        assert_has(
            &header(route).expect(route),
            r#"datacenter "west", which is running"#,
        );
    }
    assert_eq!(header("/v1/snapshot?dc=west"), None);

    sites.command(&west, "leave", "").unwrap();
    await_text(east.http, "", "/v1/catalog/datacenters", r#"["east"]"#);
    assert_eq!(header("/v1/snapshot"), None);
    assert!(on_terminal(folder, &format!("{restore} west.snap"), "n").0);
}
