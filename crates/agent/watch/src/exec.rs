//! Runs a watch's handler program. The program gets the value as JSON on its standard input, and
//! the index in `CONSUL_INDEX`. Its process group is killed on timeout, or if the future is
//! dropped.
//!
//! Invariant: at most `OUTPUT_BYTES_MAX` of the program's output is kept, however much it writes.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::process::Command;

use super::Change;

/// A program and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exec {
    /// The program followed by its arguments, which are not interpreted by a shell.
    pub args: Vec<String>,
    pub timeout: Duration,
}

/// The exit status and output of a handler program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandlerOutput {
    pub status: ExitStatus,
    /// The start of the program's standard output and standard error, combined.
    pub output: Vec<u8>,
}

impl Exec {
    /// The default time limit for a handler. It is long enough to reload a large program, yet a
    /// handler that hangs is noticed.
    pub const TIMEOUT: Duration = Duration::from_secs(300);

    /// Returns the arguments that run a command line in a shell.
    pub fn in_shell(line: &str) -> Vec<String> {
        ["/bin/sh", "-c", line].map(str::to_owned).to_vec()
    }

    /// Runs the program for a change. Dropping the future kills its process group.
    ///
    /// # Errors
    /// If the program cannot be started, or does not exit in time.
    pub async fn run(&self, change: &Change) -> io::Result<HandlerOutput> {
        let mut output = Vec::new();
        let keep_output = |bytes: &[u8]| {
            let remaining = OUTPUT_BYTES_MAX.saturating_sub(output.len());
            output.extend_from_slice(bytes.get(..remaining).unwrap_or(bytes));
        };
        let exit = tribune_subprocess::run(
            self.command(change),
            &change.json(),
            self.timeout,
            keep_output,
        )
        .await;
        match exit.map_err(|error| self.failed(&error))? {
            Some(status) => Ok(HandlerOutput { status, output }),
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

    /// Builds the command for a change. The caller must write the value to its standard input.
    pub fn command(&self, change: &Change) -> Command {
        let mut command = Command::new(self.program());
        command
            .args(self.args.iter().skip(1))
            .env("CONSUL_INDEX", &change.index)
            .env("TRIBUNE_INDEX", &change.index);
        command
    }

    /// Adds the program's name to an error that occurred while starting it.
    pub fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("cannot run {:?}: {error}", self.program()),
        )
    }
}

/// At most this many bytes of a handler's output are kept, and the rest is dropped.
///
/// Source: Consul 2.1 documentation, "Watches".
pub const OUTPUT_BYTES_MAX: usize = 4096;
