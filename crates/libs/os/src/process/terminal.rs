//! Lends the terminal to a program in a process group of its own, as a shell does for a job.
//!
//! Only the terminal's foreground group gets keys such as Ctrl-C and Ctrl-Z. A background group
//! that uses the terminal is stopped with SIGTTIN or SIGTTOU. So `TerminalLoan` puts the program in
//! the foreground, and starts a task that suspends and continues both processes together.
//!
//! Invariant: job control never stops this process while the program runs on, because a stopped
//! process cannot renew a lock.
//!
//! Source: POSIX.1-2017, 11.1.4 "Terminal Access Control", and tcsetpgrp().

use std::fs::File;
use std::io::{self, IsTerminal as _, stdin};
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpgrp, kill_current_process_group, kill_process_group,
    waitid,
};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use tokio::signal::unix::{self, SignalKind};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::family::POLL_INTERVAL;
use super::followed_groups::{FollowedGroups, group_exists};
use super::signal_action::{self, TemporaryAction};
use super::task::spawn_boxed;

/// How often to look for new process groups that the child program has created, so that later
/// signals reach them too. A group can be traced to the program only while the process that started
/// it is alive, and a Ctrl-C may kill that process at any time.
const GROUP_SCAN_INTERVAL: Duration = Duration::from_millis(250);

/// True if this process has a terminal on which its children can prompt, even if its standard input
/// and output are redirected.
pub fn has_controlling_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Returns true if the standard input is this process's controlling terminal. Only then does a
/// process have to be in the foreground to read it. Other terminals have no job control.
pub(super) fn has_job_control() -> bool {
    tcgetpgrp(stdin()).is_ok()
}

/// Receives the signals that announce a stop: SIGCHLD and SIGTSTP. Start listening before the
/// program starts, so that none is missed.
pub(super) struct JobSignals {
    child_changed: unix::Signal,
    stop_requested: unix::Signal,
}

impl JobSignals {
    pub fn listen() -> io::Result<JobSignals> {
        Ok(JobSignals {
            child_changed: unix::signal(SignalKind::child())?,
            stop_requested: unix::signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?,
        })
    }
}

/// Lends the terminal to a program's process group. Dropping the loan takes the terminal back.
pub(super) struct TerminalLoan {
    group: Pid,
    /// The task that suspends and continues this process together with the child program.
    job_control: JoinHandle<()>,
    /// Makes this process ignore SIGTTIN and SIGTTOU. While the child program has the terminal,
    /// this process is a background job, and these signals would stop it if it used the terminal.
    _ignored: [TemporaryAction; 2],
}

impl TerminalLoan {
    /// Lends the terminal to `group`, the process group of a child program. This process ignores
    /// SIGTTIN and SIGTTOU from then on. Call this after starting the child, which would otherwise
    /// inherit that setting.
    pub fn start(group: Pid, groups: &FollowedGroups, signals: JobSignals) -> TerminalLoan {
        let _ignored = [Signal::TTIN, Signal::TTOU].map(TemporaryAction::ignore);
        // If standard output is not a terminal, it may be piped to a pager that needs the keyboard.
        // The child program then stays in the background until it tries to use the terminal.
        let job = Job {
            first_group: group,
            groups: groups.clone(),
            wants_terminal: io::stdout().is_terminal(),
        };
        job.lend_terminal();
        // The system has stopped the child program if it read the terminal before it was in the
        // foreground. Send SIGCONT right away. If it were sent later, the user might have suspended
        // the child with Ctrl-Z in the meantime, and the signal would undo that.
        let _ = kill_process_group(group, Signal::CONT);
        TerminalLoan {
            group,
            job_control: spawn_boxed(job.run_job_control(signals)),
            _ignored,
        }
    }

    /// Returns true if the child program has the terminal, so that keys such as Ctrl-C signal the
    /// child and not this process.
    pub fn is_in_use(&self) -> bool {
        is_lent_to(self.group)
    }

    pub fn end(&self) {
        self.job_control.abort();
        take_back(self.group);
    }
}

impl Drop for TerminalLoan {
    fn drop(&mut self) {
        self.end();
    }
}

/// A Ctrl-C or Ctrl-\ that has killed the child program. Only the child's process group got the
/// signal, so a script that runs this process will continue unless the signal is passed on.
#[derive(Debug)]
#[must_use]
pub struct Interrupt(pub(super) Signal);

impl Interrupt {
    /// Forwards the SIGINT or SIGQUIT to this process's own group, and then exits, so that a script
    /// or pipeline that runs this process stops too.
    ///
    /// Source: "Signals" in the manual of Bash.
    pub fn pass_on(self) -> ! {
        let Interrupt(signal) = self;
        let _ignored = TemporaryAction::ignore(signal);
        let _ = kill_current_process_group(signal);
        // After Ctrl-C, Bash aborts a script only if the running command was killed by SIGINT, so
        // this process kills itself with that signal. It does not do so for SIGQUIT, which would
        // dump core.
        if signal == Signal::INT {
            signal_action::raise_with_default_action(signal);
        }
        // Shells report death by a signal as the exit code 128 plus the signal's number.
        std::process::exit(128 + signal.as_raw())
    }
}

