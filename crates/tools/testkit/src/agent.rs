//! Starts agents, and represents running ones.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use tribune_os::inspect::NoticeSocket;
use tribune_os::process::limits::raise_open_files;

use crate::http::{Connection, request};
use crate::process::{Process, command};
use crate::{WAIT_MAX, uninterrupted, wait_until};

/// The command of an agent. It chooses the ports at once, so that other agents can be configured
/// with them before the start, and keeps them for a restart.
///
/// Several agents at a time:
/// ```no_run
/// # fn main() -> anyhow::Result<()> {
/// use tribune_testkit::AgentCommand;
/// let server = |name: &str| {
///     let data = format!("/tmp/example/{name}");
///     AgentCommand::server("target/debug/tribune", data.as_ref()).arg(format!("-node={name}"))
/// };
/// let commands = ["a", "b", "c"].map(server);
/// let mut agents = commands.iter().map(AgentCommand::spawn).collect::<anyhow::Result<Vec<_>>>()?;
/// for agent in &mut agents {
///     agent.wait_until_ready()?;
/// }
/// agents.remove(0).process.kill();
/// agents.push(commands[0].start()?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AgentCommand {
    program: PathBuf,
    arguments: Vec<String>,
    config: String,
    variables: Vec<(String, String)>,
    ulimit: Option<String>,
    obeys_file_modes: bool,
    folder: Option<PathBuf>,
    address: Ipv4Addr,
    /// The file of another host's network namespace.
    namespace: Option<String>,
    /// By their names in the configuration. Missing ones have their defaults.
    pub ports: BTreeMap<&'static str, u16>,
}

impl AgentCommand {
    /// An agent named `node1` that stores everything in memory.
    pub fn dev(program: impl Into<PathBuf>) -> Self {
        Self::new(program.into(), &["-dev"])
    }

    /// A single server named `node1`, with its data in a directory.
    pub fn server(program: impl Into<PathBuf>, data: &Path) -> Self {
        let data = format!("-data-dir={}", data.display());
        Self::new(program.into(), &["-server", "-bootstrap-expect=1", &data])
    }

    /// A client agent with this name in the cluster of these servers, with its data in a directory.
    pub fn client(program: impl Into<PathBuf>, name: &str, data: &Path, servers: &[Self]) -> Self {
        let data = format!("-data-dir={}", data.display());
        let client = Self::new(program.into(), &[&data]).arg(format!("-node={name}"));
        servers.iter().fold(client, Self::join)
    }

    /// Servers that form one cluster: `node1`, `node2` and so on, each with its data in a directory
    /// of its name.
    pub fn cluster(program: &Path, data: &Path, count: usize) -> Vec<Self> {
        let server = |number: usize| {
            let name = format!("node{number}");
            Self::server(program, &data.join(&name)).arg(format!("-node={name}"))
        };
        Self::form_cluster((1..=count).map(server).collect())
    }

    /// Lets servers form one cluster.
    pub fn form_cluster(servers: Vec<Self>) -> Vec<Self> {
        let expected = format!("-bootstrap-expect={}", servers.len());
        let join = |server: &Self| {
            servers
                .iter()
                .fold(server.clone().arg(&expected), Self::join)
        };
        servers.iter().map(join).collect()
    }

    /// Joins the gossip pool of another agent, and with it its cluster.
    #[must_use]
    pub fn join(self, other: &Self) -> Self {
        self.arg(format!("-retry-join={}", other.gossip()))
    }

    fn new(program: PathBuf, arguments: &[&str]) -> Self {
        let common = ["agent", "-bind=127.0.0.1", "-node=node1"]
            .iter()
            .chain(arguments);
        Self {
            program,
            arguments: common.map(|argument| (*argument).to_owned()).collect(),
            config: String::new(),
            variables: Vec::new(),
            ulimit: None,
            obeys_file_modes: false,
            folder: None,
            address: Ipv4Addr::LOCALHOST,
            namespace: None,
            ports: PORT_NAMES.iter().map(|name| (*name, free_port())).collect(),
        }
    }

