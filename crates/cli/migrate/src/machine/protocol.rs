//! The messages between `migrate run` or `migrate back`, and `migrate machine` on a server.
//!
//! A *frame* is one line of JSON, followed by as many raw bytes as that line announces. Each
//! request gets one response. Both ends must be the same version of Tribune, as [`GREETING`] shows.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tribune_config::in_place::{ConsulProgram, Handover, Phase};

/// The start of the first line that `migrate machine` prints. Its version follows.
pub(crate) const GREETING: &str = "tribune migrate machine ";
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The limit for a frame's line. The longest one lists the members of the gossip pool.
pub(crate) const LINE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct RequestFrame {
    pub request: Request,
    /// The size of the archive that follows the line.
    pub archive_bytes: u64,
}

/// The result of a request, in the type that the request names, or an error message.
pub(crate) type Response = Result<Json, String>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Describes the process of a running agent as an [`Inspection`].
    Inspect { pid: i32, dir: PathBuf },
    /// Sends SIGKILL to a process, and waits until it has ended.
    Kill { pid: i32 },
    /// Performs a task as the user who owns Consul's data directory `dir`.
    InDirectory { dir: PathBuf, task: Task },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// Returns the [`DirStatus`].
    Status,
    /// Tries as much of `Recover` as is possible while Consul runs.
    RehearseRecovery(ConsulProgram),
    /// Writes the handover, which permits Tribune to start.
    HandOver(Handover),
    SetPhase(Phase),
    /// Sets the phase, unless the handover has come further already.
    AdvancePhase(Phase),
    /// Waits until the Tribune agent has completed a phase, and returns its process id.
    AwaitPhase(Phase, Duration),
    /// Turns the log of the stopped Consul server into a snapshot, and returns its [`LogPosition`].
    Recover(ConsulProgram),
    /// Makes the archive for Tribune's restore from the result of `Recover`.
    Pack,
    /// Deletes the temporary files.
    Tidy,
    /// Deletes the directory for temporary files if it is empty, because another move may use it.
    TidyIfUnused,
    /// Deletes the temporary files, and all of Tribune's files.
    RemoveTribune,
    /// Reserves the server for the rollback with this id. Returns false if another one has it.
    Claim(String),
    Release(String),
    /// Checks that Consul accepts its configuration files, and returns its version.
    CheckConsul(ConsulProgram),
    /// Checks that Consul can start from the frame's archive.
    RehearseInstallation(ConsulProgram, Installation),
    /// Replaces the data of the fenced Consul server with the frame's archive.
    Install(Installation),
}

/// A running agent of Consul or Tribune. It contains secrets, so it does not implement `Debug`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Inspection {
    pub program: ConsulProgram,
    /// The settings that Tribune reads from the process's command line and files, by their keys.
    pub settings: BTreeMap<String, Json>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DirStatus {
    pub handover: Option<Handover>,
    pub is_fenced: bool,
    pub is_consul_running: bool,
    /// The Tribune agent that uses the directory, or waits for it.
    pub tribune_pid: Option<i32>,
}

/// The last entry of a Raft log. A greater position is more up to date.
///
/// Source: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 5.4.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// What a Consul server needs, apart from the data, in order to return.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Installation {
    pub move_id: String,
    pub voters: Vec<Voter>,
    /// The gossip addresses through which the server rejoins the pool, by node name.
    pub members: BTreeMap<String, SocketAddr>,
    /// The pool's gossip keys, with the primary one first.
    pub gossip_keys: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub id: String,
    pub address: SocketAddr,
}
