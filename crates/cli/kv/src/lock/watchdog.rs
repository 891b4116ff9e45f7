//! The `lock` command runs a program while it holds a lock. Its watchdog is a second process, which
//! stops that program when `lock` cannot, because `lock` itself was paused or killed.
//!
//! `lock` sends it a deadline after each renewal of the session. The watchdog sends SIGKILL at the
//! last deadline. If the connection closes, it sends SIGTERM, and SIGKILL a second later.
//! Deadlines are milliseconds since the machine's boot, so they include time spent asleep.

use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tribune_base::clock::whole_ms;
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::Signals;
use tribune_os::clock::since_boot;
use tribune_os::posix::{Pid, Signal};
use tribune_os::process::{Adoption, POLL_INTERVAL, Processes, program};

/// The first command-line argument, which makes this executable run as the watchdog of `lock`. The
/// arguments after it are:
///
/// - the process group of the program that the lock protects
/// - the time at which to kill that program unless the lock is renewed
/// - the process id of the `lock` command
/// - the process ids of any *bystanders*: children that the `lock` command already had before it
///   started the program. They do not belong to the program, so the watchdog must not kill them
pub const ARGUMENT: &str = "--lock-watchdog";

// The positions of the command-line arguments that follow `--lock-watchdog`.
const GROUP_POSITION: usize = 2;
const DEADLINE_POSITION: usize = 3;
const LOCK_PROCESS_POSITION: usize = 4;
const BYSTANDERS_POSITION: usize = 5;

/// The time that a program gets to stop after its lock is lost.
///
/// It must stay below 1.5 s. With the default lock-delay, a holder that cannot reach the servers
/// gives up its lock 13.5 s after the last renewal, and another holder may start after 15 s.
pub(super) const STOP_TIME_AFTER_LOSS: Duration = Duration::from_secs(1);

/// How often the `lock` command and its watchdog process check whether the lock has expired and the
/// program must be killed. A single timer would not be enough, because timers stand still while the
/// machine sleeps.
pub(super) const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// SIGKILL is repeated because a process may fork meanwhile. The repetitions are limited because
/// another user's process cannot be killed.
const KILL_ROUNDS_MAX: usize = 20;

/// The `lock` command's handle to its watchdog process.
pub(super) struct Watchdog {
    process: Child,
    connection: UnixStream,
    sent_deadline: Duration,
}

impl Watchdog {
    /// Starts the watchdog process. It kills the process group `group` at `deadline`, a time since
    /// boot, unless it is sent a later deadline.
    pub fn start(
        own_name: &str,
        group: i32,
        deadline: Duration,
        adoption: &Adoption,
    ) -> io::Result<Watchdog> {
        let (connection, other_end) = UnixStream::pair()?;
        connection.set_nonblocking(true)?;
        let process = Command::new(program::running_version()?)
            .arg0(own_name)
            .args([
                ARGUMENT,
                &group.to_string(),
                &whole_ms(deadline).to_string(),
            ])
            .arg(adoption.adopter.to_string())
            .args(adoption.bystanders.iter().map(i32::to_string))
            // Give the watchdog its own process group, so that it keeps running if a signal stops
            // the whole process group of the `lock` command.
            .process_group(0)
            .stdin(OwnedFd::from(other_end))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Watchdog {
            process,
            connection,
            sent_deadline: deadline,
        })
    }

    pub fn id(&self) -> i32 {
        self.process.id().cast_signed()
    }

    /// Sends the new deadline to the watchdog without waiting. If the write fails, the next call
    /// tries again.
    pub fn postpone(&mut self, deadline: Duration) {
        if deadline == self.sent_deadline {
            return;
        }
        if self
            .connection
            .write_all(&whole_ms(deadline).to_be_bytes())
            .is_ok()
        {
            self.sent_deadline = deadline;
        }
    }

    /// Kills the watchdog process. The child program that it was guarding is not affected.
    pub fn dismiss(mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The entry point of the watchdog process. See [`ARGUMENT`] for its arguments.
pub fn main() -> ExitCode {
    let Some(group) = argument(GROUP_POSITION).and_then(Pid::from_raw) else {
        return ExitCode::FAILURE;
    };
    let Some(deadline_ms) = argument(DEADLINE_POSITION) else {
        return ExitCode::FAILURE;
    };
    let bystanders = (BYSTANDERS_POSITION..usize::MAX)
        .map_while(argument)
        .collect();
    // Processes that detach from the program become children of `lock`, and the watchdog must kill
    // them too. It finds them by the process id of `lock`. That id is optional, because after an
    // upgrade a running `lock` of an older version may start this watchdog without it.
    let adoption = argument(LOCK_PROCESS_POSITION).map(|adopter| Adoption {
        adopter,
        bystanders,
    });
    let Ok(runtime) = runtime() else {
        return ExitCode::FAILURE;
    };
    match runtime.block_on(watch(group, Duration::from_millis(deadline_ms), adoption)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Parses the command-line argument at `position`. Returns `None` if it is missing or invalid.
fn argument<T: std::str::FromStr>(position: usize) -> Option<T> {
    std::env::args_os().nth(position)?.to_str()?.parse().ok()
}

/// Kills the process group `group` when `deadline` passes, or when standard input is closed because
/// the `lock` command has died. Until then, it reads later deadlines from standard input.
async fn watch(group: Pid, mut deadline: Duration, adoption: Option<Adoption>) -> io::Result<()> {
    // A service manager may send a signal such as SIGTERM to every process of a service. The `lock`
    // command handles it, and the watchdog must survive it. Installing handlers and never reading
    // from them makes the watchdog ignore those signals.
    let _signals = Signals::listen();
    let connection = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    connection.set_nonblocking(true)?;
    let mut connection = tokio::net::UnixStream::from_std(connection)?;
    let processes = Processes::of_group(group);
    if let Some(adoption) = &adoption {
        // Also stop the daemons that the supervised program starts outside of its process group.
        // They are looked up each time a signal is sent, so this includes daemons that start later.
        processes.include_detached(adoption);
    }
    loop {
        let time_left = deadline.saturating_sub(since_boot());
        // `read_u64` would lose data if the timeout cancelled it after a partial read. That cannot
        // happen here, because the eight bytes of each deadline arrive together.
        match timeout(
            time_left.min(DEADLINE_CHECK_INTERVAL),
            connection.read_u64(),
        )
        .await
        {
            Ok(Ok(deadline_ms)) => deadline = Duration::from_millis(deadline_ms),
            Ok(Err(_closed)) => {
                processes.send(Signal::TERM);
                let _ = timeout(time_left.min(STOP_TIME_AFTER_LOSS), processes.ended()).await;
                break;
            }
            Err(_elapsed) if time_left.is_zero() => break,
            Err(_elapsed) => {}
        }
    }
    kill_all(&processes).await;
    Ok(())
}

async fn kill_all(processes: &Processes) {
    for _ in 0..KILL_ROUNDS_MAX {
        processes.send(Signal::KILL);
        if timeout(POLL_INTERVAL, processes.ended()).await.is_ok() {
            break;
        }
    }
}
