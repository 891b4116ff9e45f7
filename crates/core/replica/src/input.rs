//! The inputs of a replica, which is the core of a server: messages from other servers, requests
//! of clients, and the results of disk operations.

use bytes::Bytes;
use tribune_state::codec::DataFormat;
use tribune_state::stamp::Origin;
use tribune_state::{Command, Store};
use tribune_storage::LogEvent;

use crate::consensus::members::Members;
use crate::leader::node_reconciliation::PoolMembers;
use crate::message::ServerMessage;
use crate::request_types::{RequestId, Signal, Write};

/// The maximum number of inputs for one step, so that a step stays short.
pub const INPUTS_PER_STEP_MAX: usize = 4_096;

/// An input of [`crate::Replica::step`].
#[derive(Debug)]
pub enum Input {
    /// A message from another server.
    Message(ServerMessage),
    /// Append a write to the Raft log, and answer it once it has been applied.
    Propose(Proposal),
    /// Prepare a consistent read by confirming the leader with a quorum.
    ///
    /// The replica responds with `Effect::ReadReady`. Normally, that effect tells the caller to run
    /// the query on this server's own state. If this server is far behind, the replica sends
    /// `query` to the leader instead, and the effect contains the leader's answer.
    Read {
        /// The id that the answer will carry.
        request: RequestId,
        /// The encoded query. If this server is far behind in applying the Raft log, it sends the
        /// query to the leader instead of waiting. The caller can prevent that by leaving this
        /// field empty, for example because the leader has already failed to return a result.
        query: Bytes,
    },
    /// Read or change data that is kept in the leader's memory instead of the log, such as the
    /// deadline of a session.
    Signal {
        /// The id that the answer will carry.
        request: RequestId,
        signal: Signal,
    },
    /// Let another server lead, because this one is about to stop.
    HandOver,
    /// The current members of the gossip pool. This input arrives whenever they change.
    Pool {
        /// The agents that this server knows of.
        agents: PoolMembers,
        /// True once this server has learned of all members of the gossip pool. Before that, the
        /// list of agents may be partial.
        is_complete: bool,
    },
    /// A report from the code that writes the log to disk, for example that an
    /// [`crate::Effect::Append`] has finished or that the disk is full.
    Log(LogEvent),
    /// A snapshot has been written and synced to disk.
    SnapshotSaved {
        /// The index of the snapshot's last entry.
        index: u64,
        /// The size of the snapshot file.
        bytes: u64,
    },
    /// The leader's snapshot has been downloaded, synced and loaded. `None` if the download failed.
    SnapshotFetched(Option<Box<RestoredState>>),
    /// A snapshot failed. The replica will retry.
    SnapshotFailed {
        /// True if the disk was full.
        is_disk_full: bool,
    },
}

/// A command to write.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The id that the answer will carry.
    pub request: RequestId,
    pub command: Command,
    /// Who sends the command, and through which interface.
    pub write: Write,
    /// The unique id that a client agent has given this write, if it came from one. The agent may
    /// retry the write, even on another server, and the id lets the cluster apply it only once.
    pub origin: Option<Origin>,
}

/// The content of the newest snapshot; an empty state by default.
#[derive(Debug, Default)]
pub struct RestoredState {
    pub store: Store,
    /// The term of the snapshot's last entry.
    pub term: u64,
    /// The members of the cluster after the snapshot's last entry.
    pub members: Members,
    /// The size of the snapshot file on disk, in bytes.
    pub snapshot_bytes: u64,
    /// The data format in which the snapshot was written. A server offers a snapshot to other
    /// servers only if it is in the current format.
    pub format: DataFormat,
}
