//! Who sends a request. This is a claim; `resolver` finds out what it is worth.

use serde::{Deserialize, Serialize};

use super::Credential;

/// The sender of a request. Variants are appended, never reordered: agents of earlier versions send
/// the first one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Caller {
    #[default]
    Anonymous,
    Token(Credential),
    /// A server, for its own work. It may do everything.
    Server,
}

impl Caller {
    /// This one, or another if it has no token.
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

    /// The secret; empty without a token.
    pub fn expose(&self) -> &str {
        if let Caller::Token(secret) = self {
            secret.expose()
        } else {
            ""
        }
    }

    /// Identifies it in a file, without its secret.
    pub fn digest(&self) -> [u8; 32] {
        super::rows::digest(self)
    }

    /// What the claim of a client agent counts as.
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

/// The tokens that an agent works with. The default one stands in for others that are not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentTokens {
    /// For requests without a token.
    pub default: Caller,
    /// For its own node.
    pub agent: Caller,
    /// For the services and checks of configuration files.
    pub files: Caller,
    /// For DNS and load balancers.
    pub dns: Caller,
    /// Manages this agent without a server. Nothing stands in for it.
    pub recovery: Caller,
    /// Copies from the primary datacenter. Nothing stands in for it.
    pub replication: Caller,
}
