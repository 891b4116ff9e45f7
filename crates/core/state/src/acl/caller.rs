//! The identity that a request claims to have. `resolver` verifies it and finds its permissions.

use serde::{Deserialize, Serialize};

use super::Credential;

/// The sender of a request. Variants are appended, never reordered: agents of versions without
/// access control always send the first variant.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Caller {
    #[default]
    Anonymous,
    Token(Credential),
    /// A server doing its own work. It has all permissions.
    Server,
}

impl Caller {
    /// Returns this caller, or `other` if this caller is anonymous.
    #[must_use]
    pub fn or(&self, other: &Caller) -> Caller {
        if self.is_anonymous() {
            other.clone()
        } else {
            self.clone()
        }
    }

    pub fn is_anonymous(&self) -> bool {
        *self == Caller::Anonymous
    }

    /// Returns the token's secret, or an empty string if the caller has no token.
    pub fn expose(&self) -> &str {
        if let Caller::Token(secret) = self {
            secret.expose()
        } else {
            ""
        }
    }

    /// Returns a hash that can identify the caller in a file without revealing its secret.
    pub fn digest(&self) -> [u8; 32] {
        super::rows::digest(self)
    }

    /// Returns the caller to use for a request that arrived from a client agent. A client agent may
    /// not claim to be a server, so that claim becomes anonymous.
    #[must_use]
    pub fn of_client_agent(self) -> Caller {
        if self == Caller::Server {
            Caller::Anonymous
        } else {
            self
        }
    }
}

impl From<&str> for Caller {
    fn from(secret: &str) -> Caller {
        if secret.is_empty() {
            Caller::Anonymous
        } else {
            Caller::Token(secret.into())
        }
    }
}

/// The tokens that an agent uses. `default` is the fallback for `agent`, `files` and `dns`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentTokens {
    /// The token for requests that carry none.
    pub default: Caller,
    /// The token with which the agent maintains its own node in the catalog.
    pub agent: Caller,
    /// The token that registers the services and checks defined in configuration files.
    pub files: Caller,
    /// The token for DNS queries and load balancers. If it is not set, `default` is used.
    pub dns: Caller,
    /// The token that can manage this agent even when no server is reachable.
    pub recovery: Caller,
    /// The token that replicates data from the primary datacenter. If it is not set, `default` is
    /// not used in its place.
    pub replication: Caller,
}