/// A child program that this process suspends, continues and moves to the terminal's foreground, as
/// a shell does with a job.
struct Job {
    /// The process group that the child program was started in. Its id is the child's process id.
    first_group: Pid,
    /// All of the program's process groups, including those that it has started itself.
    groups: FollowedGroups,
    /// True if the child program should be made the terminal's foreground job, so that it can read
    /// the keyboard. That is done only while this process is in the foreground itself.
    wants_terminal: bool,
}

impl Job {
    /// Handles job control. When the child program is suspended, as by Ctrl-Z, this process
    /// suspends itself too. When this process is continued, it continues the child.
    async fn run_job_control(mut self, mut signals: JobSignals) {
        loop {
            let stop = tokio::select! {
                // The child program may have been stopped.
                Some(()) = signals.child_changed.recv() => self.stop_signal(),
                // This process itself has been asked to stop.
                Some(()) = signals.stop_requested.recv() => Some(Signal::TSTP),
                () = sleep(GROUP_SCAN_INTERVAL) => {
                    // Record the child's new process groups, so that later signals reach them too.
                    // A group can be traced to the child only while the process that started it is
                    // alive.
                    self.groups.note();
                    None
                }
            };
            let Some(stop) = stop else { continue };
            self.handle_stop(stop);
            // If no shell controls this process, the system ignores its suspension. The resumed
            // child then tries to use the terminal and stops again, so pause to avoid a busy loop.
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Continues the child program after the signal `stop`: at once if the child only needs the
    /// terminal and can have it, and otherwise when the user's shell continues this process.
    fn handle_stop(&mut self, stop: Signal) {
        let has_tried_terminal = [Signal::TTIN, Signal::TTOU].contains(&stop);
        self.wants_terminal |= has_tried_terminal;
        let is_terminal_available =
            is_in_foreground(getpgrp()) || is_in_foreground(self.first_group);
        let only_needs_terminal = has_tried_terminal && is_terminal_available;
        if !only_needs_terminal {
            // This blocks until the user's shell continues this process.
            self.suspend(stop);
        }
        self.resume();
    }

    /// Returns SIGTTIN or SIGTTOU if the child program was stopped for using the terminal, SIGTSTP
    /// for any other stop, and `None` if it has not stopped. Does not reap the child.
    fn stop_signal(&self) -> Option<Signal> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let Ok(Some(status)) = waitid(WaitId::Pid(self.first_group), options) else {
            return None;
        };
        let number = status.stopping_signal()?;
        let terminal_access = [Signal::TTIN, Signal::TTOU]
            .into_iter()
            .find(|stop| stop.as_raw() == number);
        Some(terminal_access.unwrap_or(Signal::TSTP))
    }

    /// Stops the program and this process. Returns when the shell continues them with `fg` or `bg`.
    fn suspend(&self, stop: Signal) {
        // Use SIGSTOP to stop the program's processes. The SIGTSTP from Ctrl-Z may have left some
        // of them running: a process can ignore it, and it reaches only the foreground process
        // group.
        self.groups.send(Signal::STOP);
        take_back(self.first_group);
        // Stop the whole process group, which may include a script or a pipeline that this process
        // is part of. The shell shows its prompt only when all of them have stopped.
        signal_action::stop_with_own_group(stop);
    }

    fn resume(&self) {
        self.lend_terminal();
        self.groups.send(Signal::CONT);
    }

    fn lend_terminal(&self) {
        if self.wants_terminal && is_in_foreground(getpgrp()) {
            // The call fails if the program has already exited, which is harmless.
            let _ = tcsetpgrp(stdin(), self.first_group);
        }
    }
}

fn is_in_foreground(group: Pid) -> bool {
    tcgetpgrp(stdin()) == Ok(group)
}

/// Returns true if `group` is the terminal's foreground group, or if the foreground group has
/// exited. After that exit, `tcgetpgrp` returns the id of some nonexistent group, which need not be
/// the id of the group that exited.
fn is_lent_to(group: Pid) -> bool {
    tcgetpgrp(stdin()).is_ok_and(|holder| holder == group || !group_exists(holder))
}

/// Takes the terminal back from `group`. Does nothing if another group, such as the shell, has it.
fn take_back(group: Pid) {
    if is_lent_to(group) {
        // The call fails if the terminal has hung up, which is harmless.
        let _ = tcsetpgrp(stdin(), getpgrp());
    }
}
