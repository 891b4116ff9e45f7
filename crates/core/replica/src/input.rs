//! The inputs of a replica.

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
    /// Write this command.
    Propose(Proposal),
    /// Confirm with a quorum which server leads, and return the source of the answer to a read.
    Read {
        /// The id for the answer.
        request: RequestId,
        /// The query, for the leader. It is used if this server is far behind; empty if this
        /// server must answer itself.
        query: Bytes,
    },
    /// Change the data that only the leader holds in memory.
    Signal {
        /// The id for the answer.
        request: RequestId,
        /// The change.
        signal: Signal,
    },
    /// Let another server lead, because this one is about to stop.
    HandOver,
    /// The agents in the gossip pool, after each change.
    Pool {
        /// Those that this server knows.
        agents: PoolMembers,
        /// True once these are all of them.
        is_complete: bool,
    },
    /// An event of the log, such as the answer to [`crate::Effect::Append`].
    Log(LogEvent),
    /// A snapshot is durable.
    SnapshotSaved {
        /// The index of its last entry.
        index: u64,
        /// The length of its file.
        bytes: u64,
    },
    /// A snapshot of the leader is complete, durable and loaded; none if it could not be fetched.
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
    /// The id for the answer.
    pub request: RequestId,
    pub command: Command,
    /// Who sends it, and by which interface.
    pub write: Write,
    /// Identifies the write of a client agent, which may send it again, also to another server.
    pub origin: Option<Origin>,
}

/// The content of the newest snapshot; an empty state by default.
#[derive(Debug, Default)]
pub struct RestoredState {
    pub store: Store,
    /// The term of its last entry.
    pub term: u64,
    /// The members of the cluster after that entry.
    pub members: Members,
    /// The length of the snapshot's file, in bytes.
    pub snapshot_bytes: u64,
    /// The format of its records. Others only get a snapshot in today's format, because the version
    /// before may not read an older one.
    pub format: DataFormat,
}
