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

/// How often to look for new process groups. Ctrl-C ends their parents without any warning.
const NOTE_INTERVAL: Duration = Duration::from_millis(250);

/// True if this process has a terminal on which its children can prompt, even if its standard input
/// and output are redirected.
pub fn has_controlling_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// True if the standard input is the controlling terminal. Any group may read another terminal.
pub(super) fn has_job_control() -> bool {
    tcgetpgrp(stdin()).is_ok()
}

/// The signals that tell of a stop. Listen before the program starts, so that none is missed.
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

/// The terminal returns to this process when this is dropped.
pub(super) struct TerminalLoan {
    group: Pid,
    follower: JoinHandle<()>,
    /// SIGTTIN and SIGTTOU would stop this process, which is now in the background.
    _ignored: [TemporaryAction; 2],
}

impl TerminalLoan {
    /// Call it after the program has started, which would otherwise inherit the ignored signals.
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

    /// True if the keys of the terminal signal the program, and not this process.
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
    /// Its leader is the program.
    group: Pid,
    /// That group, and the others that the program has started.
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
            let is_available = [getpgrp(), self.group].into_iter().any(is_in_foreground);
            if !(needs_terminal && is_available) {
                self.suspend(stop);
            }
            self.resume();
            // Without a shell above it, this process does not stop, and the program tries again.
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Why the program has stopped, if it has. This does not reap it.
    fn stop_signal(&self) -> Option<Signal> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let number = waitid(WaitId::Pid(self.group), options)
            .ok()??
            .stopping_signal()?;
        let of_access = [Signal::TTIN, Signal::TTOU]
            .into_iter()
            .find(|stop| stop.as_raw() == number);
        Some(of_access.unwrap_or(Signal::TSTP))
    }

    /// Returns when the shell continues this process, with `fg` or `bg`.
    fn suspend(&self, stop: Signal) {
        // Some members may ignore Ctrl-Z, and it reaches no other group.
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
            // This fails if the program has ended.
            let _ = tcsetpgrp(stdin(), self.group);
        }
    }
}

fn is_in_foreground(group: Pid) -> bool {
    tcgetpgrp(stdin()) == Ok(group)
}

/// Once the group in the foreground has ended, the system names a group that does not exist, but
/// not always the same one.
fn is_lent_to(group: Pid) -> bool {
    tcgetpgrp(stdin()).is_ok_and(|holder| holder == group || !group_exists(holder))
}

/// Leaves the terminal alone if the shell has it.
fn take_back(group: Pid) {
    if is_lent_to(group) {
        // This fails if the terminal has hung up.
        let _ = tcsetpgrp(stdin(), getpgrp());
    }
}