    /// Adds an argument, which overrides an earlier one of the same name.
    #[must_use]
    pub fn arg(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds lines of configuration, in HCL.
    #[must_use]
    pub fn config(mut self, hcl: &str) -> Self {
        self.config.push('\n');
        self.config.push_str(hcl);
        self
    }

    /// Limits the agent's resources, as the shell's `ulimit` does: `-d 1048576` is 1 GiB of data.
    /// Limit data rather than address space: allocators reserve much more address space than they
    /// use.
    #[must_use]
    pub fn ulimit(mut self, limit: impl Into<String>) -> Self {
        self.ulimit = Some(limit.into());
        self
    }

    /// Lets the modes of files hold for an agent that root starts. Source: setpriv(1).
    #[must_use]
    pub fn obey_file_modes(mut self) -> Self {
        self.obeys_file_modes = true;
        self
    }

    /// Sets the working directory, which also holds `agent.log`. Without one, it has no name.
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Uses another address of this host, and there the default ports.
    #[must_use]
    pub fn on_address(mut self, address: Ipv4Addr) -> Self {
        self.address = address;
        self.arg(format!("-bind={address}"))
            .arg(format!("-client={address}"))
            .usual_ports()
    }

    /// Runs the agent on another host: in the network namespace of a file, with an address of it.
    /// The agent cannot report there that it is ready. Source: nsenter(1).
    #[must_use]
    pub fn on_host(mut self, namespace: &str, address: Ipv4Addr) -> Self {
        self.namespace = Some(namespace.to_owned());
        self.on_address(address)
    }

    /// Uses the default ports, for programs that cannot use others.
    #[must_use]
    pub fn usual_ports(mut self) -> Self {
        self.ports.clear();
        self
    }

    /// The address of its HTTP API.
    pub fn http(&self) -> SocketAddr {
        self.address("http", 8500)
    }

    /// The address of its DNS server.
    pub fn dns(&self) -> SocketAddr {
        self.address("dns", 8600)
    }

    /// Its address in the gossip pool.
    pub fn gossip(&self) -> SocketAddr {
        self.address("serf_lan", 8301)
    }

    /// Its address for other servers.
    pub fn rpc(&self) -> SocketAddr {
        self.address("server", 8300)
    }

    fn address(&self, name: &str, usual: u16) -> SocketAddr {
        (self.address, self.ports.get(name).copied().unwrap_or(usual)).into()
    }

    /// Starts the agent without waiting for it.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(&self) -> Result<Agent> {
        let mut words = Vec::new();
        if let Some(namespace) = &self.namespace {
            words.extend(["nsenter".to_owned(), format!("--net={namespace}")]);
        }
        if self.obeys_file_modes {
            let without = [
                "setpriv",
                "--bounding-set=-dac_override",
                "--inh-caps=-dac_override",
            ];
            words.extend(without.map(str::to_owned));
        }
        if let Some(limit) = &self.ulimit {
            let script = format!("ulimit {limit}; exec \"$0\" \"$@\"");
            words.extend(["sh".to_owned(), "-c".to_owned(), script]);
        }
        words.push(self.program.display().to_string());
        let mut run = command(&words[0]);
        run.args(&words[1..]).args(&self.arguments);
        let mut config = String::from("ports {");
        for (name, port) in &self.ports {
            write!(config, " {name} = {port}")?;
        }
        write!(config, " }}\n{}", self.config)?;
        run.args(["-hcl", &config]).envs(self.variables.clone());
        if let Some(folder) = &self.folder {
            run.current_dir(folder);
        }
        Agent::spawn("agent", &mut run, self.http(), self.folder.as_deref())
    }

    /// Starts the agent and waits until it is ready.
    ///
    /// # Errors The agent does not become ready.
    pub fn start(&self) -> Result<Agent> {
        let mut agent = self.spawn()?;
        agent.wait_until_ready()?;
        Ok(agent)
    }
}

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    pub process: Process,
    /// The address of its HTTP API.
    pub http: SocketAddr,
    /// The socket on which it reports that it is ready.
    notices: NoticeSocket,
}

