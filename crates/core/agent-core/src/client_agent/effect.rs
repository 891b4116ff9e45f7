//! The kinds of requests, and what the driver is told to do for them.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

/// Identifies a connection to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// What may happen to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A write. The servers apply it once, however often it arrives.
    Write,
    /// A read, or a change of the leader's data that may be repeated.
    Read,
    /// Only one server ever gets it, as a login: a provider accepts a code once.
    Once,
    /// A write that the agent repeats itself. Like a stale read, it ends at once while no server is
    /// reachable.
    Sync,
    /// A stale read. The agent may remember an earlier answer.
    Stale,
    /// A query that waits for a change. Identical ones share one request.
    Wait,
    /// It has many answers, and is lost with its server: only its caller knows where to go on.
    Stream,
}

impl RequestKind {
    /// True if the request has a deadline.
    pub(super) fn ends(self) -> bool {
        !matches!(self, RequestKind::Wait | RequestKind::Stream)
    }

    /// True if the request waits for a server.
    pub(super) fn waits(self) -> bool {
        !matches!(self, RequestKind::Sync | RequestKind::Stale)
    }
}

/// An instruction to the caller.
#[derive(Debug, PartialEq, Eq)]
pub enum ServerEffect<W> {
    /// Connect to a server, then call `connected` or `closed`.
    Connect(ConnectionId, SocketAddr),
    /// End a connection. Do not report its end.
    Close(ConnectionId),
    Send(ConnectionId, SentRequest),
    /// Ask the server for the status of the cluster, with this number.
    AskStatus(ConnectionId, u64),
    /// Tell the server that nobody waits for this request any more.
    Cancel(ConnectionId, u64),
    /// Report to a caller that its request has no answer.
    Fail(W, Failure),
}

/// A request for a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentRequest {
    /// Identifies it. A repeated one has the same number.
    pub number: u64,
    /// The agent needs no answer to its writes up to this number.
    pub answered: u64,
    /// The agent waits for the answer for this time.
    pub remaining: Duration,
    /// The request itself.
    pub body: Bytes,
}

/// Why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No server is reachable. Nothing was written.
    Unreachable,
    /// The connection was lost before the answer arrived. A write may have been applied.
    Lost,
}

/// The callers of an answered request.
#[derive(Debug)]
pub struct AnsweredRequest<W> {
    /// All callers that share it.
    pub callers: Vec<W>,
    /// True if another server may also have carried it out, so that an error says nothing.
    pub is_uncertain: bool,
}
