//! Runs a program in a process group of its own, for watches, checks, sync blocks and backups.
//! Invariant: the whole group is killed at the time limit, and when the future is dropped.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;
use tribune_os::posix::{Pid, Signal, kill_process_group};
use tribune_os::process::without_leaking_pipes;

/// Runs a program until it exits, and returns `None` if it is killed at the time limit. The program
/// reads `input`, and `on_output` receives its standard output and error in the order of writing.
///
/// # Errors
/// If the program cannot be started or waited for.
pub async fn run(
    command: Command,
    input: &[u8],
    limit: Duration,
    on_output: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let stdin = if input.is_empty() {
        Stdio::null()
    } else {
        Stdio::piped()
    };
    run_with_stdin(command, stdin, input, limit, on_output).await
}

/// Like [`run`], but the caller chooses the standard input. `input` is written only if `stdin` is
/// `Stdio::piped()`.
///
/// # Errors
/// If the program cannot be started or waited for.
pub async fn run_with_stdin(
    mut command: Command,
    stdin: Stdio,
    input: &[u8],
    limit: Duration,
    mut on_output: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let (reader, writer) = without_leaking_pipes(io::pipe)?;
    command.stdin(stdin);
    command.stdout(writer.try_clone()?).stderr(writer);
    run_piped(command, input, reader, limit, &mut on_output).await
}

/// Like [`run`], but the program gets no input, and `on_output` receives only its standard output.
///
/// # Errors
/// If the program cannot be started or waited for.
pub async fn run_for_stdout(
    mut command: Command,
    limit: Duration,
    mut on_output: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let (reader, writer) = without_leaking_pipes(io::pipe)?;
    command.stdin(Stdio::null()).stdout(writer);
    run_piped(command, &[], reader, limit, &mut on_output).await
}

/// A callback that receives a program's output, one chunk at a time.
type OutputCallback<'a> = &'a mut (dyn FnMut(&[u8]) + Send);

/// Calls `start_and_wait`, and returns its future as a trait object. The compiler generates the
/// machine code of an `async fn` in each crate that awaits it. Behind a trait object, that code is
/// generated only once, in this crate.
fn run_piped<'a>(
    command: Command,
    input: &'a [u8],
    output: PipeReader,
    limit: Duration,
    on_output: OutputCallback<'a>,
) -> Pin<Box<dyn Future<Output = io::Result<Option<ExitStatus>>> + Send + 'a>> {
    Box::pin(start_and_wait(command, input, output, limit, on_output))
}

async fn start_and_wait(
    mut command: Command,
    input: &[u8],
    output: PipeReader,
    limit: Duration,
    on_output: OutputCallback<'_>,
) -> io::Result<Option<ExitStatus>> {
    let child =
        without_leaking_pipes(|| command.process_group(NEW_GROUP).kill_on_drop(true).spawn())?;
    // `command` still holds the write end of the pipe. Drop it, or the reader would never see EOF.
    drop(command);
    let id = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw);
    let mut group = Group { child, id };
    let result = timeout(limit, group.finish(input, output, on_output)).await;
    match result {
        Ok(status) => status.map(Some),
        Err(_timed_out) => {
            group.kill();
            let _ = group.child.wait().await;
            Ok(None)
        }
    }
}

/// A running program and its process group. Dropping this value kills the whole group.
struct Group {
    child: Child,
    /// The id of the process group. `None` once the program has exited, because the id may be
    /// reused.
    id: Option<Pid>,
}

impl Group {
    /// Writes `input` to the program and passes on its output, until the program exits.
    async fn finish(
        &mut self,
        input: &[u8],
        output: PipeReader,
        on_output: OutputCallback<'_>,
    ) -> io::Result<ExitStatus> {
        let mut output = Receiver::from_owned_fd(OwnedFd::from(output))?;
        let stdin = self.child.stdin.take();
        let mut piping = pin!(async {
            tokio::join!(
                write_input(stdin, input),
                read_output(&mut output, on_output)
            )
        });
        // Either may come first: a program can close its pipes and keep running, or exit while a
        // process that it started keeps them open. A finished future must not be polled again.
        let mut is_piping_done = false;
        let status = loop {
            tokio::select! {
                status = self.child.wait() => break status?,
                _ = &mut piping, if !is_piping_done => is_piping_done = true,
            }
        };
        // The program has exited on its own. Forget the id of its process group, so that `drop`
        // does not kill any background processes that it has left behind.
        self.id = None;
        if !is_piping_done {
            let _ = timeout(DRAIN_TIME_MAX, piping).await;
        }
        Ok(status)
    }

    fn kill(&mut self) {
        if let Some(id) = self.id.take() {
            // Killing fails if the group has already exited, which is harmless.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Writes `input` to the program's standard input, if that is a pipe, and closes it.
async fn write_input(stdin: Option<ChildStdin>, input: &[u8]) {
    if let Some(mut stdin) = stdin {
        // A program may close the pipe without reading its input, which is not an error.
        let _ = stdin.write_all(input).await;
    }
}

/// Passes the program's output to `on_output`, until the pipe is closed or fails.
async fn read_output(output: &mut Receiver, on_output: OutputCallback<'_>) {
    let mut buffer = [0; READ_BYTES];
    while let Ok(count) = output.read(&mut buffer).await
        && count > 0
    {
        on_output(buffer.get(..count).unwrap_or_default());
    }
}

/// The process group id that gives a program a new group, whose id is the program's process id.
const NEW_GROUP: i32 = 0;

const READ_BYTES: usize = 4096;

/// How long to keep reading after the program has exited: a process that it started may keep the
/// pipe open forever.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(100);
