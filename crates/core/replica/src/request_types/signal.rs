//! Requests about the data that only the leader holds in memory. They need no entry in the log.

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::acl::{Need, Resource, UsageReport};
use tribune_state::connect::{CallReport, Calls, PairList, PairSelection};
use tribune_state::coordinate::CoordinateRow;
use tribune_state::level::{
    LEVEL_ACL, LEVEL_CALLS, LEVEL_FIRST, LEVEL_HISTORY, LEVEL_LOCKS, LEVEL_MESH, LEVEL_RELAY,
    LEVEL_SAFETY, Level,
};
use tribune_state::push::{HeldReport, NodeReport};
use tribune_state::system::ServerRow;
use tribune_state::{Key, NodeName, SessionId};

use super::relay::{Relay, RelayedAnswer, RelayedRequest};

/// A change of the data that only the leader holds, or a question about it.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum Signal {
    SessionRenew(SessionId),
    /// Update the network coordinate of a node.
    Coordinate(Box<CoordinateRow>),
    /// Report the members of the cluster.
    Members {
        /// True if this server may answer, as far as it knows, without the leader.
        is_stale: bool,
    },
    /// Let another server lead.
    TransferLeadership {
        /// The term whose leader is to end.
        term: u64,
        /// The Raft id of the next leader, if it matters.
        to: Option<u64>,
    },
    /// Keep the permissions that an agent has counted.
    ReportUsage(Box<UsageReport>),
    /// Return what all agents have counted for this accessor.
    Usage(String),
    /// A step of a request for the agent of another node.
    Relay(Box<Relay>),
    /// Report how the leader came to lead.
    Election,
    /// Keep what a node has applied. `NotFound` asks for the report again soon.
    Report(Box<NodeReport>),
    /// Return the reports about a prefix of the nodes after this one.
    Reports {
        prefix: Key,
        after: NodeName,
    },
    /// Return the reports with an error.
    Failures,
    /// Keep the fingerprints of the tokens that an agent has, for a restore.
    ReportTokens(NodeName, Vec<u64>),
    /// Return them for all agents.
    Tokens,
    /// The calls that a proxy of this service has got since its last report, by source.
    ReportTraffic(String, Vec<(String, Calls)>),
    /// Asks who calls whom.
    Traffic,
    /// Count the reports of tokens as earlier ones, until their agents repeat them. The server that
    /// gets this asks all agents to do so.
    AskForTokens,
    /// Return the reported tokens, and the agents that have not reported since they were asked.
    TokenReports,
    /// As `ReportTraffic`, with latencies, and with the calls that have failed in the proxy.
    ReportCalls(Box<CallReport>),
    /// As `Traffic`, with latencies, the history, and which pairs fail.
    Calls(PairSelection),
}

impl Signal {
    /// The level that the cluster needs for it.
    pub(crate) fn level(&self) -> Level {
        match self {
            Signal::SessionRenew(_)
            | Signal::Coordinate(_)
            | Signal::Members { .. }
            | Signal::TransferLeadership { .. } => LEVEL_FIRST,
            Signal::ReportUsage(_) | Signal::Usage(_) => LEVEL_ACL,
            Signal::Relay(_) | Signal::Election => LEVEL_RELAY,
            Signal::Report(_) | Signal::Reports { .. } => LEVEL_HISTORY,
            Signal::Failures | Signal::ReportTokens(..) | Signal::Tokens => LEVEL_SAFETY,
            Signal::ReportTraffic(..) | Signal::Traffic => LEVEL_MESH,
            Signal::AskForTokens | Signal::TokenReports => LEVEL_LOCKS,
            Signal::ReportCalls(_) | Signal::Calls(_) => LEVEL_CALLS,
        }
    }

    /// The right that it needs. That for a session depends on its node.
    pub fn need<'a>(&'a self, node_of_session: &'a NodeName) -> Option<Need<'a>> {
        Some(match self {
            // Its answer is filtered.
            Signal::Failures | Signal::Traffic => return None,
            Signal::Calls(PairSelection::All | PairSelection::Failing) => return None,
            Signal::Calls(PairSelection::Service(service)) => Resource::Service.read(service),
            Signal::ReportCalls(report) => Resource::Service.write(&report.service),
            Signal::ReportTraffic(service, _) => Resource::Service.write(service),
            Signal::ReportTokens(node, _) => Resource::Node.write(node),
            Signal::Tokens | Signal::AskForTokens | Signal::TokenReports => Resource::Acl.write(""),
            Signal::SessionRenew(_) => Resource::Session.write(node_of_session),
            Signal::Coordinate(row) => Resource::Node.write(&row.node),
            Signal::ReportUsage(report) => Resource::Node.write(&report.node),
            Signal::Report(report) => Resource::Node.write(&report.node),
            Signal::Reports { prefix, .. } => Resource::Key.read(prefix),
            Signal::Relay(relay) => relay.need(),
            Signal::Members { .. } | Signal::Election => Resource::Operator.read(""),
            Signal::TransferLeadership { .. } => Resource::Operator.write(""),
            Signal::Usage(_) => Resource::Acl.read(""),
        })
    }
}

/// The outcome of a signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum SignalOutcome {
    /// The leader carried it out.
    Done,
    /// The session does not exist, or no server can take over.
    NotFound,
    /// The members of the cluster.
    Members(Vec<MemberStatus>),
    /// The counts of each agent.
    Usage(Vec<UsageReport>),
    /// The answer of another agent; none while it has not answered.
    Relayed(Option<RelayedAnswer>),
    /// The requests for an agent, oldest first.
    Fetched(Vec<RelayedRequest>),
    Election(Election),
    /// With the node after which there are more.
    Reports(Vec<HeldReport>, Option<NodeName>),
    Tokens(Vec<u64>),
    /// Each destination and source, with the calls of the last minute.
    Traffic(Vec<(String, String, Calls)>),
    TokenReports(TokenReports),
    Calls(Box<PairList>),
}

/// What the leader knows about the tokens of agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct TokenReports {
    /// The fingerprints in the last report of each agent.
    pub tokens: Vec<u64>,
    /// The agents that have not reported since they were asked, each with true if it has before.
    pub missing: Vec<(NodeName, bool)>,
}

/// How the leader came to lead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Election {
    pub leader: NodeName,
    /// Empty if this server has known none since its start.
    pub previous: NodeName,
    /// The time since then, in milliseconds.
    pub age_ms: u64,
    pub cause: ElectionCause,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ElectionCause {
    /// This server has known no leader since its start.
    #[default]
    Start,
    /// The leader before was not heard for an election timeout.
    Silence,
    /// The leader before asked for it. One of an earlier version gives no reason.
    HandOver(Option<HandOver>),
}

/// Why another server is to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum HandOver {
    /// An operator asked for it.
    Requested,
    /// This server stops or leaves the cluster.
    Leaves,
    /// Its disk has been writing one batch for long.
    StalledDisk,
    /// Its disk has no space left.
    FullDisk,
    /// Its disk is read-only, or its data directory was removed.
    UnwritableDisk,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MemberStatus {
    pub server: ServerRow,
    /// False while it has no vote, because it has just joined.
    pub is_voter: bool,
    /// True if it leads.
    pub is_leader: bool,
    /// The last index that it has acknowledged. Without the leader's answer: that of this server.
    pub last: u64,
    /// True if it answered the leader a short time ago.
    pub is_alive: bool,
    /// The time since it last answered the leader, in milliseconds.
    pub silence_ms: u64,
    /// How long it has been healthy, in milliseconds; none if it is not, or if a server other than
    /// the leader reports it.
    pub stable_ms: Option<u64>,
}
