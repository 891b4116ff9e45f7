//! What commands tell an operator about a real server.

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};

use tribune_os::posix::Pid;
use tribune_os::process::is_running;
use tribune_testkit::{Agent, AgentCommand, Process, Signal, command, wait_until_equal};

use crate::locks::lock_and_run::on_terminal;
use crate::{program, program_path, server, start, temp_dir};

/// The output of a command; none if it fails.
pub fn output(agent: &Agent, line: &str) -> Option<String> {
    let mut command = program(&line.split(' ').collect::<Vec<_>>());
    let done = command
        .env("CONSUL_HTTP_ADDR", agent.http.to_string())
        .output()
        .expect("it runs");
    done.status
        .success()
        .then(|| String::from_utf8_lossy(&done.stdout).into_owned())
}

#[test]
fn a_feature_gate_changes_unless_its_index_is_old() {
    let dir = temp_dir();
    let agent = start(&server(dir.path()));
    let gate = || output(&agent, "operator feature get consul-ai");
    wait_until_equal("the gates", &true, || Ok(gate().is_some())).expect("the first settings");
    let before = gate();
    assert_eq!(
        output(&agent, "operator feature set -cas=1 consul-ai enabled"),
        None
    );
    assert_eq!(gate(), before);
    let after = output(&agent, "operator feature set consul-ai enabled");
    assert_ne!(after, before);
    assert_eq!(gate(), after);
    assert!(
        output(&agent, "operator feature list")
            .expect("a list")
            .contains("localized-dns")
    );
    assert_eq!(output(&agent, "operator feature get unknown"), None);
}

#[test]
fn a_variable_that_is_not_utf8_is_passed_on_exactly_or_refused() {
    let dir = temp_dir();
    let agent = start(&server(dir.path()));
    let run = |variable: &str, words: &[&str]| {
        let mut command = program(words);
        command
            .env("CONSUL_HTTP_ADDR", agent.http.to_string())
            .env("SHELL", "sh");
        command.env(variable, OsStr::from_bytes(b"caf\xe9"));
        command.stderr(Stdio::piped()).output().expect("it runs")
    };
    let refused = run("CONSUL_HTTP_TOKEN", &["members"]);
    assert_eq!(
        refused.stderr,
        b"the variable CONSUL_HTTP_TOKEN is not valid UTF-8\n"
    );
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        run("CONSUL_HTTP_TOKEN", &["members", "-token=other"])
            .status
            .success()
    );
    assert_eq!(
        run("PLACE", &["lock", "job", "printf %s \"$PLACE\""]).stdout,
        b"caf\xe9"
    );
}

#[test]
fn info_shows_the_newest_snapshot() {
    let dir = temp_dir();
    let agent = start(&server(dir.path()).config("raft_snapshot_threshold = 2"));
    let has_one = |text: String| text.contains("last_snapshot_term = 1");
    let shown = || Ok(output(&agent, "info").is_some_and(has_one));
    wait_until_equal("a snapshot", &true, shown).expect("its term");
    assert!(
        !output(&agent, "info")
            .expect("a list")
            .contains("last_snapshot_index = 0")
    );
}

#[test]
fn an_agent_without_arguments_says_how_to_start() {
    let done = program(&["agent"])
        .stderr(Stdio::piped())
        .output()
        .expect("it runs");
    assert!(!done.status.success());
    assert!(String::from_utf8_lossy(&done.stderr).contains("-dev"));
}

