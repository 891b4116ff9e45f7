//! Tests that start agents as real processes, with one module for each feature. They are one test
//! program, so that they all wait side by side.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool tells its user"
)]
#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "what a test expected is said by its failing; helpers of tests count as tests"
)]

mod access_control;
mod activity;
mod agent;
mod backups;
mod client_agents;
mod command_line;
mod commands;
mod datacenters;
mod demo;
mod drill;
mod encryption;
mod first_steps;
mod front_door;
mod kubernetes;
mod kv;
mod locks;
mod manual;
mod mesh;
mod migration;
mod overload;
mod reference;
mod registries;
mod rust_client;
mod servers;
mod storage;
mod support;
mod upgrades;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tribune_testkit::http::Answer;
use tribune_testkit::{Agent, AgentCommand, Signal, command};

/// The program under test: `TRIBUNE_PROGRAM`, or this build.
fn program_path() -> PathBuf {
    let Some(path) = std::env::var_os("TRIBUNE_PROGRAM") else {
        return env!("CARGO_BIN_EXE_tribune").into();
    };
    // Cargo starts tests in their crate, and users name the program from the workspace.
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// A number that the environment may set.
fn env_number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// A server with its data in a directory.
fn server(data: &Path) -> AgentCommand {
    AgentCommand::server(program_path(), data)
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
    let mut command = command(program_path());
    command
        .args(words)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    command
}

fn is_good(answer: &anyhow::Result<Answer>) -> bool {
    answer.as_ref().is_ok_and(|answer| answer.status == 200)
}
