//! As process 1 of a container, the program must reap orphans. To do that in the same process would
//! take exit codes away from the checks and commands that wait for them. So process 1 only starts
//! the program again, passes signals on, and reaps.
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

/// The exit code of the child; none if this process is to do the work itself.
pub(crate) fn supervise() -> Option<ExitCode> {
    let program = getpid().is_init().then(program::path)?.ok()?;
    runtime().ok()?.block_on(async {
        let mut signals = Signals::listen().ok()?;
        let mut children = signal(SignalKind::child()).ok()?;
        let mut command = Command::new(program);
        let mut arguments = env::args_os();
        // In its own group, it gets a Ctrl-C once, and not again through this process.
        command
            .arg0(arguments.next()?)
            .args(arguments)
            .process_group(0);
        let child = Pid::from_child(&command.spawn().ok()?);
        if tcsetpgrp(io::stdin(), child).is_ok() {
            // It may have been stopped for reading the terminal too early.
            let _ = kill_process_group(child, Signal::CONT);
        }
        loop {
            tokio::select! {
                signal = signals.next_any() => { _ = kill_process(child, signal) }
                _ = children.recv() => {}
            }
            while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) {
                if id == child {
                    return Some(exit_code(ExitStatus::from_raw(status.as_raw())).into());
                }
            }
        }
    })
}