impl Agent {
    /// Starts a command that becomes an agent, without waiting for it.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn(
        name: &str,
        command: &mut Command,
        http: SocketAddr,
        log_folder: Option<&Path>,
    ) -> Result<Self> {
        // A test that was killed may have left its socket behind, so the name never repeats.
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)?
            .as_secs();
        let socket = format!("tribune-{}-{}-{now:x}", std::process::id(), next_number());
        let notices = NoticeSocket::bind(&socket)?;
        notices.socket.set_read_timeout(Some(NOTICE_WAIT))?;
        command.env("NOTIFY_SOCKET", &notices.address);
        Ok(Self {
            process: Process::spawn(name, command, log_folder)?,
            http,
            notices,
        })
    }

    /// Waits until the agent reports that it is ready.
    ///
    /// # Errors The agent ended, or did not report in time.
    pub fn wait_until_ready(&mut self) -> Result<()> {
        // The agent also reports what it waits for, reloads and its end.
        while self.next_notice()? != "READY=1" {}
        Ok(())
    }

    /// The next report of the agent to its service manager.
    ///
    /// # Errors The agent ended, or reported nothing in time.
    pub fn next_notice(&mut self) -> Result<String> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut notice = [0; 256];
        loop {
            match uninterrupted(|| self.notices.socket.recv(&mut notice)) {
                Ok(len) => {
                    let notice = notice.get(..len).unwrap_or_default();
                    return Ok(String::from_utf8_lossy(notice).into_owned());
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock) => {
                    self.process.check_running()?;
                }
                Err(error) => return Err(error.into()),
            }
            if Instant::now() > deadline {
                bail!("the agent is not ready:\n{}", self.process.last_lines());
            }
        }
    }

    /// Waits until the agent is ready and has acknowledged a write to the key `first`. Returns the
    /// time since its start.
    ///
    /// # Errors The agent ended, or refuses writes.
    pub fn first_write(&mut self) -> Result<Duration> {
        wait_until("the first write", || {
            self.process.check_running()?;
            request(self.http, "PUT", "/v1/kv/first", &[], Some("1"))?
                .good()
                .map(drop)
        })?;
        let took = self.process.started.elapsed();
        self.wait_until_ready()?;
        Ok(took)
    }

    /// A new connection.
    ///
    /// # Errors
    /// The agent does not listen.
    pub fn connect(&self) -> Result<Connection> {
        Connection::open(self.http)
    }

    /// The body of an answer.
    ///
    /// # Errors
    /// There is no answer, or one with a status other than 200.
    pub fn get(&self, path: &str) -> Result<String> {
        self.send("GET", path, "")
    }

    /// Writes, and returns the body of the answer.
    ///
    /// # Errors
    /// There is no answer, or one with a status other than 200.
    pub fn put(&self, path: &str, body: &str) -> Result<String> {
        self.send("PUT", path, body)
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let answer = self.connect()?.send(method, path, body.as_bytes());
        let answer = answer.with_context(|| format!("{method} {path}"))?;
        answer.good().with_context(|| format!("{method} {path}"))
    }
}

/// A free port of 127.0.0.1, for TCP and UDP. It also lets this process open enough sockets.
///
/// # Panics Too many ports in a row are taken.
#[expect(clippy::expect_used, reason = "without a port there is no test")]
pub fn free_port() -> u16 {
    // Most tests pass with a lower limit.
    let _ = raise_open_files(OPEN_FILES_MIN);
    let mut ports = (0..PORTS).map(|_| PORT_FROM + next_number() % PORTS);
    let is_free = |port: &u16| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
    };
    ports.find(is_free).expect("a free port")
}

/// A different one each time. Processes that run at the same time begin at distant ports.
fn next_number() -> u16 {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| {
        let begin = std::process::id().wrapping_mul(PROCESS_STRIDE) % u32::from(PORTS);
        AtomicU16::new(u16::try_from(begin).unwrap_or_default())
    });
    NEXT.fetch_add(1, Ordering::Relaxed)
}

const PORT_NAMES: [&str; 8] = [
    "http",
    "dns",
    "server",
    "serf_lan",
    "serf_wan",
    "grpc",
    "grpc_tls",
    "load_balancer",
];
/// Linux uses 32768 and above for outgoing connections, which could take a port before the agent
/// does.
const PORT_FROM: u16 = 20_000;
const PORTS: u16 = 12_000;
/// Tests that run side by side need more than the 256 with which a shell on a Mac starts.
const OPEN_FILES_MIN: u64 = 4096;
/// More ports than most tests use.
const PROCESS_STRIDE: u32 = 211;
/// The interval of checks whether a silent agent has ended.
const NOTICE_WAIT: Duration = Duration::from_millis(50);
