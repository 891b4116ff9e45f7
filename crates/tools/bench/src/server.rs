//! The measured servers as processes: agents, and this program in other roles.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;
use tribune_testkit::{Agent, AgentCommand, Process, Signal, command, free_port, http, wait_until};

use crate::wire::Connection;

/// A measured server; dropping this ends it.
#[derive(Debug)]
pub struct Server {
    process: Process,
    /// Its address.
    pub http: SocketAddr,
    /// The time from its start to its first successful answer.
    pub ready: Duration,
    /// The command and the data folder of an agent.
    agent: Option<(AgentCommand, TempDir)>,
}

/// How to start a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// In memory.
    Dev,
    /// As a single server with its data on the disk.
    Durable,
}

impl Server {
    /// Starts the program as an agent and waits for its first write.
    pub fn agent(program: &Path, mode: Mode) -> Result<Self> {
        let folder = data_directory()?;
        let command = match mode {
            Mode::Dev => AgentCommand::dev(program),
            Mode::Durable => AgentCommand::server(program, folder.path()),
        };
        let limits = "limits { http_max_conns_per_client = 20000 }";
        Self::start_agent(command.arg("-log-level=warn").config(limits), folder)
    }

    /// Starts agents that need each other for their first write.
    pub fn together(commands: &[AgentCommand]) -> Result<Vec<Self>> {
        let agents = commands
            .iter()
            .map(|it| it.clone().arg("-log-level=warn").spawn())
            .collect::<Result<Vec<_>>>()?;
        let ready = |mut agent: Agent| {
            let ready = agent.first_write()?;
            Ok(Self {
                process: agent.process,
                http: agent.http,
                ready,
                agent: None,
            })
        };
        agents.into_iter().map(ready).collect()
    }

    /// Kills an agent and starts it again with the same data.
    pub fn restart(self) -> Result<Self> {
        let (command, folder) = self.agent.context("it has no data")?;
        self.process.kill();
        Self::start_agent(command, folder)
    }

    fn start_agent(command: AgentCommand, folder: TempDir) -> Result<Self> {
        let mut agent = command.spawn()?;
        let ready = agent.first_write()?;
        let process = agent.process;
        let http = agent.http;
        Ok(Self {
            process,
            http,
            ready,
            agent: Some((command, folder)),
        })
    }

    /// Starts this program as the bare server, with bodies of this size.
    pub fn bare(bytes: usize) -> Result<Self> {
        Self::own("bare", "127.0.0.1", &["--bytes", &bytes.to_string()])
    }

    /// Starts this program as the floor for writes, in `count` processes. The first one leads.
    pub fn floor(data: &Path, count: usize) -> Result<Vec<Self>> {
        let file = |number: usize| data.join(format!("floor{number}")).display().to_string();
        let follower = |number| Self::own("follower", "127.0.0.1", &[&file(number)]);
        let mut servers = (1..count).map(follower).collect::<Result<Vec<_>>>()?;
        let mut arguments = vec![file(0)];
        arguments.extend(servers.iter().map(|follower| follower.http.to_string()));
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        servers.insert(0, Self::own("floor", "127.0.0.1", &arguments)?);
        Ok(servers)
    }

    /// Starts this program as a target that answers as the path says, for example for HTTP checks.
    /// At 0.0.0.0, it has every loopback address.
    pub fn target(address: &str) -> Result<Self> {
        Self::own("target", address, &[])
    }

    fn own(role: &str, address: &str, arguments: &[&str]) -> Result<Self> {
        let http = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let mut run = command(std::env::current_exe()?);
        run.arg(role)
            .arg(format!("{address}:{}", http.port()))
            .args(arguments);
        Self::start(role, &mut run, http)
    }

    /// Starts a program, and waits until it accepts connections at its address.
    pub fn start(name: &str, run: &mut Command, http: SocketAddr) -> Result<Self> {
        let mut process = Process::spawn(name, run, None)?;
        let ready = wait_until(&format!("{name} accepts connections"), || {
            process.check_running()?;
            http::Connection::open(http).map(drop)
        })?;
        Ok(Self {
            process,
            http,
            ready,
            agent: None,
        })
    }

    /// Ends the program with a signal that lets it complete its requests.
    pub fn terminate(mut self) -> Result<()> {
        self.process.signal(Signal::TERM)?;
        self.process.finish().map(drop)
    }

    /// The address of an agent's DNS.
    pub fn dns(&self) -> Result<SocketAddr> {
        Ok(self.agent.as_ref().context("it is not an agent")?.0.dns())
    }

    /// A persistent connection to the server.
    pub async fn connect(&self) -> Result<Connection> {
        Connection::open(self.http).await
    }

    /// The processor time of the server, user and system.
    pub fn cpu(&self) -> Result<Duration> {
        self.process.cpu()
    }

    pub fn wake_ups(&self) -> Result<u32> {
        wake_ups(&self.process.pid().to_string())
    }

    /// The present memory of the server, in bytes.
    pub fn rss(&self) -> Result<f64> {
        Ok(f64::from(u32::try_from(self.process.memory_kib("VmRSS")?)?) * 1024.0)
    }
}

/// In the build directory: the one for temporary files may be in memory, where syncs are free.
pub fn data_directory() -> Result<TempDir> {
    let own_program = std::env::current_exe()?;
    Ok(TempDir::new_in(
        own_program
            .parent()
            .context("a program without a directory")?,
    )?)
}

/// How often the living threads of a process have slept.
pub fn wake_ups(pid: &str) -> Result<u32> {
    Ok(u32::try_from(tribune_os::inspect::wake_ups(pid.parse()?)?)?)
}
