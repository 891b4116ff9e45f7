//! Runs the program that a lock protects. Signals are sent to the program and to every process that
//! it has started.
//!
//! After SIGINT, SIGTERM or the loss of the lock, the program gets a limited time to end, and then
//! SIGKILL. In case this process is itself paused or killed, a watchdog process kills the program
//! at a deadline, which this process keeps postponing while it holds the lock.

use std::cell::Cell;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Console, Parsed};
use tribune_client::io_text;
use tribune_os::clock::since_boot;
use tribune_os::posix::Signal;
use tribune_os::process::{Adoption, Interrupt, POLL_INTERVAL, Processes};

use super::watchdog::{DEADLINE_CHECK_INTERVAL, STOP_TIME_AFTER_LOSS, Watchdog};

/// The time for the program to end after SIGINT or SIGTERM.
///
/// Source: Consul 2.1 documentation, `consul lock`.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProgramEnd {
    Succeeded,
    Failed(String),
    LockLost,
}

/// A program that has started.
pub(super) struct Job {
    child: Child,
    pid: i32,
    /// The program and the processes that it has started.
    processes: Processes,
    /// Finds the program's processes that have detached themselves, as daemons do, so that they can
    /// be stopped too. On Linux, this process adopts them when their parents exit.
    adoption: Adoption,
    /// A helper process that kills the child program if this process can no longer renew the lock,
    /// because it was paused or killed.
    ///
    /// It is `None` if the helper could not be started, or if the program reads from the terminal.
    /// On a terminal, Ctrl-Z pauses both processes, and the helper would kill a program that the
    /// user only meant to suspend.
    watchdog: Option<Watchdog>,
}

/// Starts the program and its watchdog. `deadline` is the time since boot at which the program is
/// killed, unless the lock is renewed.
pub(super) fn start(
    console: &mut Console,
    flags: &Parsed,
    words: &[String],
    deadline: Duration,
) -> io::Result<Job> {
    let mut command = program_command(console, flags, words);
    command.env("CONSUL_LOCK_HELD", "true");
    command.env("TRIBUNE_LOCK_HELD", "true");
    let passes_stdin = flags.bool("pass-stdin");
    command.stdin(if passes_stdin {
        Stdio::inherit()
    } else {
        Stdio::null()
    });
    let reads_terminal = passes_stdin && io::stdin().is_terminal();
    if !reads_terminal {
        // Ignore Ctrl-Z. It would pause this process but not the child program, which would keep
        // running while nobody renews the lock. Tokio never removes a signal handler, so the signal
        // stays ignored after the listener is dropped.
        drop(signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?);
    }
    let adoption = Adoption::begin();
    let (child, processes) = Processes::spawn(&mut command, reads_terminal)?;
    let pid = child
        .id()
        .ok_or_else(|| io::Error::other("the program has no process id"))?;
    let mut job = Job {
        child,
        pid: pid.cast_signed(),
        processes,
        adoption,
        watchdog: None,
    };
    if !reads_terminal {
        match Watchdog::start(console.program(), job.pid, deadline, &job.adoption) {
            Ok(watchdog) => {
                // The watchdog is a child of this process too, but must not be stopped as one of
                // the program's processes.
                job.adoption.bystanders.insert(watchdog.id());
                job.watchdog = Some(watchdog);
            }
            Err(error) => console.error(&format!(
                "Warning: the program will keep running if this command is paused or killed, \
                 because its watchdog cannot start: {}",
                io_text(&error)
            )),
        }
    }
    Ok(job)
}

/// Builds the command that runs `words`, through the user's shell unless `-shell=false` is given.
fn program_command(console: &Console, flags: &Parsed, words: &[String]) -> Command {
    let uses_shell = flags.text("shell").is_none() || flags.bool("shell");
    if uses_shell {
        let shell = console
            .variable_os("SHELL")
            .filter(|shell| !shell.is_empty());
        let mut command = Command::new(shell.unwrap_or_else(|| "/bin/sh".into()));
        command.arg("-c").arg(words.join(" "));
        command
    } else {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
    }
}

