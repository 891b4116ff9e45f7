//! Lends the terminal to a program in a process group of its own, as a shell does for a job.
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

/// How often to look for new process groups. They must be found in advance, because Ctrl-C kills
/// their parents without warning.
const NOTE_INTERVAL: Duration = Duration::from_millis(250);

/// True if this process has a terminal on which its children can prompt, even if its standard input
/// and output are redirected.
pub fn has_controlling_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Returns true if the standard input is the controlling terminal. Job control applies only to that
/// terminal, and any process group may read a different one.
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
    follower: JoinHandle<()>,
    /// Ignores SIGTTIN and SIGTTOU, which would stop this process now that it is in the background.
    _ignored: [TemporaryAction; 2],
}

impl TerminalLoan {
    /// Lends the terminal to `group`. Call this after the program has started, because the program
    /// would otherwise inherit the ignored signals.
    pub fn start(group: Pid, groups: &FollowedGroups, signals: JobSignals) -> TerminalLoan {
        let _ignored = [Signal::TTIN, Signal::TTOU].map(TemporaryAction::ignore);
        // In a pipeline, a pager may need the terminal. The program then gets it on first use.
        let job = Job {
            group,
            groups: groups.clone(),
            wants_terminal: io::stdout().is_terminal(),
        };
        job.lend_terminal();
        // Continue any member that stopped because it read the terminal too early. SIGCONT would
        // also undo a Ctrl-Z typed since the loan, so it must follow at once. `resume` is too slow
        // for that, because it reads the process table first.
        let _ = kill_process_group(group, Signal::CONT);
        TerminalLoan {
            group,
            follower: spawn_boxed(job.follow(signals)),
            _ignored,
        }
    }

    /// Returns true if keys such as Ctrl-C currently signal the program, and not this process.
    pub fn is_in_use(&self) -> bool {
        is_lent_to(self.group)
    }

    pub fn end(&self) {
        self.follower.abort();
        take_back(self.group);
    }
}

impl Drop for TerminalLoan {
    fn drop(&mut self) {
        self.end();
    }
}

/// A Ctrl-C or Ctrl-\ that has ended a program, and has reached no process outside its group.
#[derive(Debug)]
#[must_use]
pub struct Interrupt(pub(super) Signal);

impl Interrupt {
    /// Sends the signal to the script or pipeline around this process, and ends this process.
    ///
    /// Source: "Signals" in the manual of Bash, which is the `sh` of macOS.
    pub fn pass_on(self) -> ! {
        let Interrupt(signal) = self;
        let _ignored = TemporaryAction::ignore(signal);
        let _ = kill_current_process_group(signal);
        // Bash continues a script unless the command dies of SIGINT too. SIGQUIT would dump core.
        if signal == Signal::INT {
            signal_action::raise_with_default_action(signal);
        }
        std::process::exit(128 + signal.as_raw())
    }
}

struct Job {
    /// The process group that the program leads.
    group: Pid,
    /// All of the program's process groups, including those that it has started itself.
    groups: FollowedGroups,
    wants_terminal: bool,
}

impl Job {
    /// Stops and continues this process together with the program.
    async fn follow(mut self, mut signals: JobSignals) {
        loop {
            let stop = tokio::select! {
                Some(()) = signals.child_changed.recv() => self.stop_signal(),
                Some(()) = signals.stop_requested.recv() => Some(Signal::TSTP),
                () = sleep(NOTE_INTERVAL) => {
                    self.groups.note();
                    None
                }
            };
            let Some(stop) = stop else { continue };
            let needs_terminal = stop != Signal::TSTP;
            self.wants_terminal |= needs_terminal;
            // A program that stopped only to use the terminal can get it at once if this job is in
            // the foreground. After any other stop, this process stops too.
            let is_available = is_in_foreground(getpgrp()) || is_in_foreground(self.group);
            let can_continue = needs_terminal && is_available;
            if !can_continue {
                self.suspend(stop);
            }
            self.resume();
            // Without a shell above it, this process does not stop, and the program tries to use
            // the terminal again. The pause keeps that from becoming a busy loop.
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the signal that has stopped the program, or `None` if it has not stopped. Any signal
    /// other than SIGTTIN and SIGTTOU is reported as SIGTSTP. The program is not reaped.
    fn stop_signal(&self) -> Option<Signal> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let number = waitid(WaitId::Pid(self.group), options)
            .ok()??
            .stopping_signal()?;
        let terminal_access = [Signal::TTIN, Signal::TTOU]
            .into_iter()
            .find(|stop| stop.as_raw() == number);
        Some(terminal_access.unwrap_or(Signal::TSTP))
    }

    /// Stops the program and this process. Returns when the shell continues them with `fg` or `bg`.
    fn suspend(&self, stop: Signal) {
        // SIGSTOP is needed because some processes may ignore Ctrl-Z, and because Ctrl-Z reaches
        // only the foreground group.
        self.groups.send(Signal::STOP);
        take_back(self.group);
        // The shell waits for the whole job, which may include a script or a pipeline.
        signal_action::stop_with_own_group(stop);
    }

    fn resume(&self) {
        self.lend_terminal();
        self.groups.send(Signal::CONT);
    }

    fn lend_terminal(&self) {
        if self.wants_terminal && is_in_foreground(getpgrp()) {
            // The call fails if the program has already exited, which is harmless.
            let _ = tcsetpgrp(stdin(), self.group);
        }
    }
}

fn is_in_foreground(group: Pid) -> bool {
    tcgetpgrp(stdin()) == Ok(group)
}

/// Returns true if `group` has the terminal, or if the foreground group has exited. In that case,
/// the system reports a group that does not exist, but not always the same one.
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
