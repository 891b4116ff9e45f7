//! The faults of the drill. Each is a general action on a target that is found by looking at the
//! running cluster, so a new token, port or file becomes a target by itself.
//!
//! Do not add a fault because it is known to break something. Add another general action.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tribune_testkit::Signal;

use super::clients::Client;
use super::cluster::{Cluster, Host, Program, Role};
use super::machine::{self, Block, Socket};
use crate::drill::rng::SeededRng;

pub type Draw = fn(&Cluster, &mut SeededRng) -> Result<Fault>;

pub const FAULTS: &[(&str, Draw)] = &[
    ("delete-token", any_token),
    ("block-port", any_port),
    ("fill-disk", any_disk),
    ("stop-process", any_process),
    ("shift-clock", any_clock),
    ("remove-file", any_file),
];

/// Two minutes, an hour, four days and more than a year.
const CLOCK_SHIFTS_S: [i64; 4] = [120, 3600, 4 * 86_400, 400 * 86_400];
/// How long a process may keep its shifted clock, because libfaketime caches it in whole seconds.
const CLOCK_CACHE_TIME_MAX: Duration = Duration::from_secs(2);
/// The anonymous token cannot be deleted.
const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
/// The names of the files that fill a disk, and that keep a removed file.
const FILLER: &str = "filler";
const REMOVED: &str = "removed";

#[derive(Clone, Debug)]
pub enum Fault {
    /// Holds the whole token, so that it can be created again.
    DeleteToken(Value),
    BlockPort {
        program: Program,
        socket: Socket,
        block: Block,
        /// False if the processes of the same host, and the clients, still reach the port.
        is_also_local: bool,
    },
    FillDisk(Host),
    Kill(Program),
    /// Asks the program to end. A client agent then leaves the cluster.
    Terminate(Program),
    Pause(Program),
    ShiftClock {
        host: Host,
        seconds: i64,
    },
    RemoveFile {
        host: Host,
        /// Relative to the host's disk.
        path: PathBuf,
        then: AfterRemoval,
    },
}

/// Most files are read only at certain times, so their removal alone would show little.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterRemoval {
    Nothing,
    Reload,
    /// The host's agent, balancer and sidecars crash, and are started again.
    Restart,
}

impl Fault {
    /// The host that the fault hits. A token belongs to none.
    pub fn host(&self) -> Option<Host> {
        match self {
            Fault::DeleteToken(_) => None,
            Fault::BlockPort { program, .. }
            | Fault::Kill(program)
            | Fault::Terminate(program)
            | Fault::Pause(program) => Some(program.host),
            Fault::FillDisk(host)
            | Fault::ShiftClock { host, .. }
            | Fault::RemoveFile { host, .. } => Some(*host),
        }
    }

    pub fn program(&self) -> Option<&Program> {
        match self {
            Fault::BlockPort { program, .. }
            | Fault::Kill(program)
            | Fault::Terminate(program)
            | Fault::Pause(program) => Some(program),
            _ => None,
        }
    }

    /// True if the fault may keep this host's agent from answering.
    pub fn hits(&self, host: Host) -> bool {
        match self {
            Fault::DeleteToken(token) => token["NodeIdentities"][0]["NodeName"] == host.node(),
            _ => self.host() == Some(host),
        }
    }

    /// True if the client pauses during the fault. An agent or a balancer that is asked to end
    /// cannot be told from one that is no longer needed, so its own clients are moved away first.
    pub fn suspends(&self, client: Client) -> bool {
        matches!(self, Fault::Terminate(program) if client.is_served_by(program))
    }

