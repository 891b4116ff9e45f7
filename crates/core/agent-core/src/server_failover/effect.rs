//! The kinds of requests that a client agent sends to the servers, and the network actions that
//! they cause. In the generic types, `W` identifies a caller that waits for an answer.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

/// Identifies a connection to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The kind of a client agent's request to the servers. It decides whether the request may be
/// resent, whether callers with identical requests can share one, and when the request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A write. The servers apply it only once, even if the agent sends it several times.
    Write,
    /// A read, or another request that is safe to repeat, such as the renewal of a session.
    Read,
    /// A request that is never sent twice. An example is an OIDC login, because the identity
    /// provider accepts an authorization code only once.
    Once,
    /// A write with which anti-entropy syncs the agent's services and checks to the catalog. It
    /// fails immediately if no server is reachable, because anti-entropy retries it later anyway.
    Sync,
    /// A read that accepts stale data. It fails immediately if no server is reachable, because the
    /// agent may be able to answer from its cache instead.
    Stale,
    /// A query that waits for a change. Identical ones share one request.
    Wait,
    /// A request to which the server responds with a stream of messages. It fails if its connection
    /// is lost, instead of being resent, because only the caller knows where the stream should
    /// resume.
    Stream,
}

impl RequestKind {
    /// True if the request has a deadline.
    pub(super) fn has_deadline(self) -> bool {
        !matches!(self, RequestKind::Wait | RequestKind::Stream)
    }

    /// True if the request waits for a server to become reachable, instead of failing at once.
    pub(super) fn waits_for_server(self) -> bool {
        !matches!(self, RequestKind::Sync | RequestKind::Stale)
    }
}

/// An action that `ServerRequests` asks its owner to perform, because it does no IO itself.
#[derive(Debug, PartialEq, Eq)]
pub enum ServerEffect<W> {
    /// Connect to a server, then call `connected` or `closed`.
    Connect(ConnectionId, SocketAddr),
    /// Close a connection. Do not call `ServerRequests::closed` for it afterwards, because the
    /// connection has already been accounted for.
    Close(ConnectionId),
    /// Send a request over a connection.
    Send(ConnectionId, SentRequest),
    /// Ask the server for the status of the cluster, using this request number.
    AskStatus(ConnectionId, u64),
    /// Tell the server that nobody waits for the request with this number any more.
    Cancel(ConnectionId, u64),
    /// Report to a caller that its request has no answer.
    Fail(W, Failure),
}

/// A request for a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentRequest {
    /// Identifies the request among all that this agent sends to the servers. A retry carries the
    /// same number as the first attempt.
    pub number: u64,
    /// All of the agent's writes whose request `number` is at most this value have finished, and
    /// will not be retried. The servers can therefore discard the results that they keep for
    /// answering retries.
    pub answered: u64,
    /// How much longer the agent will wait for the answer.
    pub remaining: Duration,
    /// The encoded request.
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

/// Says who is waiting for the response that has just arrived from a server. There can be several
/// callers, because identical blocking queries share one request.
#[derive(Debug)]
pub struct AnsweredRequest<W> {
    /// The callers that wait for this response. There can be several, because identical blocking
    /// queries are sent to the server as a single request.
    pub callers: Vec<W>,
    /// True if the request was sent more than once. An error then does not prove that no server has
    /// carried it out.
    pub is_uncertain: bool,
}