#[test]
fn a_debug_archive_has_profiles_and_no_secrets() {
    const KEY: &str = "c2VjcmV0LXNlY3JldC0xNg==";
    let dir = temp_dir();
    let config = r#"enable_debug = true
        backup { interval = "1s" command = ["sh", "-c", "echo KEY; false"] }
        check { name = "c" http = "http://u:KEY@127.0.0.1:1/?KEY" body = "KEY" interval = "1s" }
        watches = [{ type = "nodes", args = ["true", "KEY"] }]"#
        .replace("KEY", KEY);
    let agent = server(&dir.path().join("data"))
        .config(&config)
        .arg(format!("-encrypt={KEY}"));
    let agent = start(&agent);
    let name = dir.path().join("debug").display().to_string();
    let mut client = agent.connect().unwrap();
    let mut write_secret = || client.send("PUT", "/v1/kv/a", KEY.as_bytes()).unwrap();
    let profile = std::thread::scope(|scope| {
        let profile = scope.spawn(|| agent.get("/debug/pprof/profile?seconds=3&debug=1"));
        // Only a busy agent has stacks to sample.
        while !profile.is_finished() {
            write_secret();
        }
        profile.join().unwrap().unwrap()
    });
    let expected = if cfg!(tribune_portable) {
        "stacks are not available"
    } else {
        "tribune_"
    };
    assert!(
        profile.contains(expected) && !profile.contains("take_sample"),
        "{profile}"
    );
    assert!(
        agent
            .get("/debug/pprof/heap?debug=1")
            .unwrap()
            .contains("keys < tables")
    );
    let mut command = program(&["debug", "-duration=10s", "-output", &name]);
    command
        .env("CONSUL_HTTP_ADDR", agent.http.to_string())
        .stderr(Stdio::piped());
    let done = std::thread::scope(|scope| {
        let debug = scope.spawn(|| command.output());
        // The log in the archive needs requests, but not as many as the agent can serve.
        let has_ended = || {
            write_secret();
            Ok(debug.is_finished())
        };
        wait_until_equal("the end of the capture", &true, has_ended).expect("in time");
        debug.join().unwrap().expect("it runs")
    });
    // The command succeeds with an incomplete archive too, and then says what is missing.
    let complaints = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{complaints}");
    let mut unpack = Command::new("gzip");
    let content = unpack
        .args(["-dc", &format!("{name}.tar.gz")])
        .output()
        .unwrap()
        .stdout;
    let content = agent.get("/debug/pprof/cmdline").unwrap() + &String::from_utf8_lossy(&content);
    for part in [
        "-encrypt",
        "DebugConfig",
        "Request finished",
        "Gauges",
        "output=hidden",
        "profile.prof",
    ] {
        assert!(content.contains(part), "{part} is missing: {complaints}");
    }
    assert!(!content.contains(KEY));
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs /dev/full")]
fn output_to_a_full_disk_is_an_error() {
    let full = std::fs::File::create("/dev/full").unwrap();
    let done = program(&["keygen"])
        .stdout(full)
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    assert!(!done.status.success());
    assert!(String::from_utf8_lossy(&done.stderr).contains("no space left"));
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = r#"eval "$("$0" completion bash)"; COMP_WORDS=(tribune "$@"); COMP_CWORD=$#
        _tribune tribune "${!#}"; echo "${COMPREPLY[*]}""#;
    for (line, next) in [
        ("sn", "snapshot"),
        ("kv e", "export"),
        ("snapshot save -stale -f", "-format"),
    ] {
        let mut bash = Command::new("bash");
        let done = bash
            .args(["-c", script])
            .arg(crate::program_path())
            .args(line.split(' '))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&done.stdout).trim(), next);
    }
}

/// `watch` is a command that starts Tribune and has no arguments for it yet.
fn spawn_watch(mut watch: Command, agent: &Agent, handler: &str) -> Process {
    let address = format!("-http-addr={}", agent.http);
    watch.args(["watch", &address, "-type=key", "-key=absent", handler]);
    Process::spawn("watch", watch.env("SHELL", "sh"), None).expect("it starts")
}

#[test]
fn watch_gives_the_value_to_its_handler_and_exits_when_that_fails() {
    let agent = start(&AgentCommand::dev(program_path()));
    let mut watch = spawn_watch(program(&[]), &agent, "cat; exit 4");
    assert_eq!(watch.wait().unwrap().code(), Some(1));
    assert_eq!(
        watch.log(),
        "null\nError executing handler: exit status 4\n"
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs setsid")]
fn a_signal_to_watch_ends_its_handler_and_the_children_of_that() {
    let agent = start(&AgentCommand::dev(program_path()));
    // Like a service, the command has no terminal, even if the tests run in one.
    let mut detached = command("setsid");
    detached.arg(program_path());
    let mut watch = spawn_watch(
        detached,
        &agent,
        "sh -c 'echo $$ runs; exec sleep 90'; true",
    );
    watch.wait_for_log("runs").unwrap();
    let id = watch.log().split(' ').next().unwrap().parse().unwrap();
    watch.signal(Signal::TERM).unwrap();
    assert!(watch.wait().unwrap().success());
    assert!(!is_running(Pid::from_raw(id).unwrap()));
}

#[test]
#[ignore = "needs script"]
fn the_handler_of_watch_can_prompt_although_the_input_is_redirected() {
    let agent = start(&AgentCommand::dev(program_path()));
    let watch = format!(
        "{} watch -http-addr={}",
        program_path().display(),
        agent.http
    );
    // With SIGTTIN ignored, a handler that may not read the terminal fails instead of hanging.
    let handler = r#"trap "" TTIN; read answer </dev/tty; echo got-$answer; exit 1"#;
    let line = format!("{watch} -type=key -key=absent '{handler}' </dev/null");
    let mut script = on_terminal("/bin/sh", &line);
    let mut keyboard = script.stdin.take().unwrap();
    keyboard.write_all(b"yes\n").unwrap();
    let screen = String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap();
    assert!(screen.contains("got-yes"), "{screen}");
}

#[test]
#[ignore = "needs script"]
fn watch_forwards_an_interrupt_from_a_script_that_runs_in_a_terminal() {
    let agent = start(&AgentCommand::dev(program_path()));
    let watch = format!(
        "{} watch -http-addr={}",
        program_path().display(),
        agent.http
    );
    let handler = r#"trap "echo got-it; exit" INT; kill -INT $PPID; while sleep 0.1; do :; done"#;
    let line = format!("{watch} -type=key -key=absent '{handler}' </dev/null");
    let mut script = on_terminal("/bin/sh", &line);
    let _keyboard = script.stdin.take();
    let screen = String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap();
    assert!(screen.contains("got-it"), "{screen}");
}
