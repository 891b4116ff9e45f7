//! Runs a server's replication between datacenters, and keeps its settings up to date.

use std::sync::Arc;

use tribune_auth::agent_tokens::AgentAccess;
use tribune_config::RuntimeConfig;
use tribune_http_api::ApiHandle;
use tribune_ordering::CollectOrdered as _;
use tribune_server::federation_driver::Settings;
use tribune_server::{Server, federation_driver};

/// Collects the replication settings from the configuration and the agent's current tokens.
pub fn settings(config: &RuntimeConfig, access: &AgentAccess) -> Settings {
    let node = &config.node;
    let security = &config.security;
    let remote_sources = node
        .kv_replication
        .iter()
        .filter(|(_, source)| **source != node.datacenter);
    Settings {
        datacenter: node.datacenter.clone(),
        primary: node.primary_datacenter.clone(),
        has_acl: security.acl_enabled,
        has_mesh: security.connect_enabled,
        has_all_tokens: security.acl_token_replication,
        replication_token: access.tokens.borrow().replication.clone(),
        initial_management: access.resolver.settings.initial_management.clone(),
        key_sources: remote_sources
            .map(|(prefix, source)| (prefix.as_str().into(), source.clone()))
            .collect_map(),
    }
}

/// Runs replication, and updates its settings after a reload or a change of the agent's tokens.
/// Runs until the future is dropped.
pub async fn run(server: Server, handle: Arc<ApiHandle>) {
    let api = handle.api();
    let access = &api.security.access;
    let acl = &access.resolver.settings;
    if acl.is_enabled && acl.is_secondary && !acl.initial_management.is_anonymous() {
        tracing::warn!(
            "in a secondary datacenter, acl.tokens.initial_management works only until the \
             primary's tokens have been replicated, unless the primary has a token with that \
             secret: remove it"
        );
    }
    let mut config = handle.config();
    let mut tokens = access.tokens.subscribe();
    let follow_settings = async {
        loop {
            let current = settings(&config.borrow_and_update(), access);
            federation_driver::state(&server).set_settings(current);
            // Wait for either change. `else` is reached once both senders have been dropped.
            tokio::select! {
                Ok(()) = config.changed() => {}
                Ok(()) = tokens.changed() => {}
                else => return,
            }
        }
    };
    tokio::join!(
        follow_settings,
        federation_driver::run(server.clone(), api.monitoring.telemetry.registry())
    );
}
