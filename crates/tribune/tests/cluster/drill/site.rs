//! The cluster of the drill, and what its operator expects of it.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt as _, chown};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Process, command, wait_until};

use super::datacenter::Secondary;
use super::rng::SeededRng;
use super::{actions, promises};
use crate::manual::stage::reserve_network;
use crate::storage::full_disk::SmallDisk;
use crate::{program_path, temp_dir};

/// Hosts are named by the last byte of their address.
pub const SERVERS: [u8; 3] = [1, 2, 3];
/// The first step of a rollout goes to this client agent.
pub const CANARY: u8 = 11;
/// The check of the nodes refuses, and prints, a value with this word.
pub const BAD: &str = "POISON";
/// The user who owns the private file `top` on each node.
pub const OWNER: u32 = 4242;
const DISK_MIB: u64 = 96;

pub struct Site {
    pub running: BTreeMap<u8, Process>,
    /// The client agents, each with the token of its `sync` block.
    pub agents: BTreeMap<u8, String>,
    /// The operator's token, and the agent that the operator uses.
    pub token: String,
    pub entry: u8,
    /// What the keys of `app/` must be: see [`files`].
    pub version: String,
    /// Each file with its version.
    pub backups: Vec<(String, String)>,
    /// The values that no route may show.
    pub purged: Vec<String>,
    /// Tokens, each with a time by which it has expired.
    pub expiring: Vec<(String, Instant)>,
    pub secondary: Option<Secondary>,
    rng: SeededRng,
    network: (Ipv4Addr, OwnedFd),
    disks: BTreeMap<u8, SmallDisk>,
    folder: TempDir,
}

impl Site {
    pub fn start(seed: u64) -> Site {
        let (running, agents, token, version, backups, purged, disks) = Default::default();
        let network = reserve_network();
        let folder = temp_dir();
        let mut site = Site {
            running,
            agents,
            token,
            entry: 1,
            version,
            backups,
            purged,
            expiring: Vec::new(),
            secondary: None,
            rng: SeededRng::new(seed),
            network,
            disks,
            folder,
        };
        let servers = SERVERS.map(|host| site.address(host).to_string()).join(",");
        site.token = word_after(
            &site.run(0, &format!("setup -servers={servers} -out=out")),
            "CONSUL_HTTP_TOKEN=",
        );
        SERVERS.into_iter().for_each(|host| site.boot(host));
        site.await_output("acl token read -self", "AccessorID");
        site.run(
            0,
            r#"acl policy create -name=reader -rules={"key_prefix":{"app/":{"policy":"read"}}}"#,
        );
        site.version = site.new_version("good");
        site.run(0, "kv push -yes app/ source");
        actions::backup(&mut site);
        (0..2).for_each(|_| actions::add_agent(&mut site));
        promises::check(&site);
        actions::expiring_token(&mut site);
        site
    }

    /// A number below `count`.
    pub fn draw(&mut self, count: usize) -> usize {
        self.rng.below(count)
    }

    pub fn any_server(&mut self) -> u8 {
        SERVERS[self.draw(SERVERS.len())]
    }

    pub fn any_agent(&mut self) -> u8 {
        CANARY + u8::try_from(self.draw(self.agents.len())).expect("a few")
    }

