//! Real processes: agents that are killed, disks that lose power, data of earlier releases.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a tool tells its user")]
#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "what a test expected is said by its failing; helpers of tests count as tests"
)]

mod abuse;
mod access;
mod attacks;
mod backup;
mod balancer;
mod commands;
mod disk;
mod encryption;
mod end;
mod full;
mod golden;
mod history;
mod kill;
mod lock;
mod lost;
mod operate;
mod power;
mod push;
mod servers;
mod starts;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tribune_testkit::http::Answer;
use tribune_testkit::{Agent, AgentCommand, Signal, command};

const PROGRAM: &str = env!("CARGO_BIN_EXE_tribune");

/// The program that the servers of a cluster run: `TRIBUNE_PROGRAM`, or this build.
fn server_program() -> PathBuf {
    std::env::var_os("TRIBUNE_PROGRAM").map_or(PROGRAM.into(), PathBuf::from)
}

/// Reports that a test cannot run on this system. In CI, every test must run.
fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "a test cannot run: {reason}");
    println!("skipped: {reason}");
}

/// True if the tests may mount file systems and create networks. Otherwise the test is skipped.
fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip("this test needs root");
    }
    is_root
}

/// A number that the environment may set.
fn env_number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// A server with its data in a directory.
fn server(data: &Path) -> AgentCommand {
    AgentCommand::server(PROGRAM, data)
}

/// Starts a server and waits for its first write.
fn start(command: &AgentCommand) -> Agent {
    let mut agent = command.spawn().expect("the agent starts");
    agent.first_write().expect("a write");
    agent
}

/// Stops a server as an operator does.
fn stop(mut agent: Agent) {
    agent.process.signal(Signal::TERM).expect("it runs");
    assert_eq!(agent.process.wait().expect("its end").code(), Some(0));
}

/// The program with these arguments, with its output captured.
fn program(words: &[&str]) -> Command {
    let mut command = command(PROGRAM);
    command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

fn is_good(answer: &anyhow::Result<Answer>) -> bool {
    answer.as_ref().is_ok_and(|answer| answer.status == 200)
}
