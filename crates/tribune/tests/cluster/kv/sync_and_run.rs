//! `tribune run` and `tribune sync`.

use tokio::signal::unix::{SignalKind, signal};
use tribune_testkit::Signal;
use tribune_testkit::http::request;

use super::{Fleet, assert_has, await_file, await_states, finish, push, read, run, spawn};

#[test]
fn run_restarts_its_program_at_a_change_and_takes_no_path_from_keys() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let keys = [
        ("db-host", "\u{feff}one\r\n"),
        ("path", "/nowhere"),
        ("ld_example", "/nowhere"),
    ];
    push(http, "", &keys).expect("a push");
    // The program ends with the command, even if that is killed.
    let script = r#"trap 'echo "$DB_HOST ends"; exit 7' TERM
        echo "$DB_HOST begins with [$LD_EXAMPLE] $PATH"
        while kill -0 $PPID; do sleep 0.05; done"#;
    let words = [
        "run",
        "-prefix=app/",
        "-interval=10ms",
        "--",
        "sh",
        "-c",
        script,
    ];
    let mut command = spawn(http, &words);
    let path = std::env::var("PATH").expect("a path");
    command
        .wait_for_log(&format!("one begins with [] {path}\n"))
        .expect("a start");
    assert_has(
        &command.log(),
        "\"app/path\" is ignored without -allow=PATH",
    );
    await_states(http, "", &["current"]);

    let source = fleet.source(&[("db-host", "two")]);
    assert_has(
        &run(http, 0, &["kv push", "-yes", "-wait", "app/", &source]),
        "1 of 1 node",
    );
    command.wait_for_log("two begins").expect("a restart");
    assert_has(&command.log(), "\none ends");

    fleet.source(&[("db-host", "a\0b")]);
    assert_has(
        &run(http, 2, &["kv push", "-yes", "-wait", "app/", &source]),
        "a NUL byte",
    );
    assert!(!command.log().contains("two ends"), "{}", command.log());
    command.signal(Signal::TERM).expect("it runs");
    assert_has(&finish(command, 7), "two ends");
    await_states(http, "", &[]);
}

#[tokio::test]
async fn run_signals_a_change_and_passes_signals_on() {
    // Under `nohup` the shell below would inherit that HUP is ignored, and could not trap it. The
    // children of a process that handles a signal start with its default. Source: execve(2).
    let _handler = signal(SignalKind::hangup()).expect("a handler");
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let script = r#"trap 'echo got HUP' HUP; trap 'echo got USR1' USR1; trap 'exit 0' TERM
        echo begins; while kill -0 $PPID; do sleep 0.05; done"#;
    let words = [
        "run",
        "-prefix=app/",
        "-interval=10ms",
        "-signal=HUP",
        "--",
        "sh",
        "-c",
        script,
    ];
    let mut command = spawn(http, &words);
    command.wait_for_log("begins").expect("a start");
    assert_has(&command.log(), "No key maps to a variable");
    push(http, "", &[("port", "80")]).expect("a push");
    command
        .wait_for_log("got HUP")
        .expect("the signal of the change");
    command.signal(Signal::USR1).expect("it runs");
    command.wait_for_log("got USR1").expect("the signal");
    command.signal(Signal::TERM).expect("it runs");
    assert_eq!(finish(command, 0).matches("begins").count(), 1);
}

#[test]
fn a_wait_names_a_node_whose_report_ends_meanwhile() {
    let mut fleet = Fleet::start(1, "");
    let server = fleet.servers[0].http;
    let http = fleet.add(&[fleet.syncing("a", "")]);
    let report = |ttl: &str| {
        let path = format!("/v1/agent/sync?ttl={ttl}");
        let status = Some(r#"{"Name":"program","Prefix":"app/"}"#);
        request(server, "PUT", &path, &[], status)
            .and_then(|it| it.good())
            .expect("a report");
    };
    report("30s");
    await_states(http, "", &["current", "behind"]);
    report("10s");
    let source = fleet.source(&[("port", "80")]);
    let output = run(
        http,
        2,
        &["kv push", "-yes", "-wait", "-timeout=12s", "app/", &source],
    );
    assert_has(&output, "1 of 2 nodes have it");
}

#[test]
fn sync_and_run_use_the_copy_of_their_agent_while_the_servers_are_down() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.syncing("a", "")]);
    push(http, "", &[("port", "80")]).expect("a push");
    await_states(http, "", &["current"]);
    fleet.servers.clear();

    let folder = format!("-folder={}", fleet.path("once").display());
    run(http, 0, &["sync", "-once", "-prefix=app/", &folder]);
    assert_eq!(read(&fleet.path("once/port")), "80");
    let output = run(
        http,
        0,
        &["run", "-prefix=app/", "--", "sh", "-c", "echo port=$PORT"],
    );
    assert_has(&output, "port=80");

    let _follower = spawn(http, &["sync", "-prefix=app/", &folder]);
    fleet
        .servers
        .push(fleet.commands[0].start().expect("it starts"));
    push(fleet.servers[0].http, "", &[("port", "81")]).expect("a push");
    await_file(&fleet.path("a/port"), "81");
    await_file(&fleet.path("once/port"), "81");
}
