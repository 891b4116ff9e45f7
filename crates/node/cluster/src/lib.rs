//! The interface of the cluster for the HTTP API, DNS, checks and anti-entropy: writes, reads and
//! signals.
//!
//! A server implements it with its own replica. A client agent has no replica: it sends requests to
//! a server. The users of this trait have no other access to replicated data, and do not authorise
//! it.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod export;
pub mod feed;
pub mod login;
pub mod server_call;
pub mod shared_answer;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
pub use tribune_replica::requests::{
    ClusterError, Consistency, LimitMode, Read, Wait, Write, WriteNote,
};
pub use tribune_replica::{
    ElectionCause, HandOver, MemberStatus, REPORT_INTERVAL, Signal, SignalOutcome, relay,
};
use tribune_state::acl::{AclSettings, may_ask};
use tribune_state::listing::KnownService;
use tribune_state::query::TypedQuery;
use tribune_state::{Body, Caller, Command, Index, Outcome, Query, Rights, View};

use crate::export::Export;
use crate::feed::Feeds;
use crate::login::{Login, LoginOutcome};
use crate::server_call::{CallOutcome, ServerCall};
use crate::shared_answer::{Rows, SharedAnswer};

/// A boxed future, so that `dyn Cluster` is possible.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result of a request to the cluster, once it is there.
pub type PendingResult<'a, T> = Pending<'a, Result<T, ClusterError>>;

/// The name of a table, cache or queue, the name of its group, and its bytes.
pub type MemoryUse = (&'static str, &'static str, usize);

/// The requests to the cluster.
pub trait Cluster: ClusterStatus + Upkeep {
    /// Writes. The answer comes once the write is durable, and every later read of this agent shows
    /// it, also a stale one.
    ///
    /// A client agent sends the command to a server. To keep that promise, it remembers the index
    /// of the write.
    fn propose(&self, command: Command, write: Write) -> PendingResult<'_, Outcome>;

    /// Reads, and waits for a change if `read` says so.
    ///
    /// A stale read shows the state of this server. On a client agent it shows that of any server
    /// that has the agent's own writes.
    fn ask(&self, query: Query, read: Read) -> PendingResult<'_, Arc<SharedAnswer>>;

    /// The data that this agent has in memory now, for stale reads that must not wait.
    ///
    /// A server has the whole state. A client agent has the answers that it keeps up to date.
    fn memory(&self, caller: &Caller) -> Arc<dyn Memory>;

    /// The groups in which its readers of the feed share their reads.
    fn feeds(&self) -> Feeds {
        Feeds::default()
    }

    /// Changes data that only the leader holds in memory, or asks for it.
    ///
    /// A client agent sends the signal to a server, which may send it to the leader.
    fn signal(&self, signal: Signal, caller: Caller) -> PendingResult<'_, SignalOutcome>;

    /// The permissions of a caller, for what the agent decides on its own data.
    ///
    /// A client agent keeps them for `acl.token_ttl`, if the consistency is stale.
    fn rights(&self, caller: Caller, consistency: Consistency) -> PendingResult<'_, Rights>;

    /// Lets a server check a credential.
    fn login(&self, _login: Login) -> PendingResult<'_, LoginOutcome> {
        Box::pin(async { Err(ClusterError::UnknownRequest) })
    }

    /// Lets a server do what only a server can.
    fn call(&self, _call: ServerCall, _caller: Caller) -> PendingResult<'_, CallOutcome> {
        Box::pin(async { Err(ClusterError::UnknownRequest) })
    }

    /// The rows of the state that a read with these options would see.
    fn export(&self, _read: Read) -> PendingResult<'_, Export> {
        Box::pin(async { Err(ClusterError::UnknownRequest) })
    }
}

/// What an agent knows about the leader and the servers. None of it needs a token.
pub trait ClusterStatus: Send + Sync + 'static {
    /// The index in the log of the newest state that this agent has seen. That has its writes.
    fn position(&self) -> u64 {
        self.status().applied
    }

    /// The status of the cluster, as this agent knows it.
    ///
    /// A client agent knows it from its last contact with a server: the indexes are that server's.
    fn status(&self) -> Status;

    /// Makes [`ClusterStatus::status`] current. A new link to another datacenter has none yet.
    fn refresh_status(&self) -> PendingResult<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The server that a client agent is connected to.
    fn current_server(&self) -> Option<SocketAddr> {
        None
    }

    /// The time since a client agent last heard from a server, or else since it began to try.
    fn server_silence(&self) -> Option<std::time::Duration> {
        None
    }

    /// Why there is no leader, and what to do; none if there is one, or nothing is known.
    fn why_no_leader(&self) -> Pending<'_, Option<String>> {
        Box::pin(async { None })
    }

    /// True if Consul's servers may have newer data than this cluster.
    fn is_superseded(&self) -> bool {
        false
    }

    /// The part of the status that every answer to a read has.
    ///
    /// On a client agent it is that of the server that answered last.
    fn contact(&self) -> Contact {
        let status = self.status();
        Contact {
            known_leader: status.leader.is_some(),
            last_contact_ms: status.last_contact_ms,
        }
    }
}

