//! Requests for the agent of another node. No server can open a connection to an agent, so the
//! leader holds a request until that agent fetches it. The caller's token ends at the server that
//! checks it: the other agent never sees it.

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::acl::{Access, Need, Resource};
use tribune_state::ids::ServiceId;
use tribune_state::{NodeName, ServiceName};

/// Variants of the enums in this file are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Relay {
    /// Keep this request, or return its answer. The caller repeats it until there is one.
    Ask(RelayedRequest),
    /// Return the requests for this node that have no answer.
    Fetch(NodeName),
    /// Keep the answer to the request with this id.
    Answer {
        node: NodeName,
        id: uuid::Uuid,
        answer: RelayedAnswer,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RelayedRequest {
    /// Random.
    pub id: uuid::Uuid,
    pub node: NodeName,
    /// None for the node itself. The agent refuses an id that belongs to another service.
    pub instance: Option<(ServiceName, ServiceId)>,
    pub work: NodeWork,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum NodeWork {
    Maintain {
        enable: bool,
        reason: String,
    },
    Drain {
        enable: bool,
    },
    Deregister,
    /// Return the runs of the checks.
    Runs,
    /// Return the state of the load balancers.
    LoadBalancers,
}

/// An HTTP status with its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RelayedAnswer {
    pub status: u16,
    pub body: String,
}

/// The longest body of an answer: the load balancers for thousands of instances.
pub const RELAYED_BYTES_MAX: usize = 1 << 20;

impl Relay {
    pub(super) fn need(&self) -> Need<'_> {
        match self {
            Relay::Ask(request) => request.need(),
            Relay::Fetch(node) | Relay::Answer { node, .. } => Resource::Node.write(node),
        }
    }
}

impl RelayedRequest {
    /// The right that the agent's own route needs.
    pub fn need(&self) -> Need<'_> {
        let access = if self.work.is_write() {
            Access::Write
        } else {
            Access::Read
        };
        match (&self.work, &self.instance) {
            (NodeWork::LoadBalancers, _) => Resource::Agent.read(&self.node),
            (_, Some((service, _))) => Resource::Service.need(access, service),
            (_, None) => Resource::Node.need(access, &self.node),
        }
    }
}

impl NodeWork {
    pub fn is_write(&self) -> bool {
        !matches!(self, NodeWork::Runs | NodeWork::LoadBalancers)
    }
}
