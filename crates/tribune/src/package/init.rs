//! A minimal init process. As process 1 of a container, the program must reap orphaned processes.
//! Reaping in the main process would steal the exit codes that health checks and commands wait for.
//! Process 1 therefore only starts the program again as a child, forwards signals, and reaps.
//!
//! Source: the manual page pid_namespaces(7).

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};
use std::{env, io};

use tokio::signal::unix::{SignalKind, signal};
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::{Signals, exit_code};
use tribune_os::posix::{
    Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, tcsetpgrp, wait,
};
use tribune_os::process::program;

/// If this is process 1, runs the program as a child and returns the child's exit code. Returns
/// `None` if this process should run the command itself, including when the child cannot start.
pub(crate) fn supervise() -> Option<ExitCode> {
    if !getpid().is_init() {
        return None;
    }
    let program = program::path().ok()?;
    runtime().ok()?.block_on(async {
        let mut signals = Signals::listen().ok()?;
        let mut child_exits = signal(SignalKind::child()).ok()?;
        let mut command = Command::new(program);
        let mut arguments = env::args_os();
        // The child gets its own process group. Otherwise it would receive Ctrl-C twice: from the
        // terminal, and forwarded by this process.
        command
            .arg0(arguments.next()?)
            .args(arguments)
            .process_group(0);
        let child = Pid::from_child(&command.spawn().ok()?);
        // If there is a terminal, give it to the child's process group.
        let is_foreground = tcsetpgrp(io::stdin(), child).is_ok();
        if is_foreground {
            // The child may have been stopped for reading the terminal before it was moved to the
            // foreground.
            let _ = kill_process_group(child, Signal::CONT);
        }

        loop {
            tokio::select! {
                received = signals.next_any() => {
                    let _ = kill_process(child, received);
                }
                _ = child_exits.recv() => {}
            }
            // Reap every process that has exited. Orphans are reaped too, but only the exit of the
            // child ends this process.
            while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) {
                if id == child {
                    return Some(exit_code(ExitStatus::from_raw(status.as_raw())).into());
                }
            }
        }
    })
}
