//! The commands `lock` and `run` with real programs.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use tribune_os::posix::Pid;
use tribune_os::process::is_running;
use tribune_testkit::{Agent, AgentCommand, Process, Signal, command, wait_until_equal};

use crate::commands::output;
use crate::{program_path, start};

fn hold(agent: &Agent, limit: usize) -> Process {
    let script = "trap 'echo ended; exit' TERM; trap 'echo reloads' USR1; echo holds; \
        for _ in $(seq 600); do sleep 0.1; done";
    let mut lock = command(program_path());
    lock.args([
        "lock",
        &format!("-n={limit}"),
        &format!("-http-addr={}", agent.http),
        "job",
        script,
    ]);
    let mut holder = Process::spawn("lock", lock.env("SHELL", "sh"), None).expect("it starts");
    holder.wait_for_log("holds").expect("the lock");
    holder
}

#[test]
fn holders_are_limited_get_signals_and_leave_nothing_behind() {
    let agent = start(&AgentCommand::dev(program_path()));
    for limit in [1, 2] {
        let holders: Vec<_> = (0..limit).map(|_| hold(&agent, limit)).collect();
        let another = |wait: &str| {
            output(
                &agent,
                &format!("lock -n={limit} -timeout={wait} job echo -h"),
            )
        };
        assert_eq!(another("1s"), None);
        for mut holder in holders {
            holder.signal(Signal::TSTP).unwrap();
            holder.signal(Signal::USR1).unwrap();
            holder.wait_for_log("reloads").unwrap();
            holder.signal(Signal::TERM).unwrap();
            assert!(holder.wait().unwrap().success() && holder.log().contains("ended"));
        }
        assert_eq!(another("10s").as_deref(), Some("-h\n"));
        assert_eq!(agent.get("/v1/session/list").unwrap().trim(), "[]");
        assert_eq!(output(&agent, "kv get -keys job/").as_deref(), Some(""));
    }
}

#[test]
fn a_lost_lock_ends_the_program() {
    let agent = start(&AgentCommand::dev(program_path()));
    for limit in [1, 2] {
        let mut holder = hold(&agent, limit);
        output(&agent, "kv delete job/.lock").unwrap();
        assert_eq!(holder.wait().unwrap().code(), Some(1));
        assert!(holder.log().contains("Lock lost"));
    }
}

/// A program that starts a child, and exits on SIGTERM. The child then shows the lock.
fn with_slow_child(agent: &Agent) -> String {
    let show = format!(
        "{} kv get -http-addr={} -detailed",
        program_path().display(),
        agent.http
    );
    format!(
        "(trap 'sleep 0.5; {show} job/.lock; exit' TERM; echo holds; \
         for _ in $(seq 600); do sleep 0.1; done) & wait"
    )
}

#[test]
fn the_lock_is_held_until_the_children_of_the_program_have_ended() {
    let agent = start(&AgentCommand::dev(program_path()));
    let mut lock = command(program_path());
    lock.args([
        "lock",
        &format!("-http-addr={}", agent.http),
        "job",
        &with_slow_child(&agent),
    ]);
    let mut holder = Process::spawn("lock", lock.env("SHELL", "sh"), None).expect("it starts");
    holder.wait_for_log("holds").unwrap();
    let session = output(&agent, "kv get -detailed job/.lock").unwrap();
    let session = session
        .lines()
        .find(|line| line.starts_with("Session"))
        .unwrap();
    holder.signal(Signal::TERM).unwrap();
    holder.wait().unwrap();
    assert!(holder.log().contains(session), "{}", holder.log());
}

/// A program that ends at SIGTERM, and does not pass it on to its worker in another group.
const IN_OTHER_GROUP: [&str; 4] = ["bash", "-c", r#"set -m; sh -c "$1" & wait"#, "bash"];

#[test]
#[cfg_attr(tribune_portable, ignore = "needs the list of processes")]
fn a_lost_lock_ends_a_worker_in_another_process_group() {
    let agent = start(&AgentCommand::dev(program_path()));
    let worker = "trap 'echo refuses' TERM; echo worker=$$ holds; \
        for _ in $(seq 600); do sleep 0.1; done";
    let mut lock = command(program_path());
    lock.args([
        "lock",
        &format!("-http-addr={}", agent.http),
        "-shell=false",
        "job",
    ]);
    let mut holder = Process::spawn("lock", lock.args(IN_OTHER_GROUP).arg(worker), None).unwrap();
    holder.wait_for_log("holds").unwrap();
    output(&agent, "kv delete job/.lock").unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(1));
    let log = holder.log();
    let id = log
        .split_whitespace()
        .find_map(|word| word.strip_prefix("worker="))
        .unwrap();
    assert!(
        !is_running(Pid::from_raw(id.parse().unwrap()).unwrap()),
        "{log}"
    );
    assert_eq!(log.matches("refuses").count(), 1, "{log}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs the list of processes")]
