//! The JSON types of `operator/consul-agents/unanswered`: what Consul's agents have asked of a
//! server that does not serve it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The URL path at which a server lists its [`UnansweredMethod`]s.
pub const UNANSWERED_PATH: &str = "/v1/operator/consul-agents/unanswered";

/// A method that Tribune lacks, and the Consul agents that have recently called it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnansweredMethod {
    /// `Service.Name` for an RPC call, and `package.Service/Name` for a gRPC call.
    pub method: String,
    pub protocol: CallProtocol,
    /// The callers, sorted by address.
    pub agents: Vec<CallingAgent>,
}

/// The protocol in which a Consul agent makes a call on the server port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CallProtocol {
    /// Consul's own protocol, whose messages are in MessagePack.
    Rpc,
    Grpc,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallingAgent {
    pub address: IpAddr,
    /// The name of the Consul agent that has this address in the gossip pool. Empty if none has.
    pub node: String,
}