/// Supervises the child program until it ends, and stops it if the future `lost` reports the loss
/// of the lock. Returns how the program ended.
///
/// If the user has killed the program with a Ctrl-C that this process did not receive, an
/// `Interrupt` is returned as well. After releasing the lock, the caller must call its `pass_on`,
/// so that a script that runs this command stops too.
pub(super) async fn run(
    job: Job,
    signals: &mut Signals,
    lost: impl Future<Output = ()>,
    deadline: impl Fn() -> Duration,
) -> (ProgramEnd, Option<Interrupt>) {
    let Job {
        mut child,
        pid,
        processes,
        adoption,
        mut watchdog,
    } = job;
    // True once this process has sent the program a signal. `wait_for_end` then also waits for the
    // processes that the program has started.
    let has_sent_signal = Cell::new(false);
    let send = |signal| {
        has_sent_signal.set(true);
        processes.send(signal);
    };
    let mut program_end = pin!(wait_for_end(&mut child, &processes, &has_sent_signal));
    let mut reaping = pin!(adoption.reap_orphans(pid));
    let mut lost = pin!(lost);
    let mut is_lost = false;
    // When to send SIGKILL, or `None` until the program has been asked to stop. A repeated SIGINT
    // or SIGTERM does not move this time, but the loss of the lock sets a new one.
    let mut kill_at = None;
    let mut next_deadline_check = Instant::now();
    let (status, interrupt) = loop {
        tokio::select! {
            // Signals come first, so that `has_sent_signal` is set before `wait_for_end` reads it.
            biased;
            signal = signals.next_any() => {
                if [Signal::INT, Signal::TERM].contains(&signal) {
                    processes.include_detached(&adoption);
                    kill_at.get_or_insert(Instant::now() + STOP_TIME_MAX);
                }
                send(signal);
            }
            end = &mut program_end => break end,
            () = &mut lost, if !is_lost => {
                processes.include_detached(&adoption);
                send(Signal::TERM);
                is_lost = true;
                // This may postpone a SIGKILL that was scheduled after SIGINT or SIGTERM. That is
                // safe: the new time is capped at `deadline()`, after which someone else may hold
                // the lock.
                kill_at = Some(kill_time_after_loss(deadline()));
            }
            () = sleep_until_or_forever(kill_at) => {
                // SIGKILL is repeated until all of the program's processes have ended.
                send(Signal::KILL);
                kill_at = Some(Instant::now() + POLL_INTERVAL);
            }
            () = sleep_until(next_deadline_check), if !is_lost => {
                if let Some(watchdog) = &mut watchdog {
                    watchdog.postpone(deadline());
                }
                next_deadline_check = Instant::now() + DEADLINE_CHECK_INTERVAL;
            }
            never = &mut reaping => match never {},
        }
    };
    if let Some(watchdog) = watchdog {
        watchdog.dismiss();
    }
    let end = if is_lost {
        ProgramEnd::LockLost
    } else {
        end_from_status(status, &deadline)
    };
    (end, interrupt)
}

/// Returns when to send SIGKILL to a program whose lock has just been lost. It gets some time after
/// SIGTERM, but only until the lock's `deadline`. If this process was suspended, that deadline may
/// have passed already, and someone else may hold the lock.
fn kill_time_after_loss(deadline: Duration) -> Instant {
    let time_left = deadline.saturating_sub(since_boot());
    Instant::now() + time_left.min(STOP_TIME_AFTER_LOSS)
}

/// Works out from its exit status why the program ended. The caller has already handled a loss of
/// the lock that it noticed, but the lock may also have expired while this process was suspended.
fn end_from_status(status: io::Result<ExitStatus>, deadline: &dyn Fn() -> Duration) -> ProgramEnd {
    match status {
        Ok(status) if status.success() => ProgramEnd::Succeeded,
        // The lock's deadline has passed, so the program did not fail by itself. The watchdog
        // process killed it while this process was suspended and could not renew the lock.
        _ if since_boot() >= deadline() => ProgramEnd::LockLost,
        Ok(status) => ProgramEnd::Failed(format!("Error running handler: {}", status_text(status))),
        Err(error) => ProgramEnd::Failed(format!("Error running handler: {}", io_text(&error))),
    }
}

async fn sleep_until_or_forever(wake_at: Option<Instant>) {
    match wake_at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}

/// Waits for the child program to exit. If the program was sent a signal, this also waits for the
/// processes that the program has started.
///
/// Who receives a Ctrl-C depends on how the program was started. Exactly one case applies:
/// - It is in our process group (`shares_interrupts`): both the program and this process.
/// - It has the terminal to itself (`hides_interrupts`): only the program, so we have to infer the
///   Ctrl-C from its exit status.
/// - Neither: only this process. `run` forwards the signal, and nothing more is needed here.
async fn wait_for_end(
    child: &mut Child,
    processes: &Processes,
    has_sent_signal: &Cell<bool>,
) -> (io::Result<ExitStatus>, Option<Interrupt>) {
    let status = child.wait().await;
    if processes.shares_interrupts() {
        // We may see the program exit before we see our own SIGINT from the same Ctrl-C. Pause
        // briefly, so that `run` handles that signal first and sets `has_sent_signal`.
        sleep(POLL_INTERVAL).await;
    }
    let interrupt_to_pass_on = match status.as_ref().ok().copied() {
        Some(status) => clean_up_after_hidden_ctrl_c(status, processes, has_sent_signal).await,
        None => None,
    };
    // After a signal, the program's other processes may still be cleaning up, so wait for them too.
    // A program in the terminal's foreground may have handled a Ctrl-C and then exited normally, so
    // its processes are awaited in any case. This wait has no time limit of its own.
    if has_sent_signal.get() || processes.hides_interrupts() {
        processes.ended().await;
    }
    (status, interrupt_to_pass_on)
}

/// If the program's exit status suggests a Ctrl-C that only the program has received, gives its
/// remaining processes the same time to end as after a SIGINT, and then kills them.
///
/// An exit code such as 130 is enough evidence for that. The `Interrupt` to pass on is returned
/// only if the signal itself has killed the program.
async fn clean_up_after_hidden_ctrl_c(
    status: ExitStatus,
    processes: &Processes,
    has_sent_signal: &Cell<bool>,
) -> Option<Interrupt> {
    // Call `interrupt` before `Processes::ended`. It recognizes a Ctrl-C only while the program is
    // the terminal's foreground job, and `ended` takes the terminal back.
    let certain_interrupt = processes.interrupt(status);
    let is_ctrl_c_likely = processes.was_interrupted(status);
    if is_ctrl_c_likely {
        let have_ended = timeout(STOP_TIME_MAX, processes.ended()).await.is_ok();
        if !have_ended {
            has_sent_signal.set(true);
            processes.send(Signal::KILL);
        }
    }
    certain_interrupt
}

fn status_text(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => format!("signal {}", status.signal().unwrap_or_default()),
    }
}