fn run_restarts_only_after_a_worker_in_another_process_group_has_ended() {
    let agent = start(&AgentCommand::dev(program_path()));
    output(&agent, "kv put app/copy old").unwrap();
    let worker = "trap 'sleep 0.3; echo $COPY ends; exit' TERM; echo $COPY starts; \
        for _ in $(seq 600); do sleep 0.1; done";
    let mut run = command(program_path());
    run.args([
        "run",
        &format!("-http-addr={}", agent.http),
        "-prefix=app/",
        "--",
    ]);
    let mut runner = Process::spawn("run", run.args(IN_OTHER_GROUP).arg(worker), None).unwrap();
    runner.wait_for_log("old starts").unwrap();
    output(&agent, "kv put app/copy new").unwrap();
    runner.wait_for_log("new starts").unwrap();
    runner.signal(Signal::TERM).unwrap();
    runner.wait().unwrap();
    let log = runner.log();
    let steps = log
        .lines()
        .filter(|line| line.ends_with(" starts") || line.ends_with(" ends"));
    assert_eq!(
        Vec::from_iter(steps),
        ["old starts", "old ends", "new starts", "new ends"]
    );
}

/// Runs a script on a new terminal, with pipes for the keyboard and the screen.
pub fn on_terminal(shell: &str, line: &str) -> Child {
    let version = command("script").arg("--version").output().expect("script");
    let mut script = command("env");
    if version.status.success() {
        // A test that runs as a background job ignores Ctrl-C, and its children would inherit that.
        script.arg("--default-signal=INT,QUIT");
        script.args(["script", "-qec", line, "/dev/null"]);
        script.env("SHELL", shell);
    } else {
        // The `script` of a Mac has no long options, and takes the command after the file.
        script.args(["script", "-q", "/dev/null", shell, "-c", line]);
    }
    script
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("script")
}

