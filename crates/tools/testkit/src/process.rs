//! A child process: its output, its resources, its end.
//! Invariant: dropping the value ends the process.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tribune_os::inspect;
use tribune_os::posix::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::wait_until;

/// A running process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: File,
    /// When it was started.
    pub started: Instant,
}

/// The error of a process that ended too early.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Ended(String);

/// The prefixes of the variables that configure a client. Other `TRIBUNE_*` variables configure the
/// tests themselves.
const CLIENT_VARIABLES: [&str; 8] = [
    "CONSUL_",
    "TRIBUNE_CA",
    "TRIBUNE_CLIENT_",
    "TRIBUNE_GRPC_",
    "TRIBUNE_HTTP_",
    "TRIBUNE_NAMESPACE",
    "TRIBUNE_PARTITION",
    "TRIBUNE_TLS_",
];

/// A command without the environment variables that configure a client, such as `CONSUL_HTTP_ADDR`.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if CLIENT_VARIABLES
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            command.env_remove(&name);
        }
    }
    command
}

impl Process {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts a command. Its output goes to the file `NAME.log` of a folder, or to a nameless one.
    ///
    /// # Errors
    /// It does not start, or its log cannot be written.
    pub fn spawn(name: &str, command: &mut Command, log_folder: Option<&Path>) -> Result<Self> {
        let log = match log_folder {
            Some(folder) => {
                let path = folder.join(format!("{name}.log"));
                let mut file = File::options();
                file.read(true).write(true).create(true).truncate(true);
                file.open(&path)
                    .with_context(|| path.display().to_string())?
            }
            None => tempfile::tempfile()?,
        };
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log.try_clone()?);
        let started = Instant::now();
        let child = command.spawn().with_context(|| format!("start {name}"))?;
        Ok(Self {
            name: name.to_owned(),
            child,
            log,
            started,
        })
    }

    /// The output so far.
    pub fn log(&self) -> String {
        let bytes = self
            .log
            .metadata()
            .map(|file| file.len())
            .unwrap_or_default();
        let mut log = vec![0; usize::try_from(bytes).unwrap_or_default()];
        match self.log.read_exact_at(&mut log, 0) {
            Ok(()) => String::from_utf8_lossy(&log).into_owned(),
            Err(error) => format!("the log cannot be read: {error}"),
        }
    }

    /// The end of the log, for messages.
    pub fn last_lines(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }

    /// Waits until the output contains a string.
    ///
    /// # Errors The process ended without it, or did not print it in time.
    pub fn wait_for_log(&mut self, text: &str) -> Result<Instant> {
        wait_until(&format!("{} prints {text:?}", self.name), || {
            // In this order, since output from before the end counts.
            let running = self.check_running();
            if !self.log().contains(text) {
                running?;
                bail!("it printed:\n{}", self.last_lines());
            }
            Ok(())
        })?;
        Ok(Instant::now())
    }

    /// # Errors
    /// It has [`Ended`].
    pub fn check_running(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else {
            return Ok(());
        };
        Err(Ended(format!(
            "{} ended with {status}:\n{}",
            self.name,
            self.last_lines()
        ))
        .into())
    }

    /// Sends a signal.
    ///
    /// # Errors The process has ended.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.child), signal)
            .with_context(|| format!("signal {}", self.name))
    }

    /// Sends SIGSTOP, and waits until all threads have stopped.
    ///
    /// # Errors
    /// It has exited.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), events)?;
        ensure!(
            status.is_some_and(|it| it.stopped()),
            "{} has exited",
            self.name
        );
        Ok(())
    }

    /// Waits until it ends by itself.
    ///
    /// # Errors
    /// It does not end in time.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let mut ended = None;
        wait_until(&format!("{} ends", self.name), || {
            ended = self.child.try_wait()?;
            ensure!(ended.is_some(), "it printed:\n{}", self.last_lines());
            Ok(())
        })?;
        ended.context("it has ended")
    }

    /// Ends the process as Ctrl-C does.
    ///
    /// # Errors The process failed, or did not end in time.
    pub fn interrupt(&mut self) -> Result<()> {
        self.signal(Signal::INT)?;
        self.finish().map(drop)
    }

    /// Waits until the process ends by itself, and returns its output.
    ///
    /// # Errors The process failed, or did not end in time.
    pub fn finish(&mut self) -> Result<String> {
        let status = self.wait()?;
        if !status.success() {
            bail!("{} ended with {status}:\n{}", self.name, self.last_lines());
        }
        Ok(self.log())
    }

    /// Ends the process at once, as `kill -9` does.
    pub fn kill(mut self) {
        let _ = self.child.kill();
    }

    /// A figure of its memory in KiB, such as `VmRSS`.
    ///
    /// # Errors The process has ended, or this system has no such figure.
    pub fn memory_kib(&self, figure: &str) -> Result<u64> {
        Ok(inspect::memory_kib(self.pid(), figure)?)
    }

    /// The processor time used, user and system.
    ///
    /// # Errors The process has ended.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(inspect::cpu_time(self.pid())?)
    }
}

impl Drop for Process {
    #[expect(
        clippy::print_stderr,
        reason = "whoever reads a failed test wants to see it"
    )]
    fn drop(&mut self) {
        // A program that counts for a profile writes its counts only if it ends in order.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() && self.check_running().is_ok() {
            let _ = self.signal(Signal::TERM).and_then(|()| self.wait());
        }
        // The process may have ended by itself. A destructor cannot return an error.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the last lines of {}:\n{}", self.name, self.last_lines());
        }
    }
}

/// Enough to see why the process failed.
const LAST_LINES: usize = 20;
