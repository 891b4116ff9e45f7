//! The namespaces in which the drill runs, and the system's tools with which it causes faults.
//!
//! Invariant: firewall rules, mounts and processes exist only in these namespaces, and disappear
//! with the test, however it ends.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::{fmt, fs};

use anyhow::{Context as _, Result, ensure};

use crate::temp_dir;

/// Tells the isolated test where to keep its files.
const DIRECTORY_VARIABLE: &str = "DRILL_ISOLATED_DIRECTORY";

/// Returns the directory for the drill's files, if this process is the isolated one.
pub fn own_directory() -> Option<PathBuf> {
    let directory = std::env::var_os(DIRECTORY_VARIABLE)?;
    (std::process::id() == 1).then(|| directory.into())
}

/// Runs a test of this program again, with a network, mounts and process ids of its own.
pub fn run_isolated(test: &str) {
    let directory = temp_dir();
    let status = Command::new("setpriv")
        .args(["--pdeathsig=KILL", "unshare", "--net", "--mount"])
        .args(["--pid", "--mount-proc", "--kill-child"])
        .arg(std::env::current_exe().expect("the test program"))
        .args(["--ignored", "--nocapture", "--exact", test])
        .env(DIRECTORY_VARIABLE, directory.path())
        .status()
        .expect("setpriv and unshare");
    assert!(status.success(), "the drill has failed");
}

pub fn prepare() -> Result<()> {
    run("ip", &["link", "set", "lo", "up"])?;
    // A killed process would leave libfaketime's shared memory behind.
    run("mount", &["-t", "tmpfs", "tmpfs", "/dev/shm"])?;
    unblock_ports()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    pub address: SocketAddr,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        })
    }
}

/// The sockets on which a process listens, in order.
pub fn listening_sockets(pid: u32) -> Result<Vec<Socket>> {
    let owner = format!("pid={pid},");
    let mut sockets = Vec::new();
    for (flag, protocol) in [("--tcp", Protocol::Tcp), ("--udp", Protocol::Udp)] {
        let table = run("ss", &["--no-header", "-lnp", flag])?;
        for line in table.lines().filter(|line| line.contains(&owner)) {
            let address = line.split_whitespace().nth(3).context("a local address")?;
            let address = address.replace('*', "0.0.0.0").parse()?;
            sockets.push(Socket { address, protocol });
        }
    }
    sockets.sort();
    Ok(sockets)
}

/// What the firewall does with the packets for a blocked port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    Drop,
    Reject,
}

/// Blocks a port. All hosts share the loopback interface, so the firewall tells them apart by the
/// group of the sending process. Packets of the `spared_groups` still arrive.
pub fn block_port(socket: Socket, block: Block, spared_groups: &[u32]) -> Result<()> {
    let Socket { address, protocol } = socket;
    let mut packets = format!("{protocol} dport {}", address.port());
    if !address.ip().is_unspecified() {
        packets = format!("ip daddr {} {packets}", address.ip());
    }
    for group in spared_groups {
        packets = format!("{packets} meta skgid != {group}");
    }
    let verdict = match (block, protocol) {
        (Block::Drop, _) => "drop",
        (Block::Reject, Protocol::Tcp) => "reject with tcp reset",
        (Block::Reject, Protocol::Udp) => "reject",
    };
    // A packet is only marked on its way out. If it were dropped there, its sender would be told.
    let rules = format!(
        "table inet drill {{
            chain output {{ type filter hook output priority 0; {packets} meta mark set 1; }}
            chain input {{
                type filter hook input priority 0; meta l4proto {protocol} meta mark 1 {verdict};
            }}
        }}"
    );
    run("nft", &[&rules]).map(drop)
}

pub fn unblock_ports() -> Result<()> {
    run("nft", &["add table inet drill; delete table inet drill"]).map(drop)
}

/// The library that shifts the clock of a process.
pub fn faketime_library() -> Result<PathBuf> {
    let mut libraries = fs::read_dir("/usr/lib")?
        .flatten()
        .map(|architecture| architecture.path().join("faketime/libfaketimeMT.so.1"));
    libraries
        .find(|library| library.exists())
        .context("libfaketime is not installed")
}

pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("start {program}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments:?}: {error}");
    Ok(String::from_utf8(output.stdout)?)
}
