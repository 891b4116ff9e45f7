//! What an agent and one of its proxies say to each other.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_state::Secret;
use tribune_state::connect::{CallReport, Calls};

use crate::plan::{Plan, Source};

/// An agent with nothing to say sends an empty line this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

pub const REVOKED_WARNING: &str = "its token has expired, was deleted, or has lost its permission, \
    so it gets new intentions, but no new routes, instances or certificates";

/// How often a proxy in its own process tells its agent that it runs. Its check passes even while
/// it hangs, because the system accepts the connection.
pub const ALIVE_INTERVAL_S: u64 = 3;

/// In the output of a proxy's check, this begins the line with its [`ProxyState`].
pub const NOTE_START: &str = "The proxy ";
pub const NOTE_HANGS: &str = "it seems to hang";
pub const NOTE_CANNOT_LISTEN: &str = "cannot listen on";

/// True if a note is about a proxy that fails calls, although its check passes.
pub fn fails_calls(note: &str) -> bool {
    note.contains(NOTE_HANGS) || note.contains(NOTE_CANNOT_LISTEN)
}

/// One line of the stream from an agent to a proxy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Update {
    Plan(Box<Plan>),
    Certificate(Certificate),
    Instances(Instances),
    /// Why a part is missing or old. The proxy keeps what it has.
    Problem(String),
    /// These instances cannot be read now.
    Unavailable(Source),
    /// The proxy's token has lost its permission: see [`REVOKED_WARNING`].
    Revoked {
        trust_domain: String,
    },
    /// The proxy has no registration, and the agent has no plan for it. It drains the one it has.
    Unregistered,
}

const TOO_OLD_WARNING: &str = "it gets no new configuration or intentions, because its token is \
    invalid or its agent lacks memory: see its check, and upgrade the proxy";

impl Update {
    /// The update for a proxy that knows only this format.
    pub fn adapted_to(mut self, format: u32) -> Update {
        match &mut self {
            Update::Plan(plan) if plan.is_partial && format < 3 => {
                return Update::Problem(TOO_OLD_WARNING.into());
            }
            Update::Plan(plan) => plan.adapt_to(format),
            Update::Revoked { .. } if format < 3 => return Update::Problem(REVOKED_WARNING.into()),
            Update::Unregistered if format < 3 => {
                return Update::Problem("it is not registered".into());
            }
            _ => {}
        }
        self
    }

    pub fn to_line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }

    /// # Errors
    /// If the line is not an update that this version knows.
    pub fn from_line(line: &[u8]) -> Result<Update, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

/// What a proxy tells its agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Report {
    /// The proxy with this id has opened a port.
    Listening(String),
    /// The calls of a service since the last report, by source.
    Calls(String, Vec<(String, Calls)>),
    /// The plan with this version is in effect.
    Applied(u64),
    /// The same, but a part of it does not work, for this reason.
    AppliedInPart(u64, String),
    /// As `Calls`, with latencies and failures. An agent of an earlier version refuses it with 400.
    Traffic(Box<CallReport>),
    /// The proxy with this version of a plan still runs. From its first one on, its agent expects
    /// one in each [`ALIVE_INTERVAL_S`]. An agent of an earlier version refuses it with 400.
    Alive(u64),
}

/// The certificate of a service, and what it trusts, in PEM form.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub service: String,
    pub chain: String,
    pub key: Secret<String>,
    pub trust_domain: String,
    pub roots: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Instances {
    pub source: Source,
    /// The name in their certificates.
    pub service: String,
    /// A response of `health/service`.
    pub rows: String,
    /// The nodes of earlier instances that have left the cluster.
    pub left: Vec<String>,
}

/// What a proxy lacks of its configuration. The default lacks nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyState {
    /// Why it may not have the current intentions and routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
    /// True if its token has lost its permission.
    #[serde(
        rename = "Revoked",
        skip_serializing_if = "tribune_api::json::is_default"
    )]
    pub is_revoked: bool,
    /// The services that it should call or serve, but its token may not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forbidden: Vec<String>,
}

/// It follows the name of the proxy in a sentence.
impl fmt::Display for ProxyState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.outdated, self.is_revoked) {
            (Some(why), false) if fails_calls(why) => write!(out, "fails calls: {why}"),
            (Some(why), false) => write!(out, "may have an old configuration: {why}"),
            (Some(why), true) => {
                write!(
                    out,
                    "needs a new token, and may have an old configuration: {why}"
                )
            }
            (None, true) => write!(out, "needs a new token: {REVOKED_WARNING}"),
            (None, false) => match &*self.forbidden {
                [] => out.write_str("has the current configuration"),
                [name] => write!(out, "has a token without the permission for {name:?}"),
                [name, others @ ..] => write!(
                    out,
                    "has a token without the permission for {name:?} and {} more",
                    others.len()
                ),
            },
        }
    }
}

/// One xDS stream of an agent, as `/v1/agent/xds` lists it. In the answer about one proxy, a row
/// without an address has only the proxy's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct XdsClient {
    #[serde(rename = "ID")]
    pub id: String,
    pub address: String,
    pub program: String,
    #[serde(rename = "Proxy")]
    pub is_proxy: bool,
    /// How many responses it has been sent.
    pub updates: u64,
    /// Why the agent cannot complete its configuration yet.
    pub waits_for: String,
    /// Why its calls may fail all the same.
    pub warnings: Vec<String>,
    /// The client's own words, by the type of resource.
    pub rejections: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<ProxyState>,
}

impl XdsClient {
    /// What keeps it from its configuration. It follows its name in a sentence.
    pub fn fault(&self) -> Option<String> {
        let rejected = self
            .rejections
            .iter()
            .map(|(kind, why)| format!("rejected its {kind}: {why}"));
        let waits = (!self.waits_for.is_empty())
            .then(|| format!("waits for its configuration: {}", self.waits_for));
        let faults: Vec<_> = rejected.chain(waits).collect();
        (!faults.is_empty()).then(|| faults.join("; "))
    }
}
