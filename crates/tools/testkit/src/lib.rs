//! Starts agents as processes and sends them requests, for all tests and tools that need real ones.
//! Not shipped. It has no code for single tests, and links no code of the server.

mod agent;
pub mod consul_agent;
pub mod http;
mod process;
pub mod recording;
pub mod reference;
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
        let look_started = Instant::now();
        let Err(error) = look() else {
            return Ok(started.elapsed());
        };
        if error.is::<Ended>() || started.elapsed() > WAIT_MAX {
            return Err(error.context(format!("{what}: not within {:?}", started.elapsed())));
        }
        thread::sleep(poll_pause(started.elapsed(), look_started.elapsed()));
    }
}

/// The pause before the next poll. It is short at first, to measure a start of 25 ms, and grows
/// with the wait.
///
/// A slow poll gets a longer pause. It may start a process or ask a debug build on a busy machine,
/// and would otherwise take the processor from the agents that it waits for.
fn poll_pause(waited: Duration, poll_time: Duration) -> Duration {
    let for_wait = (waited / 16).clamp(POLL_MIN, POLL_MAX);
    let for_cost = (poll_time * SLOW_POLL_FACTOR).min(SLOW_POLL_MAX);
    for_wait.max(for_cost)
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
/// The pause after a slow poll is this many times as long as the poll.
const SLOW_POLL_FACTOR: u32 = 10;
/// The limit of that pause. A blocking query is slow too, but takes no processor time.
const SLOW_POLL_MAX: Duration = Duration::from_millis(100);
