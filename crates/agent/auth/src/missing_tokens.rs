//! Finds what lacks a valid token. The catalog keeps the last state of such a service, so it stays
//! healthy when it fails.

use tribune_agent_core::Registration;
use tribune_cluster::{Cluster, ClusterError, Consistency};
use tribune_config::RuntimeConfig;
use tribune_local_services::Local;
use tribune_state::Caller;
use tribune_state::acl::{AgentTokens, Need, Resource};

use crate::agent_tokens::FILES;

/// One agent names no more than these in a report.
const MISSING_MAX: usize = 64;

/// The kinds of the agent's own tokens, and its services and checks.
pub(super) async fn all(
    config: &RuntimeConfig,
    tokens: &AgentTokens,
    cluster: &dyn Cluster,
    local: &Local,
) -> Vec<String> {
    let has_files = config
        .declared
        .expose()
        .services
        .iter()
        .any(|service| service.definition.token.is_empty());
    let discovers = !config.network.dns.is_empty() || !config.balancers().is_empty();
    let mut missing = Vec::new();
    for (kind, token, is_needed) in [
        ("agent", &tokens.agent, true),
        ("dns", &tokens.dns, discovers),
        (FILES, &tokens.files, has_files),
    ] {
        let token = token.or(&tokens.default);
        if is_needed && (token.is_anonymous() || is_denied(cluster, &token, None).await) {
            missing.push(kind.to_owned());
        }
    }

    for item in local.registrations().await {
        if missing.len() < MISSING_MAX
            && (item.caller.is_anonymous() || is_refused(cluster, &config.node.name, &item).await)
        {
            missing.push(item.label);
        }
    }
    missing
}

/// True if the servers would refuse its next change.
pub async fn is_refused(cluster: &dyn Cluster, node: &str, item: &Registration) -> bool {
    let need = match &item.service {
        Some(row) => Resource::Service.write(&row.service),
        None => Resource::Node.write(node),
    };
    is_denied(cluster, &item.caller, Some(need)).await
}

/// False without a leader: each question might wait for one.
async fn is_denied(cluster: &dyn Cluster, caller: &Caller, need: Option<Need<'_>>) -> bool {
    cluster.contact().known_leader
        && match cluster.rights(caller.clone(), Consistency::Stale).await {
            Ok(rights) => need.is_some_and(|need| !rights.allows(need)),
            Err(error) => matches!(error, ClusterError::Denied(_)),
        }
}