/// What an agent does with its own part of the cluster.
pub trait Upkeep {
    /// Leaves the cluster, so that the others do not count on this agent any more. To be called
    /// before it stops. Returns when that is done or impossible.
    ///
    /// A server leaves the Raft configuration, of which a client agent is not part.
    fn leave(&self) -> Pending<'_, ()> {
        Box::pin(async {})
    }

    /// The counted bytes of its tables, caches and queues. This visits every row.
    fn memory_use(&self) -> Vec<MemoryUse> {
        Vec::new()
    }

    /// Limits the requests from now on.
    ///
    /// A server uses the limits for servers, and a client agent the one for its own requests.
    fn set_limits(&self, _limits: &ClusterLimits) {}
}

impl dyn Cluster {
    /// [`Cluster::ask`] for rows of a known type.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn read<T>(
        &self,
        typed: TypedQuery<T, impl Into<Query>>,
        read: Read,
    ) -> Result<Rows<T>, ClusterError> {
        Rows::of(self.ask(typed.query.into(), read).await?, typed.rows)
    }
}

/// The limits on requests that the configuration sets. Negative rates are no limits.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterLimits {
    /// What a server does with requests above its limits.
    pub mode: LimitMode,
    /// The reads of a server per second.
    pub reads_per_s: f64,
    /// The writes of a server per second.
    pub writes_per_s: f64,
    /// The connections of client agents with one address to a server; 0 for no limit.
    pub agents_per_address_max: usize,
    /// The requests of a client agent per second.
    pub agent_requests_per_s: f64,
    /// The requests of a client agent at once.
    pub agent_requests_at_once: u32,
}

/// Data that does not change while it is in use, and answers queries at once.
pub trait Memory: Send + Sync {
    /// The rows of the answer; none if this data is not sufficient. Then [`Cluster::ask`] has them.
    fn answer(&self, query: &Query) -> Option<Body>;

    /// The services that a client agent has copies of.
    fn known_services(&self) -> Vec<KnownService> {
        Vec::new()
    }

    /// A number for the answer, if it is cheap to find. While it stays, the answer stays.
    fn index(&self, _query: &Query) -> Option<Index> {
        None
    }
}

impl Memory for (Arc<View>, Rights) {
    fn answer(&self, query: &Query) -> Option<Body> {
        let (view, rights) = self;
        // Only the catalog is read like this, and no setting concerns it.
        may_ask(&AclSettings::default(), rights, query).ok()?;
        Some(view.body(query, rights))
    }

    fn index(&self, query: &Query) -> Option<Index> {
        self.0
            .indexes(query)
            .map(|indexes| indexes.answer.max(self.0.acl().index()))
    }
}

/// No data: the cluster must be asked.
#[derive(Clone, Copy, Debug)]
pub struct NoMemory;

impl Memory for NoMemory {
    fn answer(&self, _: &Query) -> Option<Body> {
        None
    }
}

/// Whether this server knows a leader, and the time since the leader's last message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// True if there is a leader.
    pub known_leader: bool,
    /// In milliseconds; 0 on the leader.
    pub last_contact_ms: u64,
}

/// The status of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The leader's RPC address, if there is a leader.
    pub leader: Option<String>,
    /// The voters' RPC addresses.
    pub peers: Vec<String>,
    /// True if this server leads.
    pub is_leader: bool,
    /// The leader's term.
    pub term: u64,
    /// The last index that this server has applied.
    pub applied: u64,
    /// The last index that is committed.
    pub committed: u64,
    /// The last index in this server's log.
    pub last: u64,
    /// The time since the leader's last message, in milliseconds; 0 on the leader.
    pub last_contact_ms: u64,
    /// Index and term of the last entry in this server's newest snapshot; 0 if there is none. A
    /// client agent does not get them.
    #[serde(skip)]
    pub newest_snapshot: (u64, u64),
}
