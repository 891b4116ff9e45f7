//! Starts agents as processes and sends them requests, for all tests and tools that need real ones.
//! Not shipped. It has no code for single tests, and links no code of the server.

mod agent;
pub mod consul_agent;
pub mod http;
mod process;
pub mod recording;
pub mod relay;

use std::fmt::Debug;
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::{Result, ensure};
pub use tribune_os::posix::Signal;

pub use self::agent::{Agent, AgentCommand, free_port};
pub use self::process::{Ended, Process, command};

/// Calls `look` until it succeeds, and returns how long that took. Otherwise it returns the last
/// error.
///
/// # Errors There was no success within [`WAIT_MAX`], or a process has [`Ended`].
pub fn wait_until(what: &str, mut look: impl FnMut() -> Result<()>) -> Result<Duration> {
    let started = Instant::now();
    loop {
        let Err(error) = look() else { return Ok(started.elapsed()) };
        if error.is::<Ended>() || started.elapsed() > WAIT_MAX {
            return Err(error.context(format!("{what}: not within {:?}", started.elapsed())));
        }
        // Short intervals at first, to measure a start of 25 ms, and longer ones later, to save
        // processor time.
        thread::sleep((started.elapsed() / 16).clamp(POLL_MIN, POLL_MAX));
    }
}

/// Waits until `look` finds a value, as [`wait_until`] does.
///
/// # Errors
/// As [`wait_until`].
pub fn wait_until_equal<T: PartialEq + Debug>(
    what: &str,
    wanted: &T,
    mut look: impl FnMut() -> Result<T>,
) -> Result<Duration> {
    wait_until(what, || {
        let found = look()?;
        ensure!(found == *wanted, "{found:?} instead of {wanted:?}");
        Ok(())
    })
}

/// Repeats a read that a signal has interrupted. Sockets with a timeout need this: if a child exits
/// while its parent thread starts another one, SIGCHLD wakes any thread, even without a handler.
///
/// # Errors
/// Any other error of `read`.
pub fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Far longer than any expected wait, since CI machines are busy.
pub const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(20);
