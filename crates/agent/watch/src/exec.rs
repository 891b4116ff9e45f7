//! Runs a program for a change: the value as JSON on its input, the index in `CONSUL_INDEX`, in a
//! process group of its own that ends with the time limit or the future.
//! Invariant: no more than `OUTPUT_BYTES_MAX` of its output is held, however much it writes.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::Change;

/// A program and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exec {
    /// The program, then its arguments. No shell reads them.
    pub args: Vec<String>,
    pub timeout: Duration,
}

/// The result of a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    pub status: ExitStatus,
    /// The beginning of both its outputs.
    pub output: Vec<u8>,
}

impl Exec {
    /// The default time limit: enough for the reload of a large program, and a stuck one is
    /// noticed.
    pub const TIMEOUT: Duration = Duration::from_secs(300);

    /// The arguments that run a line in a shell.
    pub fn in_shell(line: &str) -> Vec<String> {
        ["/bin/sh", "-c", line].map(str::to_owned).to_vec()
    }

    /// Runs the program for a change. Dropping the future ends its process group.
    ///
    /// # Errors
    /// The program cannot be started, or does not end in time.
    pub async fn run(&self, change: &Change) -> io::Result<Ran> {
        let mut output = Vec::new();
        let keep = |bytes: &[u8]| {
            let room = OUTPUT_BYTES_MAX.saturating_sub(output.len());
            output.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
        };
        let ran =
            tribune_subprocess::run(self.command(change), &change.json(), self.timeout, keep).await;
        match ran.map_err(|error| self.failed(&error))? {
            Some(status) => Ok(Ran { status, output }),
            None => {
                let text = format!("{:?} did not exit within {:?}", self.program(), self.timeout);
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    /// Runs the program for a change with the streams and the process group of this one, and
    /// without a time limit. Dropping the future kills the program.
    ///
    /// # Errors
    /// The program cannot be started.
    pub async fn run_in_front(&self, change: &Change) -> io::Result<ExitStatus> {
        let mut command = self.command(change);
        let spawned = command.stdin(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = spawned.map_err(|error| self.failed(&error))?;
        let stdin = child.stdin.take();
        let input = [change.json(), b"\n".to_vec()].concat();
        let write = async {
            if let Some(mut stdin) = stdin {
                // A program that does not read its input closes the pipe: no error.
                let _ = stdin.write_all(&input).await;
            }
        };
        tokio::join!(child.wait(), write).0
    }

    fn program(&self) -> &str {
        self.args.first().map_or("", String::as_str)
    }

    fn command(&self, change: &Change) -> Command {
        let mut command = Command::new(self.program());
        command.args(self.args.iter().skip(1)).env("CONSUL_INDEX", &change.index);
        command
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("cannot run {:?}: {error}", self.program()))
    }
}

/// The limit of the output that is kept; the rest is dropped.
///
/// Source: Consul 2.1 documentation, "Watches".
pub const OUTPUT_BYTES_MAX: usize = 4096;
