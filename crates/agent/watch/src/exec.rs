//! Runs a program for a change: the value as JSON on its input, the index in `CONSUL_INDEX`, in a
//! process group of its own that ends with the time limit or the future.
//! Invariant: no more than `OUTPUT_BYTES_MAX` of its output is held, however much it writes.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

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
                let text = format!(
                    "{:?} did not exit within {:?}",
                    self.program(),
                    self.timeout
                );
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    fn program(&self) -> &str {
        self.args.first().map_or("", String::as_str)
    }

    /// The command for a change. Whoever starts it must write the value to its input.
    pub fn command(&self, change: &Change) -> Command {
        let mut command = Command::new(self.program());
        command
            .args(self.args.iter().skip(1))
            .env("CONSUL_INDEX", &change.index);
        command
    }

    /// Adds the name of the program to the error of its start.
    pub fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("cannot run {:?}: {error}", self.program()),
        )
    }
}

/// The limit of the output that is kept; the rest is dropped.
///
/// Source: Consul 2.1 documentation, "Watches".
pub const OUTPUT_BYTES_MAX: usize = 4096;
