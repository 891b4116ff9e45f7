//! The JSON responses of the ACL routes that only Tribune has. They explain which tokens have a
//! permission, and which permissions a token has used.

use serde::{Deserialize, Serialize};

use crate::time::GoTime;

/// Whether a token has a permission, and by which rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Explanation {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    pub description: String,
    pub allow: bool,
    pub reason: String,
}

/// What a token did, and the narrowest rules that allow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Usage {
    /// The text of a policy that allows everything in `uses`.
    pub rules: String,
    pub uses: Vec<Use>,
    /// The time since which all reporting agents have been counting the permissions that tokens
    /// use. Uses before that time may be missing from `uses`.
    pub complete_since: GoTime,
    /// The node names of the agents that have not reported which permissions tokens use. Requests
    /// to those agents are missing from `uses`.
    pub silent_agents: Vec<String>,
    pub missing_tokens: Vec<MissingTokens>,
}

/// Counts how often requests to one agent have used one permission.
///
/// For requests without a token, `client` is the caller's IP address. It shows operators who would
/// be locked out by a default policy of `deny`. For other requests, it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Use {
    pub node: String,
    pub client: String,
    pub rule: String,
    pub count: u64,
}

/// Lists the parts of one agent that have no valid ACL token. Each entry of `kinds` names a
/// service, a check, or one of the agent's token settings, such as `agent` or `dns`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MissingTokens {
    pub node: String,
    pub kinds: Vec<String>,
}
