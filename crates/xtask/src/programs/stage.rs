//! The environment of a tested program: a new agent on its default ports, in separate namespaces.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result};
use tribune_testkit::{Agent, AgentCommand, Process};

use super::acl;
use crate::workspace;

/// The environment of one tested program.
pub struct Stage {
    /// Holds the built program and the logs.
    pub folder: PathBuf,
    /// The agent's program.
    pub tribune: PathBuf,
}

impl Stage {
    /// Starts a development agent on its default ports.
    pub fn agent(&self) -> Result<Agent> {
        self.agent_command().start()
    }

    pub fn agent_command(&self) -> AgentCommand {
        AgentCommand::dev(&self.tribune).usual_ports().folder(&self.folder)
    }

    /// Starts a server with access control, and then a client agent on the default ports.
    pub fn client_agent(&self) -> Result<(Agent, Agent)> {
        let (server, data) = (AgentCommand::dev(&self.tribune), self.folder.join("client"));
        workspace::empty_folder(&data)?;
        let running = acl::start(server.clone())?;
        let client = AgentCommand::client(&self.tribune, "client", &data, &[server]);
        Ok((running, acl::start(client.usual_ports().folder(&self.folder))?))
    }

    /// Starts a program in the folder, which also gets its log.
    pub fn start(&self, name: &str, command: &mut Command) -> Result<Process> {
        Process::spawn(name, command.current_dir(&self.folder), Some(&self.folder))
    }

    /// Writes a file into the folder and returns its path.
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.folder.join(name);
        fs::write(&path, text).with_context(|| path.display().to_string())?;
        Ok(path)
    }
}

/// The rest of the last line with this prefix.
pub fn last_value(log: &str, start: &str) -> String {
    let last = log.lines().rev().find_map(|line| line.strip_prefix(start));
    last.unwrap_or("nothing yet").trim().to_owned()
}

/// The context of an error that explains why a program is not available on this machine.
#[derive(Debug)]
pub struct Absent;

impl fmt::Display for Absent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it cannot be had here")
    }
}

pub fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}
