//! The effects that a replica returns. The driver must carry them out in order.

use std::time::Duration;

use bytes::Bytes;
use tribune_state::level::Level;
use tribune_state::system::ServerRow;
use tribune_state::{Event, Outcome, View};
use tribune_storage::Batch;

use crate::clusters::ClusterTag;
use crate::consensus::members::Members;
use crate::disk_health::DiskHealth;
use crate::fatal::Fatal;
use crate::foreign_servers::Refusal;
use crate::message::{QueryRequest, ServerMessage};
use crate::no_leader::NoLeaderCause;
use crate::request_types::{ClusterError, HandOver, RequestId, SignalOutcome};

/// An instruction to the driver.
#[derive(Debug)]
pub enum Effect {
    /// Send these messages to other servers. Any of them may be lost, delayed or repeated.
    Send(Vec<ServerMessage>),
    /// Introduce this server with this message, as the first one on every new connection.
    Introduce(ServerMessage),
    /// Keep connections to the servers at these addresses, and to no others that are members. Each
    /// has its Raft id.
    Connect(Vec<(u64, String)>),
    /// Report that the cluster has these members now.
    Members(MemberNames),
    /// Say in the gossip pool that this server belongs to this cluster, and remember it.
    Cluster(ClusterTag),
    /// Tell clients that there is no leader for this reason; none if there is one.
    NoLeader(Option<NoLeaderCause>),
    /// Report this to the operator.
    Notice(Notice),
    /// Make this batch durable with one write and one sync, then pass in
    /// [`tribune_storage::LogEvent::Appended`]. Until then the replica returns no other `Append`.
    Append(Batch),
    /// Make this state visible to readers, then wake the blocking queries that its events concern.
    Publish(StateUpdate),
    /// Answer a write. Its effect is already published.
    Reply {
        request: RequestId,
        /// The outcome of the command.
        result: Result<Outcome, ClusterError>,
    },
    /// Answer a request for a confirmed read.
    ReadReady {
        request: RequestId,
        /// The source of its answer.
        result: Result<ConfirmedRead, ClusterError>,
    },
    /// Answer the query of another server with [`crate::requests::answer_query`], on another
    /// thread, and send the message that it returns.
    AnswerQuery(RemoteQuery),
    /// Answer a signal.
    Signalled {
        request: RequestId,
        result: Result<SignalOutcome, ClusterError>,
    },
    /// Write a snapshot on another thread with [`crate::boot::write_snapshot`], and pass in the
    /// input that it returns.
    Snapshot(SnapshotOrder),
    /// Fetch the snapshot file of another server, load it with [`crate::boot::load_snapshot`], and
    /// pass in [`crate::Input::SnapshotFetched`].
    FetchSnapshot {
        /// The Raft id of that server.
        from: u64,
        /// The index of the snapshot's last entry.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// Drop the log up to this index, which a durable snapshot contains.
    Compact {
        /// The last index to drop.
        through: u64,
    },
    /// Make this role visible to requests. It also changes when the lease is extended.
    Role(Role),
    /// Stop the process: to continue could lose or corrupt data.
    Stop(Fatal),
}

/// The source of the answer to a confirmed read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfirmedRead {
    /// Any state with the entry at this index. This server has published one.
    State(u64),
    /// The answer of the leader, as [`tribune_state::codec::encode_answer`] writes it.
    Answer(Bytes),
    /// The leader has no answer for another server: it is too long, or their versions differ.
    NoAnswer,
}

/// A query of another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteQuery {
    /// The Raft id of this server.
    pub own: u64,
    /// Identifies this start of the server.
    pub own_process: u64,
    /// The Raft id of the other server.
    pub from: u64,
    pub request: QueryRequest,
}

/// The names of the members of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberNames {
    pub voters: Vec<String>,
    /// The servers that have no vote, or not yet.
    pub learners: Vec<String>,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This server does not accept another.
    Refused {
        /// The other server.
        server: Box<ServerRow>,
        why: Refusal,
    },
    /// The cluster does not accept this server.
    CannotJoin(Refusal),
    /// There is no leader for some time.
    NoLeader(NoLeaderCause),
    /// A member does not answer any more.
    Failed(Box<ServerRow>),
    /// A member has a bad disk.
    BadDisk(Box<ServerRow>, DiskHealth),
    /// A member that had failed answers again.
    Returned(Box<ServerRow>),
    /// This server leads, and another one is to take over.
    HandsOver(HandOver),
    /// The wall clock of this machine has jumped ahead, or back if the number is negative.
    ClockJumped { by_ms: i64 },
    /// The wall clock of this machine is ahead of the dates in the log, or behind them if the
    /// number is negative.
    ClockDiffers { ahead_ms: i64 },
}

/// A state to publish, with the events since the one before.
#[derive(Debug)]
pub struct StateUpdate {
    pub view: View,
    /// The changes since the state before.
    pub events: Vec<Event>,
}

/// A snapshot to write.
#[derive(Debug)]
pub struct SnapshotOrder {
    /// The state.
    pub view: View,
    /// The index of its last entry.
    pub index: u64,
    /// The term of its last entry.
    pub term: u64,
    /// The members of the cluster after that entry.
    pub members: Members,
}

/// The role of this server in its Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The Raft id of the leader; 0 if there is none, or if it does not accept requests yet.
    pub leader: u64,
    /// When this server last heard the leader, or as the leader a majority, as time since the node
    /// started.
    pub heard_at: Duration,
    /// True if this server leads.
    pub is_leader: bool,
    /// True if this server is a member of the cluster.
    pub is_member: bool,
    /// True after the server has applied an entry of the current term, and every entry that it may
    /// have applied before its start. Until then even a stale read must wait, because the state may
    /// be older than what this server showed before its restart.
    pub caught_up: bool,
    /// The current term.
    pub term: u64,
    /// The end of the leader lease, as time since the node started.
    pub lease_until: Duration,
    /// The index of the last committed entry.
    pub committed: u64,
    /// The index of the last entry in the log.
    pub last: u64,
    /// The last entry of the newest snapshot; 0 if there is none.
    pub snapshot_index: u64,
    /// The term of that entry.
    pub snapshot_term: u64,
    /// The health of this server's disk.
    pub disk: DiskHealth,
    /// The last entry of a write that was answered before this server had applied it.
    pub answered_at: u64,
    /// The highest level that the leader is known to support.
    pub leader_level: Level,
}

impl Role {
    /// True if this server follows and its disk stores no new entries, so that its state becomes
    /// old.
    pub fn is_stuck(&self) -> bool {
        self.disk >= DiskHealth::Stalled && !self.is_leader
    }

    /// True if client agents must get the status now, instead of at their next question. A server
    /// that has just caught up may only now know the leader's address.
    pub fn is_news_for_agents(&self, before: &Role) -> bool {
        self.leader != before.leader || self.caught_up != before.caught_up
    }

    /// True if a leader has a newer state than this one of this server. Even a stale read must show
    /// what its client has written here.
    pub(crate) fn leader_has_newer(&self, view: &View) -> bool {
        self.leader != 0 && (self.is_stuck() || view.at().0 < self.answered_at)
    }
}
