//! Signals and waits for a child program together with all processes that it has started. The
//! program alone is not enough: a shell may exit before its children, and does not forward signals.
//!
//! `Tracking` finds those processes in one of two ways, which also decides who gets a Ctrl-C:
//! - `Groups`, the usual way: the program gets a process group of its own. If it reads the
//!   terminal, that group moves to the foreground, and only it gets Ctrl-C (`hides_interrupts`).
//!   Its exit status then reveals the key: `was_interrupted` guesses, and `interrupt` is strict.
//! - `Descendants`, for a program that reads the terminal in an ordinary Linux build
//!   (`linux_forms`): it stays in this process's group, so both get Ctrl-C (`shares_interrupts`).

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::adoption::Adoption;
use super::followed_groups::FollowedGroups;
#[cfg(linux_forms)]
use super::process_table;
#[cfg(linux_forms)]
use super::shared_terminal::StopFollower;
use super::terminal::{self, Interrupt, JobSignals, TerminalLoan};

/// How often to check whether the processes that a program has started have exited.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The signals of Ctrl-C and Ctrl-\.
const KEYBOARD_SIGNALS: [Signal; 2] = [Signal::INT, Signal::QUIT];

/// A running program, together with all processes that it has started.
pub struct Processes {
    tracking: Tracking,
    /// True once this process has sent SIGINT or SIGQUIT to the child program. If the child then
    /// dies of one of these signals, that must not be mistaken for the user pressing `Ctrl-C` or
    /// `Ctrl-\`.
    has_sent_interrupt: AtomicBool,
}

/// How the processes of the program are found.
enum Tracking {
    /// The child program was started in a new process group, apart from this process. Its
    /// subprocesses may create further groups, which are tracked too. The `TerminalLoan` is present
    /// if this process lets the program use its terminal, as a shell does for a foreground job.
    Groups(FollowedGroups, Option<Box<TerminalLoan>>),
    /// The child program shares the process group and the terminal of the current process. Its
    /// processes are found by listing all descendants of the current process. That includes
    /// orphans, because the current process adopts them.
    #[cfg(linux_forms)]
    Descendants {
        /// Makes Ctrl-Z also suspend the descendants that are in other process groups.
        _stops: StopFollower,
    },
}

impl Processes {
    /// Starts a program. Set `reads_terminal` if the program inherits the standard input of this
    /// process, and that input is a terminal. Requires a single-threaded tokio runtime.
    ///
    /// # Errors
    /// If the program cannot start.
    pub fn spawn(command: &mut Command, reads_terminal: bool) -> io::Result<(Child, Processes)> {
        #[cfg(linux_forms)]
        if reads_terminal && process_table::is_readable() {
            rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
            let _stops = StopFollower::start()?;
            let child = command.spawn()?;
            return Ok((child, Processes::new(Tracking::Descendants { _stops })));
        }

        let lends_terminal = reads_terminal && terminal::has_job_control();
        let job_signals = if lends_terminal {
            Some(JobSignals::listen()?)
        } else {
            None
        };
        let child = command.process_group(0).spawn()?;
        // The new process group has the same id as the child.
        let child_id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let group = child_id.ok_or_else(|| io::Error::other("the program has no process id"))?;
        let groups = FollowedGroups::new(group);
        let loan = job_signals.map(|signals| TerminalLoan::start(group, &groups, signals).into());
        Ok((child, Processes::new(Tracking::Groups(groups, loan))))
    }

    /// Tracks the process group `group`, which another process in this session has started.
    /// Requires a tokio runtime.
    pub fn of_group(group: Pid) -> Processes {
        Processes::new(Tracking::Groups(FollowedGroups::new(group), None))
    }

    fn new(tracking: Tracking) -> Processes {
        Processes {
            tracking,
            has_sent_interrupt: AtomicBool::new(false),
        }
    }

    /// Makes later signals and waits also cover the daemons that the child program has started.
    /// Call this only when the program is being stopped. Otherwise, a routine signal such as
    /// SIGUSR1 would reach those daemons too, and could kill them.
    pub fn include_detached(&self, adoption: &Adoption) {
        match &self.tracking {
            Tracking::Groups(groups, _) => groups.include_detached(adoption),
            // Signals already go to all descendants of this process, including daemons.
            #[cfg(linux_forms)]
            Tracking::Descendants { .. } => {}
        }
    }

