//! Counts the calls of Consul's agents that fail, for `tribune status`. See ADR 45.
//!
//! A server may serve thousands of agents, so an agent is tracked only from its first failure on.

use std::net::IpAddr;

use tribune_consul_wire::RpcError;
use tribune_reporting::{
    Activity, Cause, Failure, Outcomes, Part, TokenUse, Tracker, TrackerTable,
};
use tribune_state::acl::{Denial, DenialKind};

/// The trackers of the agents whose calls have failed, by their addresses.
pub(super) struct AgentOutcomes {
    agents: TrackerTable<IpAddr>,
}

impl AgentOutcomes {
    pub fn new(outcomes: &Outcomes) -> AgentOutcomes {
        AgentOutcomes {
            agents: TrackerTable::new(outcomes),
        }
    }

    pub fn count_success(&self, address: IpAddr) {
        self.agents.with_existing(&address, Tracker::succeeded);
    }

    /// `node` searches for the agent's name, and is called only if the agent is not tracked yet.
    pub fn count_failure(
        &self,
        address: IpAddr,
        failure: Failure,
        node: impl FnOnce() -> Option<String>,
    ) {
        let activity = || {
            let name = node().unwrap_or_else(|| address.to_string());
            Activity::of(Part::ConsulAgent).named(&name)
        };
        self.agents
            .with(&address, activity, |tracker| tracker.record(Some(failure)));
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
