//! Runs the program of `watch` for one change, and forwards signals to it.
//! Invariant: a signal ends the command only after the program has ended.

use std::convert::Infallible;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;
use tribune_cli_base::signals::Signals;
use tribune_os::posix::{Pid, Signal, kill_process};
use tribune_os::process::{Processes, has_controlling_terminal};
use tribune_watch::{Change, Exec};

/// When `watch` is told to exit by a signal, it gives the user's handler program this long to end,
/// and then sends it SIGKILL.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) enum HandlerEnd {
    /// The program has exited by itself.
    Exited(ExitStatus),
    /// A signal has told `watch` to exit, and the user's handler program has been stopped.
    Stopped,
}

/// Runs the user's handler program for one change, without a time limit. The handler inherits the
/// output streams of this process.
pub(crate) async fn run(
    program: &Exec,
    change: &Change,
    signals: &mut Signals,
) -> io::Result<HandlerEnd> {
    let started = Handler::start(program.command(change));
    let mut handler = started.map_err(|error| program.failed(&error))?;
    let stdin = handler.child.stdin.take();
    tokio::select! {
        biased;
        never = write_input(stdin, change) => match never {},
        end = handler.supervise(signals) => end,
    }
}

/// Writes the change as JSON to the program's input, and closes it. Never returns, so that only the
/// end of the program ends the `select!` in `run`.
async fn write_input(stdin: Option<ChildStdin>, change: &Change) -> Infallible {
    if let Some(mut stdin) = stdin {
        let mut input = change.json();
        input.push(b'\n');
        // A program may close its input without reading it.
        let _ = stdin.write_all(&input).await;
    }
    pending().await
}

/// The user's handler program, while it runs.
struct Handler {
    child: Child,
    /// The program's process group, or `None` if this command has a terminal. The program then
    /// stays in this command's group, so that it can ask for a password, and gets Ctrl-C and Ctrl-Z
    /// from the terminal.
    processes: Option<Processes>,
}

impl Handler {
    fn start(mut command: Command) -> io::Result<Handler> {
        command.stdin(Stdio::piped());
        if has_controlling_terminal() {
            return Ok(Handler {
                child: command.spawn()?,
                processes: None,
            });
        }
        let reads_terminal = false;
        let (child, processes) = Processes::spawn(&mut command, reads_terminal)?;
        Ok(Handler {
            child,
            processes: Some(processes),
        })
    }

    /// Forwards signals to the program until it exits. After any signal but SIGUSR1 and SIGUSR2,
    /// the program has `STOP_TIME_MAX` to end, and is then killed.
    async fn supervise(&mut self, signals: &mut Signals) -> io::Result<HandlerEnd> {
        loop {
            let signal = tokio::select! {
                biased;
                signal = signals.next_any() => signal,
                status = self.child.wait() => return status.map(HandlerEnd::Exited),
            };
            self.send(signal);
            let is_stop_signal = ![Signal::USR1, Signal::USR2].contains(&signal);
            if is_stop_signal {
                break;
            }
        }
        if timeout(STOP_TIME_MAX, self.ended()).await.is_err() {
            self.send(Signal::KILL);
            // Limit this wait too, because even SIGKILL may not end a handler that runs as another
            // user.
            let _ = timeout(STOP_TIME_MAX, self.ended()).await;
        }
        Ok(HandlerEnd::Stopped)
    }

    fn send(&self, signal: Signal) {
        if let Some(processes) = &self.processes {
            processes.send(signal);
            return;
        }
        // On a terminal, SIGINT and SIGQUIT come from the keyboard, and have already reached the
        // child process. Do not send them a second time.
        if io::stdin().is_terminal() && [Signal::INT, Signal::QUIT].contains(&signal) {
            return;
        }
        let child_id = self.child.id();
        if let Some(pid) = child_id.and_then(|id| Pid::from_raw(id.cast_signed())) {
            // The program may have just exited.
            let _ = kill_process(pid, signal);
        }
    }

    async fn ended(&mut self) {
        // After an error, there is no child left to wait for.
        let _ = self.child.wait().await;
        if let Some(processes) = &self.processes {
            processes.ended().await;
        }
    }
}