    /// Waits until every process that the child program started has exited. Call this after waiting
    /// for the child itself. If the child had the terminal, this process first returns to the
    /// foreground, so that Ctrl-C reaches it again.
    pub async fn ended(&self) {
        if let Some(loan) = self.loan() {
            loan.end();
        }
        while self.forward_signals_and_check_running() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a signal to the child program and its descendants. Errors are ignored, because some
    /// processes may have exited already.
    ///
    /// A wrapper such as `timeout` starts its command in a new process group, and forwards signals
    /// to it. With `Tracking::Groups`, this method skips that group, so that the command does not
    /// get the signal twice. SIGKILL, SIGSTOP and SIGCONT still go to every group, because a
    /// wrapper cannot forward the first two, and SIGCONT undoes SIGSTOP.
    pub fn send(&self, signal: Signal) {
        if KEYBOARD_SIGNALS.contains(&signal) {
            self.has_sent_interrupt.store(true, Ordering::Relaxed);
        }
        match &self.tracking {
            Tracking::Groups(groups, _) => groups.send(signal),
            #[cfg(linux_forms)]
            Tracking::Descendants { .. } => {
                for id in process_table::descendants() {
                    let _ = rustix::process::kill_process(id, signal);
                }
            }
        }
    }

    /// True if the child program shares this process's group, so that a Ctrl-C reaches both of
    /// them.
    pub fn shares_interrupts(&self) -> bool {
        !matches!(self.tracking, Tracking::Groups(..))
    }

    /// Returns true if the child program may become the terminal's foreground job. Ctrl-C then
    /// reaches only the child, so the caller's own signal handlers do not learn of it.
    pub fn hides_interrupts(&self) -> bool {
        self.loan().is_some()
    }

    /// Guesses from the child program's exit status whether the user stopped it with Ctrl-C or
    /// Ctrl-\ while it had the terminal. An exit code such as 130 counts too.
    ///
    /// Use this guess only to clean up the child's remaining processes. Before signalling anything
    /// else, use the stricter method `interrupt`.
    pub fn was_interrupted(&self, status: ExitStatus) -> bool {
        // Shells and many other programs exit with 128 plus the number of the signal.
        let signal = status.signal().or(status.code().map(|code| code - 128));
        self.hides_interrupts() && signal.and_then(keyboard_signal).is_some()
    }

    /// Returns the signal that killed the child program, if it came from Ctrl-C or Ctrl-\ while the
    /// child was the terminal's foreground job. Only the child gets such a signal. The caller
    /// should forward it to its own process group, so that a script that runs this process stops
    /// too.
    ///
    /// An exit code such as 130 is not enough. It may have another cause, and forwarding a signal
    /// would then end processes that nobody asked to stop.
    ///
    /// Call this before [`Self::ended`], which takes the terminal back from the child and so makes
    /// this function return `None`.
    pub fn interrupt(&self, status: ExitStatus) -> Option<Interrupt> {
        let signal = keyboard_signal(status.signal()?)?;
        if !self.loan()?.is_in_use() {
            return None;
        }
        // A signal that this process has sent to the child is not a key press by the user.
        if self.has_sent_interrupt.load(Ordering::Relaxed) {
            return None;
        }
        Some(Interrupt(signal))
    }

    fn loan(&self) -> Option<&TerminalLoan> {
        match &self.tracking {
            Tracking::Groups(_, loan) => loan.as_deref(),
            #[cfg(linux_forms)]
            Tracking::Descendants { .. } => None,
        }
    }

    /// Returns true while the child program or any of its tracked descendants is running.
    ///
    /// This also delivers a SIGINT or SIGTERM to each process group whose parent was expected to
    /// forward that signal, but has exited.
    fn forward_signals_and_check_running(&self) -> bool {
        match &self.tracking {
            Tracking::Groups(groups, _) => groups.poll(),
            #[cfg(linux_forms)]
            Tracking::Descendants { .. } => !process_table::descendants().is_empty(),
        }
    }
}

/// Returns the signal with this number, if it is that of Ctrl-C or Ctrl-\.
fn keyboard_signal(number: i32) -> Option<Signal> {
    KEYBOARD_SIGNALS
        .into_iter()
        .find(|signal| signal.as_raw() == number)
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::time::timeout;

    use super::super::followed_groups::group_exists;
    use super::*;

    #[tokio::test]
    async fn a_child_that_outlives_the_program_is_waited_for_and_gets_signals() {
        let mut command = Command::new("sh");
        command
            .args(["-c", "sleep 60 & exit 130"])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let (mut child, processes) = Processes::spawn(&mut command, false).unwrap();
        let group = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
        let status = child.wait().await.unwrap();
        assert!(!processes.was_interrupted(status), "it has no terminal");
        assert!(processes.forward_signals_and_check_running() && group_exists(group));
        processes.send(Signal::KILL);
        timeout(Duration::from_secs(10), processes.ended())
            .await
            .unwrap();
    }
}