    pub fn apply(&self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Fault::DeleteToken(token) => cluster.delete_token(accessor(token))?,
            Fault::BlockPort {
                program,
                socket,
                block,
                is_also_local,
            } => {
                // The clients are threads of the drill, which runs in root's group.
                let local_groups = [program.host.group(), 0];
                let spared: &[u32] = if *is_also_local { &[] } else { &local_groups };
                machine::block_port(*socket, *block, spared)?;
            }
            Fault::FillDisk(host) => {
                let mut filler = File::create(cluster.disk(*host).join(FILLER))?;
                let result = io::copy(&mut io::repeat(0), &mut filler);
                let is_full = result.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
                ensure!(is_full, "the disk was not filled");
            }
            Fault::Kill(program) => cluster.kill(&program.name),
            Fault::Terminate(program) => cluster.stop(&program.name)?,
            Fault::Pause(program) => cluster.process(&program.name)?.pause()?,
            Fault::ShiftClock { host, seconds } => cluster.set_clock(*host, *seconds)?,
            Fault::RemoveFile { host, path, then } => {
                // Moving the file keeps whatever a process still writes to it.
                let disk = cluster.disk(*host);
                fs::rename(disk.join(path), disk.join(REMOVED))?;
                then.apply(cluster, *host)?;
            }
        }
        Ok(())
    }

    /// Returns for how long the fault may go on after [`Fault::repair`].
    pub fn repair_delay(&self) -> Duration {
        match self {
            Fault::ShiftClock { .. } => CLOCK_CACHE_TIME_MAX,
            _ => Duration::ZERO,
        }
    }

    pub fn repair(&self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Fault::DeleteToken(token) => cluster.put("acl/token", token).map(drop)?,
            Fault::BlockPort { .. } => machine::unblock_ports()?,
            Fault::FillDisk(host) => fs::remove_file(cluster.disk(*host).join(FILLER))?,
            Fault::Kill(_) | Fault::Terminate(_) => {}
            Fault::Pause(program) => cluster.process(&program.name)?.signal(Signal::CONT)?,
            Fault::ShiftClock { host, .. } => cluster.set_clock(*host, 0)?,
            Fault::RemoveFile { host, path, then } => {
                let disk = cluster.disk(*host);
                let path = disk.join(path);
                fs::create_dir_all(path.parent().context("a directory")?)?;
                fs::rename(disk.join(REMOVED), path)?;
                then.apply(cluster, *host)?;
            }
        }
        cluster.launch_ended()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::DeleteToken(token) => write!(out, "delete the token {}", token["Description"]),
            Fault::BlockPort {
                program,
                socket: Socket { address, protocol },
                block,
                is_also_local,
            } => {
                let verb = match block {
                    Block::Drop => "drop",
                    Block::Reject => "reject",
                };
                let senders = if *is_also_local { "all" } else { "other" };
                let name = &program.name;
                write!(
                    out,
                    "{verb} {protocol} to {address} of {name}, from {senders} hosts"
                )
            }
            Fault::FillDisk(host) => write!(out, "fill the disk of {}", host.node()),
            Fault::Kill(program) => write!(out, "kill {} on {}", program.name, program.host.node()),
            Fault::Terminate(program) => {
                write!(out, "terminate {} on {}", program.name, program.host.node())
            }
            Fault::Pause(program) => {
                write!(out, "pause {} on {}", program.name, program.host.node())
            }
            Fault::ShiftClock { host, seconds } => {
                write!(out, "shift the clock of {} by {seconds:+} s", host.node())
            }
            Fault::RemoveFile { host, path, then } => {
                let then = match then {
                    AfterRemoval::Nothing => "",
                    AfterRemoval::Reload => ", and reload",
                    AfterRemoval::Restart => ", and restart",
                };
                write!(out, "remove {} on {}{then}", path.display(), host.node())
            }
        }
    }
}

impl AfterRemoval {
    fn apply(self, cluster: &mut Cluster, host: Host) -> Result<()> {
        match self {
            AfterRemoval::Nothing => Ok(()),
            AfterRemoval::Reload => cluster.process(&host.node())?.signal(Signal::HUP),
            AfterRemoval::Restart => restart_tribune(cluster, host),
        }
    }
}

/// Kills all of Tribune's processes on a host, and starts them again.
pub fn restart_tribune(cluster: &mut Cluster, host: Host) -> Result<()> {
    for program in cluster.programs() {
        if program.host == host && program.role != Role::Application {
            cluster.launch(&program.name)?;
        }
    }
    Ok(())
}

fn any_token(cluster: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    let spared = [
        ANONYMOUS_ACCESSOR,
        &cluster.operator.accessor,
        &cluster.monitor.accessor,
    ];
    let mut tokens: Vec<Value> = serde_json::from_value(cluster.get("acl/tokens")?)?;
    tokens.retain(|token| !spared.contains(&accessor(token)));
    // The ids differ from run to run.
    tokens.sort_by_key(|token| format!("{} {}", token["Description"], token["NodeIdentities"]));
    let path = format!("acl/token/{}", accessor(&rng.pick(&tokens)));
    Ok(Fault::DeleteToken(cluster.get(&path)?))
}

fn accessor(token: &Value) -> &str {
    token["AccessorID"].as_str().unwrap_or_default()
}

fn any_port(cluster: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    let program = rng.pick(&cluster.programs());
    let sockets = machine::listening_sockets(cluster.process(&program.name)?.pid())?;
    ensure!(!sockets.is_empty(), "{} does not listen", program.name);
    Ok(Fault::BlockPort {
        program,
        socket: rng.pick(&sockets),
        block: rng.pick(&[Block::Drop, Block::Reject]),
        is_also_local: !rng.one_in(3),
    })
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Draw`")]
fn any_disk(_: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    Ok(Fault::FillDisk(rng.pick(&Host::all())))
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Draw`")]
fn any_process(cluster: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    let program = rng.pick(&cluster.programs());
    let action = rng.pick(&[Fault::Kill, Fault::Terminate, Fault::Pause]);
    Ok(action(program))
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Draw`")]
fn any_clock(_: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    Ok(Fault::ShiftClock {
        host: rng.pick(&Host::all()),
        seconds: rng.pick(&CLOCK_SHIFTS_S) * rng.pick(&[1, -1]),
    })
}

fn any_file(cluster: &Cluster, rng: &mut SeededRng) -> Result<Fault> {
    let host = rng.pick(&Host::all());
    let disk = cluster.disk(host);
    let mut files = files_below(&disk)?;
    files.sort();
    Ok(Fault::RemoveFile {
        host,
        path: rng.pick(&files).strip_prefix(&disk)?.to_owned(),
        then: rng.pick(&[
            AfterRemoval::Nothing,
            AfterRemoval::Reload,
            AfterRemoval::Restart,
        ]),
    })
}

fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}
