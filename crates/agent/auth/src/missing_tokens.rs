//! Finds the parts of an agent that lack a valid token. The agent cannot update a service without
//! one, so the catalog keeps its last state, and shows it as healthy even after it has failed.

use tribune_agent_core::Registration;
use tribune_cluster::{Cluster, ClusterError, Consistency};
use tribune_config::RuntimeConfig;
use tribune_local_services::Local;
use tribune_state::Caller;
use tribune_state::acl::{AgentTokens, Need, Resource};

use crate::agent_tokens::FILES;

/// An agent reports to the leader which of its services, checks and own token settings lack a valid
/// ACL token. This limits the length of that list.
const MISSING_MAX: usize = 64;

/// Lists the parts of this agent that have no valid ACL token. The list starts with the affected
/// token settings, such as `agent` or `dns`, and continues with the affected services and checks.
pub(super) async fn all(
    config: &RuntimeConfig,
    tokens: &AgentTokens,
    cluster: &dyn Cluster,
    local: &Local,
) -> Vec<String> {
    // Services from configuration files use the `FILES` token unless they have their own.
    let needs_files_token = config
        .declared
        .expose()
        .services
        .iter()
        .any(|service| service.definition.token.is_empty());
    let needs_dns_token = !config.network.dns.is_empty() || !config.balancers().is_empty();
    let needs_agent_token = true;
    let mut missing = Vec::new();
    for (setting, configured, is_needed) in [
        ("agent", &tokens.agent, needs_agent_token),
        ("dns", &tokens.dns, needs_dns_token),
        (FILES, &tokens.files, needs_files_token),
    ] {
        if !is_needed {
            continue;
        }
        let token = configured.or(&tokens.default);
        let permission = None; // Any valid token will do.
        if token.is_anonymous() || is_denied(cluster, &token, permission).await {
            missing.push(setting.to_owned());
        }
    }

    for registration in local.registrations().await {
        if missing.len() >= MISSING_MAX {
            break;
        }
        if registration.caller.is_anonymous()
            || is_refused(cluster, &config.node.name, &registration).await
        {
            missing.push(registration.label);
        }
    }
    missing
}

/// Returns true if the ACL token of a local service or check is invalid or lacks write permission.
/// The servers would then refuse this agent's updates of that service or check in the catalog.
pub async fn is_refused(cluster: &dyn Cluster, node: &str, item: &Registration) -> bool {
    let need = match &item.service {
        Some(row) => Resource::Service.write(&row.service),
        None => Resource::Node.write(node),
    };
    is_denied(cluster, &item.caller, Some(need)).await
}

/// Returns true if the servers reject the caller's token, or the token lacks the permission `need`.
///
/// While no leader is known, this returns false without asking the servers, because each request
/// might wait for an election. So false means only that no denial is known.
async fn is_denied(cluster: &dyn Cluster, caller: &Caller, need: Option<Need<'_>>) -> bool {
    if !cluster.contact().known_leader {
        return false;
    }
    match cluster
        .permissions(caller.clone(), Consistency::Stale)
        .await
    {
        Ok(permissions) => need.is_some_and(|need| !permissions.allows(need)),
        Err(error) => matches!(error, ClusterError::Denied(_)),
    }
}
