//! The program that runs under a lock. It has a process group of its own, so that signals also
//! reach what a shell has started.

use std::future::pending;
use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until};
use tribune_client::io_text;

use crate::cli::base::signals::Signals;
use crate::cli::base::{Console, Parsed};

/// The time for the program to end after SIGINT or SIGTERM.
///
/// Source: Consul 2.1 documentation, `consul lock`.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);
/// The same after a loss. A holder that is cut off notices it 1.5 s before another may begin.
const LOST_TIME_MAX: Duration = Duration::from_secs(1);
/// How often to check whether the rest of a group has ended.
const GROUP_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    Succeeded,
    Failed(String),
    LockLost,
}

pub(super) fn command(console: &Console, flags: &Parsed, words: &[String]) -> Command {
    let shell = console.variable("SHELL").filter(|shell| !shell.is_empty());
    let with_shell = [shell.unwrap_or("/bin/sh".to_owned()), "-c".to_owned(), words.join(" ")];
    let words =
        if flags.text("shell").is_none() || flags.bool("shell") { &with_shell } else { words };
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env("CONSUL_LOCK_HELD", "true");
    let reads = flags.bool("pass-stdin");
    command.stdin(if reads { Stdio::inherit() } else { Stdio::null() });
    // Only the group in the foreground may read from a terminal.
    if !(reads && std::io::stdin().is_terminal()) {
        command.process_group(0);
    }
    command
}

pub(super) async fn run(
    mut command: Command,
    signals: &mut Signals,
    lost: impl Future<Output = ()>,
) -> End {
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return End::Failed(format!("Error starting handler: {}", io_text(&error))),
    };
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let send = |signal| {
        // It may have ended already.
        let _ = id.map(|id| kill_process_group(id, signal).or_else(|_| kill_process(id, signal)));
    };
    let (mut lost, mut is_lost, mut kill_at) = (pin!(lost), false, None);
    let status = loop {
        let is_overdue = async move {
            if let Some(at) = kill_at { sleep_until(at).await } else { pending().await }
        };
        tokio::select! {
            status = child.wait() => break status,
            signal = signals.next() => {
                send(signal);
                if [Signal::INT, Signal::TERM].contains(&signal) {
                    kill_at.get_or_insert(Instant::now() + STOP_TIME_MAX);
                }
            }
            () = &mut lost, if !is_lost => {
                send(Signal::TERM);
                (is_lost, kill_at) = (true, Some(Instant::now() + LOST_TIME_MAX));
            }
            () = is_overdue => {
                send(Signal::KILL);
                break child.wait().await;
            }
        }
    };
    // A shell ends before the programs that it has started.
    if let Some((id, at)) = id.zip(kill_at) {
        while test_kill_process_group(id).is_ok() && Instant::now() < at {
            sleep(GROUP_INTERVAL).await;
        }
        let _ = kill_process_group(id, Signal::KILL);
    }
    match status {
        _ if is_lost => End::LockLost,
        Ok(status) if status.success() => End::Succeeded,
        Ok(status) => End::Failed(format!("Error running handler: {}", status_text(status))),
        Err(error) => End::Failed(format!("Error running handler: {}", io_text(&error))),
    }
}

fn status_text(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => format!("signal {}", status.signal().unwrap_or_default()),
    }
}
