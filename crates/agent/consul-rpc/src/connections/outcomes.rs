//! Counts the calls of Consul's agents that fail, for `tribune status`. See ADR 45.
//!
//! A server may serve thousands of agents, so an agent is tracked only from its first failure on.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use tokio::time::Instant;
use tribune_consul_wire::RpcError;
use tribune_reporting::{Activity, Cause, Failure, Outcomes, Part, TokenUse, Tracker};
use tribune_state::acl::{Denial, DenialKind};

/// Limits the agents that are tracked. A report has no room for more failures than this anyway.
const AGENTS_MAX: usize = 100;
/// An agent without a failure for this long gives its place to another one.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The trackers of the agents whose calls have failed, by their addresses.
pub(super) struct AgentOutcomes {
    outcomes: Outcomes,
    agents: RwLock<HashMap<IpAddr, TrackedAgent>>,
}

struct TrackedAgent {
    tracker: Tracker,
    failed_at: Instant,
}

impl AgentOutcomes {
    pub fn new(outcomes: &Outcomes) -> AgentOutcomes {
        AgentOutcomes {
            outcomes: outcomes.clone(),
            agents: RwLock::default(),
        }
    }

    pub fn count_success(&self, address: IpAddr) {
        let agents = self.agents.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(agent) = agents.get(&address) {
            agent.tracker.succeeded();
        }
    }

    /// `node` searches for the agent's name, and is called only for an agent's first failure.
    pub fn count_failure(
        &self,
        address: IpAddr,
        failure: Failure,
        node: impl FnOnce() -> Option<String>,
    ) {
        let now = Instant::now();
        let mut agents = self.agents.write().unwrap_or_else(PoisonError::into_inner);
        if !agents.contains_key(&address) {
            agents.retain(|_, agent| now - agent.failed_at < FORGET_AFTER);
            if agents.len() >= AGENTS_MAX {
                return;
            }
        }
        let agent = agents.entry(address).or_insert_with(|| {
            let name = node().unwrap_or_else(|| address.to_string());
            let activity = Activity::of(Part::ConsulAgent).named(&name);
            TrackedAgent {
                tracker: self.outcomes.tracker(activity),
                failed_at: now,
            }
        });
        agent.failed_at = now;
        agent.tracker.failed(failure.cause, &failure.error);
    }
}

/// Describes a failed call. Returns `None` if the error is an ordinary answer: Consul's protocol
/// also uses errors to say that a row does not exist, or that a feature is turned off.
pub(super) fn failure_of_call(method: &str, error: &RpcError) -> Option<Failure> {
    let token = TokenUse::Request;
    let cause = match error {
        RpcError::NoLeader { .. } | RpcError::LeadershipLost | RpcError::Unconfirmed => {
            Cause::NoLeader
        }
        RpcError::Busy(_) => Cause::Overloaded,
        RpcError::Denied => Cause::PermissionDenied { token },
        RpcError::Failed(message) => match DenialKind::decode(message)? {
            DenialKind::MissingPermission => Cause::PermissionDenied { token },
            DenialKind::UnknownToken => Cause::TokenNotFound { token },
        },
        RpcError::UnknownService(_)
        | RpcError::UnknownMethod(_)
        | RpcError::TooLarge { .. }
        | RpcError::Codec(_)
        | RpcError::Uncertified(_) => Cause::Unknown,
        // The agent repeats the call at another server.
        RpcError::Standby | RpcError::Stopping => return None,
    };
    let method = method.escape_debug();
    // Every operator may see the failure, and a denial names a token and a key or a service.
    let text = match cause {
        Cause::PermissionDenied { .. } => RpcError::Denied.to_string(),
        Cause::TokenNotFound { .. } => Denial::UnknownToken.to_string(),
        _ => error.to_string(),
    };
    Some(Failure::new(cause, &format_args!("{method}: {text}")))
}

#[cfg(test)]
mod tests {
    use tribune_state::acl::{MissingPermission, Resource};

    use super::*;

    #[test]
    fn a_refused_call_names_neither_the_key_nor_the_token() {
        let denial = Denial::Missing(Box::new(MissingPermission {
            accessor: "a1".to_owned(),
            need: Resource::Key.write("payroll").rule(),
            reason: String::new(),
        }));
        let failure = failure_of_call("KVS.Apply", &denial.into()).unwrap();
        assert_eq!(failure.error, "KVS.Apply: Permission denied");
    }
}
