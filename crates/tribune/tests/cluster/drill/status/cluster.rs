//! The hosts of the drill, with their disks, clocks and processes, and the operator's access to
//! them. The cluster comes from `tribune setup`, so it has TLS and access control.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tribune_testkit::http::request_within;
use tribune_testkit::{Process, Signal, command, wait_until};

use super::machine;
use crate::drill::site::word_after;
use crate::program_path;
use crate::storage::full_disk::SmallDisk;

pub const SERVERS: [Host; 3] = [Host(11), Host(12), Host(13)];
pub const CLIENT_AGENTS: [Host; 3] = [Host(21), Host(22), Host(23)];
/// The agent of this host runs a front door.
pub const AGENT_DOOR: Host = CLIENT_AGENTS[0];
/// This host runs a front door as `tribune lb`.
pub const STANDALONE_DOOR: Host = CLIENT_AGENTS[1];
pub const DOOR_PORT: u16 = 8080;
pub const HTTP_PORT: u16 = 8500;
pub const DNS_PORT: u16 = 8600;
const DISK_MIB: u64 = 128;
/// An agent needs a fraction of this to start.
const START_TIME: Duration = Duration::from_secs(3);
/// Longer than an election, so that the operator's requests fail only if the cluster does.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(15);

/// A machine, named by the last byte of its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(u8);

impl Host {
    pub fn all() -> Vec<Host> {
        [SERVERS, CLIENT_AGENTS].concat()
    }

    pub fn is_server(self) -> bool {
        SERVERS.contains(&self)
    }

    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, self.0)
    }

    pub fn port(self, port: u16) -> SocketAddr {
        (self.address(), port).into()
    }

    pub fn node(self) -> String {
        if self.is_server() {
            format!("server-127-0-0-{}", self.0)
        } else {
            format!("node-{}", self.0)
        }
    }

    /// The group of the host's processes, by which the firewall recognizes their packets.
    pub fn group(self) -> u32 {
        4000 + u32::from(self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Agent,
    Balancer,
    Sidecar,
    Application,
}

/// A process that belongs on a host.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    pub host: Host,
    pub role: Role,
    /// The service of an application or a sidecar.
    pub service: Option<&'static str>,
    /// Separated by spaces. Paths are relative to the host's disk.
    pub arguments: String,
}