#[test]
#[ignore = "needs script"]
fn ctrl_c_stops_the_script_around_a_program_but_an_exit_code_does_not() {
    let agent = start(&AgentCommand::dev(program_path()));
    // Bash is the `sh` of a Mac. With the Linux form, it continues after the ordinary exit.
    let shell = if cfg!(tribune_portable) {
        "/bin/bash"
    } else {
        "/bin/dash"
    };
    let tribune = program_path().display().to_string();
    let address = format!("-http-addr={}", agent.http);
    let lock = format!("{tribune} lock {address} -shell=false -pass-stdin job");
    for start in [lock, format!("{tribune} run {address} -prefix=app/ --")] {
        let program = "read a; echo reads-$a; read b";
        let line = format!("{start} sh -c 'exit 130'; {start} sh -c '{program}'; echo next-step");
        let mut script = on_terminal(shell, &line);
        let mut keyboard = script.stdin.take().unwrap();
        let mut screen = BufReader::new(script.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        keyboard.write_all(b"one\n").unwrap();
        assert!(screen.any(|line| line.contains("reads-one")), "{line}");
        keyboard.write_all(b"\x03").unwrap();
        assert!(!screen.any(|line| line.contains("next-step")), "{line}");
        script.wait().unwrap();
        assert!(
            output(&agent, "lock -timeout=10s job true").is_some(),
            "the lock is free"
        );
    }
}

#[test]
#[ignore = "needs script"]
fn after_ctrl_c_the_lock_is_held_until_the_workers_have_ended() {
    let agent = start(&AgentCommand::dev(program_path()));
    let tribune = program_path().display().to_string();
    let address = agent.http;
    // A job in the background ignores Ctrl-C. This one shows the lock after its shell has ended.
    let program = format!(
        "(echo holds; while kill -0 $$; do sleep 0.05; done; sleep 0.3; \
         {tribune} kv get -http-addr={address} -detailed job/.lock) & wait"
    );
    let lock = format!("{tribune} lock -http-addr={address} -shell=false -pass-stdin job");
    // Either of the two processes may see the signal first.
    for _ in 0..5 {
        let mut script = on_terminal("/bin/sh", &format!("exec {lock} sh -c '{program}'"));
        let mut keyboard = script.stdin.take().unwrap();
        let mut screen = BufReader::new(script.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        assert!(screen.any(|line| line.contains("holds")));
        keyboard.write_all(b"\x03").unwrap();
        let session = screen
            .find(|line| line.starts_with("Session"))
            .expect("the worker's output");
        assert!(!session.trim_end().ends_with('-'), "{session}");
        script.wait().unwrap();
    }
}

/// A line for a shell with job control. The worker runs in a process group of its own.
fn lock_with_worker(agent: &Agent, worker: &str) -> String {
    let tribune = program_path().display().to_string();
    let lock = format!(
        "{tribune} lock -http-addr={} -shell=false -pass-stdin job",
        agent.http
    );
    let regroup = r#"perl -e "setpgrp; exec @ARGV""#;
    format!(r#"set -m; {lock} sh -c '{regroup} sh -c "$0" & wait' '{worker}'"#)
}

#[test]
#[ignore = "needs script and perl"]
fn ctrl_z_stops_a_worker_in_another_process_group_until_fg() {
    let agent = start(&AgentCommand::dev(program_path()));
    // The worker traps USR1, because `lock` also sends CONT when it first lends the terminal.
    let worker = r#"trap "echo continues; exit" USR1; echo worker=$$; \
        for _ in $(seq 600); do sleep 0.1; done"#;
    let line = format!(
        "{}; echo suspended; read a; fg >/dev/null",
        lock_with_worker(&agent, worker)
    );
    let mut script = on_terminal("/bin/bash", &line);
    let mut keyboard = script.stdin.take().unwrap();
    let mut screen = BufReader::new(script.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let id = screen
        .find_map(|line| Some(line.strip_prefix("worker=")?.trim().to_owned()))
        .unwrap();
    keyboard.write_all(b"\x1a").unwrap();
    assert!(screen.any(|line| line.trim_end().ends_with("suspended")));
    let state = || {
        command("ps")
            .args(["-o", "state=", "-p", &id])
            .output()
            .unwrap()
            .stdout
    };
    wait_until_equal("the worker's state", &Some(b'T'), || {
        Ok(state().first().copied())
    })
    .unwrap();
    // The worker can handle this signal only after `fg` has continued it.
    assert!(
        command("kill")
            .args(["-USR1", &id])
            .status()
            .unwrap()
            .success()
    );
    keyboard.write_all(b"\n").unwrap();
    assert!(screen.any(|line| line.trim_end() == "continues"));
    script.wait().unwrap();
}

#[test]
#[ignore = "needs script and perl"]
fn after_ctrl_c_the_lock_is_held_for_a_worker_in_another_process_group() {
    let agent = start(&AgentCommand::dev(program_path()));
    let show = format!(
        "{} kv get -http-addr={} -detailed",
        program_path().display(),
        agent.http
    );
    let worker = format!(
        "sleep 1; echo holds; while kill -0 $PPID; do sleep 0.05; done; sleep 0.3; {show} job/.lock"
    );
    let mut script = on_terminal("/bin/bash", &lock_with_worker(&agent, &worker));
    let mut keyboard = script.stdin.take().unwrap();
    let mut screen = BufReader::new(script.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(screen.any(|line| line.contains("holds")));
    keyboard.write_all(b"\x03").unwrap();
    let session = screen
        .find(|line| line.starts_with("Session"))
        .expect("the worker's output");
    assert!(!session.trim_end().ends_with('-'), "{session}");
    script.wait().unwrap();
}

#[test]
#[ignore = "needs script"]
fn a_program_reads_the_terminal_and_gives_it_back() {
    let agent = start(&AgentCommand::dev(program_path()));
    let lock = format!(
        "{} lock -http-addr={} -pass-stdin",
        program_path().display(),
        agent.http
    );
    let line = format!("{lock} job 'read a; echo program-$a'; read b; echo shell-$b");
    let mut script = on_terminal("/bin/sh", &line);
    let mut keyboard = script.stdin.take().unwrap();
    keyboard.write_all(b"one\ntwo\n").unwrap();
    let screen = String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap();
    assert!(
        screen.contains("program-one") && screen.contains("shell-two"),
        "{screen}"
    );
}
