//! Runs a program in a process group of its own, for watches, checks, sync blocks and backups.
//! Invariant: the whole group ends at the time limit, and when the future is dropped.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tribune_os::posix::{Pid, Signal, kill_process_group};
use tribune_os::process::without_leaking_pipes;

/// Runs the program to its end; None: the time limit ended it. The program reads `input`, and
/// `take` receives both its outputs in the order in which it writes them.
///
/// # Errors
/// It cannot be started or waited for.
pub async fn run(
    command: Command,
    input: &[u8],
    limit: Duration,
    take: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let stdin = if input.is_empty() {
        Stdio::null()
    } else {
        Stdio::piped()
    };
    run_with_stdin(command, stdin, input, limit, take).await
}

/// The same with any standard input. If that is a new pipe, it gets `input`.
///
/// # Errors
/// As [`run`].
pub async fn run_with_stdin(
    mut command: Command,
    stdin: Stdio,
    input: &[u8],
    limit: Duration,
    mut take: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let (reader, writer) = without_leaking_pipes(io::pipe)?;
    command.stdin(stdin);
    command.stdout(writer.try_clone()?).stderr(writer);
    run_piped(command, input, reader, limit, &mut take).await
}

/// The same without input. `take` receives only the standard output.
///
/// # Errors
/// As [`run`].
pub async fn run_for_stdout(
    mut command: Command,
    limit: Duration,
    mut take: impl FnMut(&[u8]) + Send,
) -> io::Result<Option<ExitStatus>> {
    let (reader, writer) = without_leaking_pipes(io::pipe)?;
    command.stdin(Stdio::null()).stdout(writer);
    run_piped(command, &[], reader, limit, &mut take).await
}

/// Receives the output of a program, part by part.
type Take<'a> = &'a mut (dyn FnMut(&[u8]) + Send);

/// Returns a box, so that the crates that await it do not compile it again.
fn run_piped<'a>(
    command: Command,
    input: &'a [u8],
    output: PipeReader,
    limit: Duration,
    take: Take<'a>,
) -> Pin<Box<dyn Future<Output = io::Result<Option<ExitStatus>>> + Send + 'a>> {
    Box::pin(start_and_wait(command, input, output, limit, take))
}

async fn start_and_wait(
    mut command: Command,
    input: &[u8],
    output: PipeReader,
    limit: Duration,
    take: Take<'_>,
) -> io::Result<Option<ExitStatus>> {
    let child = without_leaking_pipes(|| command.process_group(0).kill_on_drop(true).spawn())?;
    // The command holds the writing end of the pipe, which must close with the program.
    drop(command);
    let id = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw);
    let mut group = Group { child, id };
    let ended = timeout(limit, group.finish(input, output, take)).await;
    match ended {
        Ok(status) => status.map(Some),
        Err(_) => {
            group.kill();
            let _ = group.child.wait().await;
            Ok(None)
        }
    }
}

/// A program and all that it started. They end when this is dropped.
struct Group {
    child: Child,
    /// None once the program has ended: another process may have its id.
    id: Option<Pid>,
}

impl Group {
    async fn finish(
        &mut self,
        input: &[u8],
        output: PipeReader,
        take: Take<'_>,
    ) -> io::Result<ExitStatus> {
        let mut output = Receiver::from_owned_fd(OwnedFd::from(output))?;
        let stdin = self.child.stdin.take();
        let piping = async {
            let write = async {
                if let Some(mut stdin) = stdin {
                    // A program that does not read its input closes the pipe: no error.
                    let _ = stdin.write_all(input).await;
                }
            };
            let read = async {
                let mut part = [0; READ_BYTES];
                while let Ok(count @ 1..) = output.read(&mut part).await {
                    take(part.get(..count).unwrap_or_default());
                }
            };
            tokio::join!(write, read)
        };
        let mut piping = pin!(piping);
        let mut piped = false;
        let status = loop {
            tokio::select! {
                status = self.child.wait() => break status?,
                _ = &mut piping, if !piped => piped = true,
            }
        };
        // The program has ended by itself, so processes that it left may run on.
        self.id = None;
        if !piped {
            let _ = timeout(REST_TIME_MAX, piping).await;
        }
        Ok(status)
    }

    fn kill(&mut self) {
        if let Some(id) = self.id.take() {
            // The group may have ended already.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
    }
}

const READ_BYTES: usize = 4096;

/// How long to read the output after the program has ended: a process that it started may keep the
/// pipe open forever.
const REST_TIME_MAX: Duration = Duration::from_millis(100);