    /// Lets the operator use a host other than this one.
    pub fn avoid(&mut self, host: u8) {
        let others: Vec<_> = self
            .running
            .keys()
            .copied()
            .filter(|it| *it != host)
            .collect();
        self.entry = others[self.draw(others.len())];
    }

    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::from(self.network.0.to_bits() - 1 + u32::from(host))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts the agent of a host. Its data and its files are on the disk `HOST`.
    pub fn boot(&mut self, host: u8) {
        let address = self.address(host);
        let disk = self.path(&host.to_string());
        self.disks.entry(host).or_insert_with(|| {
            let disk = SmallDisk::make(disk).expect("root");
            disk.mount("remount,", DISK_MIB).expect("root");
            let private = disk.0.join("etc/top");
            fs::create_dir(disk.0.join("etc")).expect("a folder");
            fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&private)
                .expect("a file");
            chown(private, Some(OWNER), None)
                .map(|()| disk)
                .expect("root")
        });
        let role = match self.agents.get(&host) {
            None => format!("-config-dir=out/server-{address}").replace('.', "-"),
            Some(token) => {
                let block = format!(
                    r#"sync {{ prefix = "app/" folder = "{host}/etc" token = "{token}"
                    check = ["sh", "-c", "! grep -rh {BAD} {{}}"] command = ["sh", "-c",
                      "echo $(find {{}} -type f ! -name .tribune-files | xargs cat) >> {host}.seen"]
                    }}"#
                );
                fs::write(self.path(&format!("{host}.hcl")), block).expect("a file");
                format!("-config-dir=out/clients -config-file={host}.hcl -node=n{host}")
            }
        };
        let agent = self.spawn(&format!(
            "agent {role} -bind={address} -client={address} -data-dir={host}/data"
        ));
        self.running.insert(host, agent);
    }

    pub fn kill(&mut self, host: u8) {
        self.running.remove(&host).expect("it runs").kill();
    }

    /// Kills an agent, and removes its data directory.
    pub fn wipe(&mut self, host: u8) {
        self.kill(host);
        fs::remove_dir_all(self.path(&format!("{host}/data"))).expect("its data");
    }

    /// Writes the files of a new version to `source`.
    pub fn new_version(&mut self, kind: &str) -> String {
        let version = format!("{kind}-{}", self.draw(1 << 30));
        let source = self.path("source");
        let _ = fs::remove_dir_all(&source);
        for name in files(&version) {
            fs::create_dir_all(source.join(&name).parent().expect("a parent")).expect("a folder");
            fs::write(source.join(name), format!("{version}\n")).expect("a file");
        }
        version
    }

    /// Starts a command of the operator.
    pub fn spawn(&self, line: &str) -> Process {
        let mut run = command(program_path());
        run.args(line.split(' '))
            .current_dir(self.folder.path())
            .env("CONSUL_HTTP_TOKEN", &self.token);
        run.env(
            "CONSUL_HTTP_ADDR",
            format!("{}:8500", self.address(self.entry)),
        );
        Process::spawn(line, &mut run, None).expect("it starts")
    }

    #[track_caller]
    pub fn run(&self, code: i32, line: &str) -> String {
        crate::kv::finish(self.spawn(line), code)
    }

    /// Repeats a command until its output contains `text`.
    #[track_caller]
    pub fn await_output(&self, line: &str, text: &str) -> String {
        let mut output = String::new();
        let look = || {
            let mut process = self.spawn(line);
            output = process.wait().map(|_| process.log())?;
            ensure!(output.contains(text), "{output}");
            Ok(())
        };
        wait_until(line, look).expect(text);
        output
    }

    pub fn send(&self, host: u8, method: &str, path: &str, body: &str) -> Result<Answer> {
        let headers = [("X-Consul-Token".to_owned(), self.token.clone())];
        request(
            (self.address(host), 8500).into(),
            method,
            &format!("/v1/{path}"),
            &headers,
            Some(body),
        )
    }

    pub fn get(&self, host: u8, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.send(host, "GET", path, "")?.good()?,
        )?)
    }

    #[track_caller]
    pub fn put(&self, status: u16, path: &str, body: &str) {
        let answer = self.send(self.entry, "PUT", path, body).expect(path);
        assert_eq!(answer.status, status, "{path}: {}", answer.text());
    }
}

/// The names of a version's files, in order. Each contains the version.
pub fn files(version: &str) -> Vec<String> {
    let common = (10..40).map(|number| format!("common/{number}"));
    common
        .chain([
            format!("only/{}/file", word_after(version, "-")),
            "top".to_owned(),
        ])
        .collect()
}

#[track_caller]
pub fn word_after(text: &str, start: &str) -> String {
    let word = text
        .split_once(start)
        .and_then(|(_, rest)| rest.split_whitespace().next());
    word.expect(text).to_owned()
}
