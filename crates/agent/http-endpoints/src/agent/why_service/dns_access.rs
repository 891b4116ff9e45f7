//! What DNS on this agent may read. A DNS query carries no token, so the agent answers it with its
//! own DNS token, whose permissions can differ from those of the caller who asks for an
//! explanation.
//!
//! Invariant: an explanation never contains the DNS token's secret or its accessor id.

use tribune_api::why::{Reason, WhyEligibility};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::{ClusterError, Consistency};
use tribune_http_api::Api;
use tribune_state::acl::{Caller, Permissions, Resource};
use tribune_state::catalog::Instance;

const HOW_TO_SET_A_TOKEN: &str = "Create a token with `tribune acl token create \
    -templated-policy=builtin/dns`, and set it in acl.tokens.dns, or run `tribune acl \
    set-agent-token dns SECRET` on the machine of";

/// The result of resolving this agent's DNS token.
pub(super) enum DnsAccess {
    Resolved(Permissions),
    /// The cluster does not know the token, so DNS may read nothing.
    UnknownToken,
    /// The token cannot be resolved now, for example because no server answers.
    Unresolved(ClusterError),
}

impl DnsAccess {
    /// Resolves the token with which this agent answers DNS queries for the datacenter of `api`.
    pub async fn resolve(api: &Api) -> DnsAccess {
        // An agent that serves no DNS needs no DNS token, and its clients ask other agents.
        if api.config.network.dns.is_empty() {
            return DnsAccess::Resolved(Permissions::All);
        }
        let token = api.security.access.dns_token();
        let permissions_of = |caller: Caller| api.cluster.permissions(caller, Consistency::Stale);
        // DNS asks another datacenter without a token if that datacenter does not know the token.
        let result = if api.membership.is_remote {
            or_anonymous(&token, permissions_of).await
        } else {
            permissions_of(token).await
        };
        match result {
            Ok(permissions) => DnsAccess::Resolved(permissions),
            Err(ClusterError::Denied(denial)) if denial.is_unknown_token() => {
                DnsAccess::UnknownToken
            }
            Err(error) => DnsAccess::Unresolved(error),
        }
    }

    /// Returns true if access control is known to hide `instance` from DNS.
    pub fn hides(&self, instance: &Instance) -> bool {
        match self {
            DnsAccess::Resolved(permissions) => !unreadable_parts(permissions, instance).is_empty(),
            DnsAccess::UnknownToken => true,
            DnsAccess::Unresolved(_) => false,
        }
    }

    /// Adds the effect of access control on `instance` to `dns`. `own_node` names this agent.
    pub fn explain(&self, own_node: &str, instance: &Instance, dns: &mut WhyEligibility) {
        let problem = match self {
            DnsAccess::Resolved(permissions) => {
                let parts = unreadable_parts(permissions, instance);
                if parts.is_empty() {
                    return;
                }
                format!("this agent's DNS token may not read {}", parts.join(" or "))
            }
            DnsAccess::UnknownToken => {
                "the cluster does not know this agent's DNS token".to_owned()
            }
            DnsAccess::Unresolved(error) => {
                let note = format!("this agent's DNS token could not be checked: {error}");
                dns.notes.push(note);
                return;
            }
        };
        dns.r#in = false;
        dns.reasons.push(Reason::NotForDns {
            why: format!("{problem}. {HOW_TO_SET_A_TOKEN} {own_node}"),
        });
    }
}

/// Names the instance's service and its node, if `permissions` do not allow reading them. DNS
/// returns an instance only if it may read both.
fn unreadable_parts(permissions: &Permissions, instance: &Instance) -> Vec<String> {
    let service = instance.service.service.as_str();
    let node = instance.node.node.as_str();
    let mut parts = Vec::new();
    if !permissions.allows(Resource::Service.read(service)) {
        parts.push(format!("the service {service:?}"));
    }
    if !permissions.allows(Resource::Node.read(node)) {
        parts.push(format!("the node {node:?}"));
    }
    parts
}
