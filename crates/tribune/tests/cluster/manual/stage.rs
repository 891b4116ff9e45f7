//! The environment of one page: a folder, a loopback network and the program on the path, so that
//! parallel pages can use the usual ports. Where 127.0.0.1 is the only loopback address, pages
//! take turns on it.
//! Invariant: dropping the value stops the agent and removes the folder.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;
use tribune_testkit::{Agent, Signal, wait_until};

use super::targets::ENGINE_SOCKET;

/// The addresses of this machine in the pages begin with this.
const HERE: &str = "127.0.0.";

/// The usual ports of HTTP, DNS, the servers and gossip.
const PORTS: [u16; 4] = [8500, 8600, 8300, 8301];

/// The networks for pages are 127.64.0.0/24 to 127.127.255.0/24, which other tests and people
/// rarely use.
const NETWORKS: u32 = 1 << 14;
const FIRST_NETWORK: u32 = 0x7f40_0000;

/// Whoever has locked this temporary file may use the usual ports of 127.0.0.1.
const TURN_FILE: &str = "tribune-pages.lock";

pub struct Stage {
    agent: Option<Agent>,
    pub folder: TempDir,
    /// The first address of the network.
    pub address: Ipv4Addr,
    /// Reserves the network.
    _reservation: OwnedFd,
    /// The environment variables of the shell and the agents.
    pub variables: Vec<(&'static str, String)>,
}

impl Stage {
    pub fn new() -> Stage {
        let folder = tempfile::tempdir().expect("a folder");
        let programs = folder.path().join(".bin");
        std::fs::create_dir_all(&programs).expect("a folder");
        for name in ["tribune", "consul"] {
            std::os::unix::fs::symlink(crate::program_path(), programs.join(name)).expect("a link");
        }
        let (address, reservation) = reserve_network();
        let path = std::env::var("PATH").unwrap_or_default();
        let variables = vec![
            ("PATH", format!("{}:{path}", programs.display())),
            ("CONSUL_HTTP_ADDR", format!("{address}:8500")),
            // Pages about containers use the test's own engine.
            (
                "DOCKER_HOST",
                format!("unix://{}/{ENGINE_SOCKET}", folder.path().display()),
            ),
            ("LC_ALL", "C".to_owned()),
            ("SHELL", "/bin/sh".to_owned()),
        ];
        Stage {
            agent: None,
            folder,
            address,
            _reservation: reservation,
            variables,
        }
    }

    /// A text of the page with the addresses of this environment.
    pub fn on_stage(&self, text: &str) -> String {
        text.replace("localhost", "127.0.0.1")
            .replace(HERE, &self.network())
    }

    /// Output from this environment with the addresses of the page.
    pub fn on_page(&self, text: &str) -> String {
        text.replace(&self.network(), HERE)
    }

    /// The beginning of its addresses.
    fn network(&self) -> String {
        self.address.to_string().trim_end_matches('1').to_owned()
    }

    /// Stops the agent, if one runs.
    pub fn stop_agent(&mut self) -> anyhow::Result<()> {
        if let Some(mut agent) = self.agent.take() {
            // The same as Ctrl-C. The agent may already have stopped.
            let _ = agent.process.signal(Signal::INT);
            agent.process.wait()?;
        }
        Ok(())
    }

    /// Starts an agent with the page's command. It replaces the running one.
    pub fn start_agent(&mut self, command: &str) -> anyhow::Result<()> {
        self.stop_agent()?;
        let address = self.address;
        let command = self.on_stage(command.trim());
        let mut shell = Command::new("bash");
        shell
            .arg("-c")
            .arg(format!("exec {command} -bind={address} -client={address}"));
        shell.envs(self.variables.iter().map(|(name, value)| (name, value)));
        shell.current_dir(self.folder.path()).process_group(0);
        let http = SocketAddr::from((address, PORTS[0]));
        let agent = Agent::spawn(".agent", &mut shell, http, Some(self.folder.path()))?;
        self.agent.insert(agent).wait_until_ready()
    }

    /// The last output of the agent.
    pub fn log(&self) -> String {
        self.agent
            .as_ref()
            .map(|agent| agent.process.last_lines())
            .unwrap_or_default()
    }
}

/// A network for this page alone, with all usual ports free at its first address.
pub fn reserve_network() -> (Ipv4Addr, OwnedFd) {
    // Any start is right. This one rarely meets another process, or a network that was just used.
    static PAGES: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id()
        .wrapping_mul(64)
        .wrapping_add(PAGES.fetch_add(1, Ordering::Relaxed));
    for next in 0..NETWORKS {
        let network = FIRST_NETWORK | (first.wrapping_add(next) % NETWORKS) << 8;
        let last_port = (Ipv4Addr::from(network | 254), u16::MAX);
        let reservation = match UdpSocket::bind(last_port) {
            Ok(reservation) => reservation,
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                return reserve_localhost();
            }
            Err(_) => continue,
        };
        let address = Ipv4Addr::from(network | 1);
        check_ports(address).expect("free ports: end what listens on 0.0.0.0");
        return (address, reservation.into());
    }
    panic!("no network is free in 127.64.0.0/10");
}

/// Waits until no other page uses 127.0.0.1.
fn reserve_localhost() -> (Ipv4Addr, OwnedFd) {
    let address = Ipv4Addr::LOCALHOST;
    // The wait has no limit of its own, since each page ahead of this one has.
    let reservation = File::create(std::env::temp_dir().join(TURN_FILE)).expect("a file");
    reservation.lock().expect("the lock");
    // The processes of the last page may still be exiting.
    wait_until("the usual ports are free", || check_ports(address))
        .expect("free ports: stop the demo or the agent that runs on this machine");
    (address, reservation.into())
}

fn check_ports(address: Ipv4Addr) -> anyhow::Result<()> {
    for port in PORTS {
        let tcp = TcpListener::bind((address, port));
        let udp = UdpSocket::bind((address, port));
        if let Some(error) = tcp.err().or(udp.err()) {
            anyhow::bail!("port {port} is taken: {error}");
        }
    }
    Ok(())
}
