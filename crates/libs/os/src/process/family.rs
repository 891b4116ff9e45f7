//! Signals and waits for a program together with all processes that it has started. The program
//! alone is not enough: a shell may exit before its children, and does not forward signals to them.
//!
//! Usually the program gets a process group of its own. If it reads the terminal, that group moves
//! to the foreground, and Ctrl-C no longer reaches this process (`hides_interrupts`). After the
//! program's exit, `was_interrupted` and `interrupt` then tell whether there was a Ctrl-C.
//!
//! An ordinary Linux build (`linux_forms`) avoids that, because it can adopt orphans. A program
//! that reads the terminal stays in this process's group, so Ctrl-C reaches both
//! (`shares_interrupts`). Its processes are found as the descendants of this process.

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
    /// True once this process has sent SIGINT or SIGQUIT ([`KEYBOARD_SIGNALS`]) to the child
    /// program. If the child then dies of such a signal, that does not show that the user has
    /// pressed a key such as Ctrl-C.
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
            // There is nothing to do in this mode. Signals already go to all descendants of this
            // process, and that includes any daemons that the child program has started.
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
        // Wait until no process of the child program is left. `poll` also has a side effect: if one
        // of those processes has exited without forwarding a SIGINT or SIGTERM to its own children,
        // `poll` sends the signal to those children.
        while self.poll() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a signal to the child program and its descendants. Errors are ignored, because some
    /// processes may have exited already.
    ///
    /// A wrapper such as `timeout` starts its command in a new process group, and forwards signals
    /// to it. Where the program is tracked by its process groups, such a group is normally left to
    /// the wrapper, so that it does not get the signal twice.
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

    /// Returns true if this process lets the child program become the terminal's foreground job.
    /// While the child is in the foreground, Ctrl-C reaches only the child. So the caller cannot
    /// rely on its own signal handlers to learn that the user has interrupted the child.
    pub fn hides_interrupts(&self) -> bool {
        self.loan().is_some()
    }

    /// Returns true if the child program's exit status suggests that the user stopped it with
    /// Ctrl-C or Ctrl-\. This process does not receive those keys while the child is in the
    /// terminal's foreground, so it has to infer them.
    ///
    /// The result is only a guess, because an exit code such as 130 counts too. Use it only to
    /// clean up the child's remaining processes. Before signalling anything else, such as the
    /// script that runs this process, use the stricter method `interrupt`.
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
        // If this process has sent SIGINT or SIGQUIT to the child itself, that may be what killed
        // the child. Do not report it as a key press by the user.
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

    /// Returns true while the child program or any of its descendants is running.
    ///
    /// This may also send signals. If a descendant runs in its own process group, `send` does not
    /// give it a SIGINT or SIGTERM, but relies on the descendant's parent to forward the signal. If
    /// that parent has exited since, this function sends the signal to the group directly.
    fn poll(&self) -> bool {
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
        assert!(processes.poll() && group_exists(group));
        processes.send(Signal::KILL);
        timeout(Duration::from_secs(10), processes.ended())
            .await
            .unwrap();
    }
}