impl Program {
    pub fn agent(host: Host) -> Program {
        let address = host.address();
        let node = host.node();
        Program {
            arguments: format!(
                "agent -config-dir=config -data-dir=data -node={node} -bind={address} \
                 -client={address}"
            ),
            name: node,
            host,
            role: Role::Agent,
            service: None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Token {
    pub accessor: String,
    pub secret: String,
}

pub struct Cluster {
    /// The agent through which the operator works.
    pub entry: Host,
    /// The tokens of the operator and of the monitoring system. No fault hits them.
    pub operator: Token,
    pub monitor: Token,
    programs: BTreeMap<String, Program>,
    running: BTreeMap<String, Process>,
    disks: Vec<SmallDisk>,
    directory: TempDir,
}

impl Cluster {
    pub fn start(parent: &Path) -> Result<Cluster> {
        let mut cluster = Cluster {
            entry: SERVERS[0],
            operator: Token::default(),
            monitor: Token::default(),
            programs: BTreeMap::new(),
            running: BTreeMap::new(),
            disks: Vec::new(),
            directory: tempfile::tempdir_in(parent)?,
        };
        let servers = SERVERS.map(|host| host.address().to_string()).join(",");
        let output = cluster.run(&format!("setup -servers={servers} -out=setup"))?;
        cluster.operator.secret = word_after(&output, "CONSUL_HTTP_TOKEN=");
        for host in Host::all() {
            cluster.install(host)?;
        }
        for host in SERVERS {
            cluster.add(Program::agent(host))?;
        }
        wait_until("a leader", || cluster.get("acl/token/self").map(drop))?;
        let policy = |name| json!({ "Policies": [{ "Name": name }] });
        cluster.operator = cluster.create_token("operator", policy("global-management"))?;
        cluster.monitor = cluster.create_token("monitor", policy("builtin/global-read-only"))?;
        for host in CLIENT_AGENTS {
            cluster.add(Program::agent(host))?;
        }
        for host in Host::all() {
            cluster.await_agent(host)?;
        }
        cluster.add_standalone_door()?;
        Ok(cluster)
    }

    /// Gives a host its disk, its clock and its configuration.
    fn install(&mut self, host: Host) -> Result<()> {
        let disk = SmallDisk::make(self.disk(host)).context("mount a disk")?;
        disk.mount("remount,", DISK_MIB).context("enlarge it")?;
        self.disks.push(disk);
        self.set_clock(host, 0)?;

        let source = if host.is_server() {
            self.path("setup").join(host.node())
        } else {
            self.path("setup/clients")
        };
        let config = self.disk(host).join("config");
        let paths = [source.to_string_lossy(), config.to_string_lossy()];
        machine::run("cp", &["-a", &paths[0], &paths[1]])?;
        if host == AGENT_DOOR {
            let door = json!({ "load_balancer": {
                "listen": host.port(DOOR_PORT).to_string(),
                "routes_from_tags": true,
                "access_log": { "path": self.disk(host).join("access.log") },
            }});
            fs::write(config.join("door.json"), door.to_string())?;
        }
        Ok(())
    }

    fn add_standalone_door(&mut self) -> Result<()> {
        let rules = json!({
            "service_prefix": { "": { "policy": "read" } },
            "node_prefix": { "": { "policy": "read" } },
            "key_prefix": { "tribune/certificate-reports/": { "policy": "write" } },
            "session_prefix": { "": { "policy": "write" } },
        });
        self.create_policy("balancer", &rules)?;
        let token =
            self.create_token("balancer", json!({ "Policies": [{ "Name": "balancer" }] }))?;
        fs::write(self.disk(STANDALONE_DOOR).join("lb.token"), token.secret)?;
        self.add(Program {
            name: "lb".to_owned(),
            host: STANDALONE_DOOR,
            role: Role::Balancer,
            service: None,
            arguments: format!(
                "lb -routes-from-tags -listen={} -token-file=lb.token -access-log=access.log",
                STANDALONE_DOOR.port(DOOR_PORT)
            ),
        })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The directory with all of Tribune's files on a host.
    pub fn disk(&self, host: Host) -> PathBuf {
        self.path(&host.node())
    }

    /// Sets how far the clock of a host is ahead. Its processes notice that within two seconds.
    pub fn set_clock(&self, host: Host, seconds: i64) -> Result<()> {
        let draft = self.path("clock");
        fs::write(&draft, format!("{seconds:+}\n"))?;
        Ok(fs::rename(draft, self.clock_file(host))?)
    }

    fn clock_file(&self, host: Host) -> PathBuf {
        self.path(&format!("{}.clock", host.node()))
    }

    /// The agents come first, because the other programs need them to start.
    pub fn programs(&self) -> Vec<Program> {
        let mut programs: Vec<_> = self.programs.values().cloned().collect();
        programs.sort_by_key(|program| program.role != Role::Agent);
        programs
    }

    pub fn process(&self, name: &str) -> Result<&Process> {
        let process = self.running.get(name);
        process.with_context(|| format!("{name} is not running"))
    }

    pub fn add(&mut self, program: Program) -> Result<()> {
        let name = program.name.clone();
        self.programs.insert(name.clone(), program);
        self.launch(&name)
    }

    pub fn remove(&mut self, name: &str) -> Result<()> {
        self.programs.remove(name);
        self.stop(name)
    }

    /// Starts a program. If it is running, it is killed first.
    pub fn launch(&mut self, name: &str) -> Result<()> {
        self.kill(name);
        let program = &self.programs[name];
        let host = program.host;
        let mut run = if program.role == Role::Application {
            command("python3")
        } else {
            let mut tribune = command(program_path());
            tribune
                .env("CONSUL_HTTP_ADDR", host.port(HTTP_PORT).to_string())
                .env("LD_PRELOAD", machine::faketime_library()?)
                .env("FAKETIME_TIMESTAMP_FILE", self.clock_file(host))
                .env("FAKETIME_CACHE_DURATION", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
                .env("NO_FAKE_STAT", "1");
            tribune
        };
        run.args(program.arguments.split(' '))
            .current_dir(self.disk(host))
            .gid(host.group());
        let mut process = Process::spawn(name, &mut run, None)?;
        if program.role == Role::Agent {
            await_listener(&mut process, host)?;
        }
        self.running.insert(name.to_owned(), process);
        Ok(())
    }

    /// Starts the programs that have ended, as a service manager does.
    pub fn launch_ended(&mut self) -> Result<()> {
        for Program { name, .. } in self.programs() {
            let process = self.running.get_mut(&name);
            if process.is_none_or(|process| process.check_running().is_err()) {
                self.launch(&name)?;
            }
        }
        Ok(())
    }

    /// Asks a program to end, and waits until it has.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        let mut process = self.running.remove(name).context("it is not running")?;
        process.signal(Signal::TERM)?;
        process.wait().map(drop)
    }

    pub fn kill(&mut self, name: &str) {
        self.running.remove(name);
    }

    /// Waits until an agent reaches the leader, and the catalog has its node.
    pub fn await_agent(&self, host: Host) -> Result<()> {
        let path = format!("catalog/node/{}", host.node());
        wait_until(&format!("{} has joined", host.node()), || {
            let node = self.send(host, "GET", &path, "")?;
            ensure!(node != "null", "the catalog does not have it");
            Ok(())
        })
        .map(drop)
    }

    /// True if all servers vote and all checks pass. `status` may be well before that.
    pub fn is_healthy(&self) -> bool {
        let servers = self.get("operator/autopilot/health");
        let critical_checks = self.get("health/state/critical");
        servers.is_ok_and(|health| health["FailureTolerance"] == 1)
            && critical_checks.is_ok_and(|checks| checks == json!([]))
    }

    /// The end of the log of each process on a host.
    pub fn logs(&self, host: Host) -> String {
        let mut logs = String::new();
        for (name, process) in &self.running {
            let program = &self.programs[name];
            if program.host == host && program.role != Role::Application {
                let _ = writeln!(logs, "\nThe log of {name}:\n{}", process.last_lines());
            }
        }
        logs
    }

    /// Runs a command of the operator, and returns its output.
    pub fn run(&self, line: &str) -> Result<String> {
        let mut run = command(program_path());
        run.args(line.split(' '))
            .current_dir(self.directory.path())
            .env("CONSUL_HTTP_TOKEN", &self.operator.secret)
            .env("CONSUL_HTTP_ADDR", self.entry.port(HTTP_PORT).to_string());
        Process::spawn(line, &mut run, None)?.finish()
    }

    /// Sends a request of the operator to the agent of a host.
    pub fn send(&self, host: Host, method: &str, path: &str, body: &str) -> Result<String> {
        call_api(host, &self.operator.secret, method, path, body)
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        let answer = self.send(self.entry, "GET", path, "")?;
        Ok(serde_json::from_str(&answer)?)
    }

    pub fn put(&self, path: &str, body: &Value) -> Result<String> {
        self.send(self.entry, "PUT", path, &body.to_string())
    }

    pub fn create_policy(&self, name: &str, rules: &Value) -> Result<()> {
        let policy = json!({ "Name": name, "Rules": rules.to_string() });
        self.put("acl/policy", &policy).map(drop)
    }

    pub fn create_token(&self, description: &str, mut grants: Value) -> Result<Token> {
        grants["Description"] = description.into();
        let token: Value = serde_json::from_str(&self.put("acl/token", &grants)?)?;
        let field = |name| token[name].as_str().map(str::to_owned).context(name);
        Ok(Token {
            accessor: field("AccessorID")?,
            secret: field("SecretID")?,
        })
    }

    pub fn delete_token(&self, accessor: &str) -> Result<()> {
        let path = format!("acl/token/{accessor}");
        self.send(self.entry, "DELETE", &path, "").map(drop)
    }
}

/// Gives an agent the time to open its API, without which a sidecar exits at its start. During a
/// fault, the agent may never get that far.
fn await_listener(agent: &mut Process, host: Host) -> Result<()> {
    wait_until("the agent listens", || {
        let has_given_up = agent.check_running().is_err() || agent.started.elapsed() > START_TIME;
        if !has_given_up {
            TcpStream::connect(host.port(HTTP_PORT))?;
        }
        Ok(())
    })
    .map(drop)
}

/// Sends a request to the agent of a host, and returns the body of a successful response.
pub fn call_api(host: Host, token: &str, method: &str, path: &str, body: &str) -> Result<String> {
    let headers = [("X-Consul-Token".to_owned(), token.to_owned())];
    let to = host.port(HTTP_PORT);
    let path = format!("/v1/{path}");
    request_within(OPERATOR_TIMEOUT, to, method, &path, &headers, Some(body))
        .and_then(|answer| answer.good())
        .with_context(|| format!("{method} {to}{path}"))
}
