//! The errors of requests to a server.

use serde::Serialize;
use tribune_positional::DeserializePositional;

/// Why a request failed. Clients match some of the messages, which are the same as Consul's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional, thiserror::Error)]
pub enum ClusterError {
    /// The cluster has no leader. Nothing was written.
    #[error("No cluster leader")]
    NoLeader,
    /// The leader was lost before it answered. The write may be committed.
    #[error("No cluster leader: the write may still have been applied")]
    LeadershipLost,
    /// The datacenter is unknown.
    #[error("No path to datacenter")]
    NoPathToDatacenter,
    /// Too many requests are waiting. Nothing was written.
    #[error("too many requests are waiting: try again later")]
    Overloaded,
    /// Too many blocking queries are waiting for a change.
    #[error("too many blocking queries are waiting: try again later, or read without an index")]
    TooManyWait,
    /// The disk is full. Nothing was written. Deletes and reads still work.
    #[error(
        "no space left on the data directory's disk: only deletes and reads work. Delete keys, \
         or drop old values with `tribune kv purge`"
    )]
    DiskFull,
    /// The log cannot be written at all: the disk is full and the space reserved for deletes is
    /// used up, or the disk is read-only, or the log files were removed. Nothing was written.
    #[error(
        "the data directory cannot be written: its disk is full, even for deletes, or read-only, \
         or the directory was removed (see the server's log). Only reads work"
    )]
    DiskSpent,
    /// The entry exceeds the limit. Nothing was written.
    #[error("entry of {have} bytes is larger than the limit of {limit} bytes")]
    TooLarge {
        /// The size of the entry in bytes.
        have: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The server is stopping. It is unknown whether a write was committed.
    #[error("server is stopping")]
    Stopping,
    /// The answer is too large to be sent from the server that has it to this agent.
    #[error(
        "the answer is too long for this agent, which can get 64 MiB from a server, or 2 MiB from \
         the leader if it is a server itself: ask the leader, or ask for less"
    )]
    AnswerTooLong,
    /// The server has another version, which does not know this request.
    #[error("the server does not know this request: run the same version on servers and agents")]
    UnknownRequest,
    /// The configured rate limit was exceeded. Nothing was written. Older client agents do not know
    /// this error, so they get [`ClusterError::Overloaded`].
    #[error("rate limit exceeded: try again later, or ask another server")]
    RateLimited,
    /// The disk cannot be written, but the write is already in the Raft log and may be applied
    /// later. Client agents get [`ClusterError::LeadershipLost`] instead, because older versions of
    /// Tribune do not know this error.
    #[error(
        "the write is not stored, and may still be applied: the data directory cannot be written \
         (see the server's log)"
    )]
    Unsaved,
    /// The caller's ACL token does not allow the request. A client agent whose version predates
    /// ACLs cannot decode this error, and is sent [`ClusterError::UnknownRequest`] instead.
    #[error(transparent)]
    Denied(#[from] tribune_state::acl::Denial),
    /// The cluster is in standby, a mode in which it accepts no writes except restores. Nothing was
    /// written. Client agents get [`ClusterError::NoLeader`] instead, because older versions of
    /// Tribune do not know this error.
    #[error(
        "No cluster leader: this cluster is in standby, and accepts no writes. Run `tribune \
         status` to see why"
    )]
    Standby,
}
