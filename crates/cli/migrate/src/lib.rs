//! `migrate`: moves a running Consul fleet to Tribune's servers, and back. `run` moves it to new
//! machines, and `in_place` on the servers' own. It talks to both clusters through their HTTP API,
//! and reaches the servers' files and processes through a `shell`.
//!
//! Invariant: wherever a command is killed, at most one cluster accepts writes, and the one that
//! accepts them next has every acknowledged write.
//!
//! In this crate, the *move* is the migration to Tribune, and the *way back* is the return to
//! Consul. The *gap* is the short time in either of them during which no cluster accepts writes.

#![forbid(unsafe_code)]

pub mod back;
mod consul;
mod consul_start;
mod directory;
mod fence;
mod in_place;
mod join;
pub mod machine;
pub mod plan;
mod rejoin;
mod roll_call;
pub mod run;
mod saved_commands;
mod security;
mod servers;
mod shell;
pub mod status;
mod supervisor;
mod target;
mod temporary_server;
#[cfg(test)]
mod testing;
mod trial;

use std::fmt::Display;
use std::time::Duration;

use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Command, Failure, Flag, Parsed};

pub const COMMAND: Command = Command {
    name: "migrate",
    synopsis: "Moves a running Consul fleet to Tribune's servers, and back",
    help: "
Replaces the servers of a Consul datacenter with Tribune's while its agents
keep running. Keys, services, sessions, locks and tokens stay as they are.

    $ {program} migrate plan -in-place
    $ {program} migrate run -in-place
    $ {program} migrate status
    $ {program} migrate back -in-place
",
    ..Command::PARENT
};

const TIMEOUT_FLAG: Flag = Flag::text(
    "timeout",
    "How long to wait for each step: 1m by default, or 1h if you stop servers yourself.",
);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// The default timeout of a step when the operator stops or starts the servers manually.
const TIMEOUT_MANUAL: Duration = Duration::from_secs(3600);
/// The exit code if the operator must change something before migrating to Tribune.
const MUST_CHANGE: u8 = 2;
/// The maximum number of names that one message lists. `migrate status` shows all agents.
const NAMES_MAX: usize = 10;

/// Returns how long to wait for each step: the value of `-timeout`, or else a default.
fn timeout(flags: &Parsed, is_manual: bool) -> Result<Duration, Failure> {
    let default = if is_manual {
        TIMEOUT_MANUAL
    } else {
        TIMEOUT_DEFAULT
    };
    Ok(flags.duration("timeout")?.unwrap_or(default))
}

/// Runs `work`, and returns an error if the operator presses Ctrl-C first. Without this, the signal
/// would kill the process silently. With an error, the caller can print that the migration is
/// incomplete, and how to continue it.
async fn interruptible<T, E: From<Failure>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let mut signals = Signals::listen()?;
    tokio::select! {
        result = work => result,
        _ = signals.next() => Err(Failure::text("Interrupted. Writes may be failing").into()),
    }
}

/// Formats names for a message, and shortens a long list to the form `a, b and 3 more`.
fn listed<T: Display>(names: impl IntoIterator<Item = T>) -> String {
    let mut texts = Vec::new();
    for name in names {
        texts.push(name.to_string());
    }
    first_names(&texts)
}

/// Joins the first `NAMES_MAX` names with commas, and says how many more there are.
fn first_names(names: &[String]) -> String {
    let (shown, others) = names.split_at(names.len().min(NAMES_MAX));
    match others.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Formats a duration for a message, such as `1.50 s`.
fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// Returns the time that has passed since `wall_ms`, a Unix time in milliseconds.
fn since(wall_ms: u64) -> Duration {
    Duration::from_millis(tribune_base::clock::wall_ms().saturating_sub(wall_ms))
}
