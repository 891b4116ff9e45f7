//! The name of the module in a log line, such as `agent.http`.
//!
//! Invariant: operators filter on these names, so a name stays when its code moves or is renamed.

/// The module name for an event's target, which is the path of its Rust module.
pub(crate) fn module_name(target: &str) -> String {
    let path = target.strip_prefix("tribune_").unwrap_or(target);
    if let Some((_, name)) = FIXED_NAMES
        .iter()
        .find(|(module, _)| is_within(path, module))
    {
        return format!("agent.{name}");
    }
    let mut parts = path.split("::");
    let crate_name = parts.next().unwrap_or_default();
    let top_module = parts.next();
    match (crate_name, top_module) {
        ("agent", None | Some("run")) => "agent".to_owned(),
        ("membership", None) => "agent.pool".to_owned(),
        ("agent" | "membership" | "base" | "os", Some(module)) => format!("agent.{module}"),
        (_, Some(module)) => format!("agent.{crate_name}.{module}"),
        (_, None) => format!("agent.{crate_name}"),
    }
}

/// Whether the Rust path is `module` itself or one of its submodules.
fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Crates and modules whose submodules all log under one fixed name. The first match wins.
const FIXED_NAMES: &[(&str, &str)] = &[
    ("acme::kv_storage", "acme.cluster"),
    ("acme::renewal_schedule", "acme.schedule"),
    ("agent::bootstrap_entries", "mesh"),
    ("agent::cluster_role", "participant"),
    ("agent::configured_services", "local_services"),
    ("agent::configured_syncs", "sync"),
    ("agent::data_dir", "data"),
    ("agent::watch_handlers", "watches"),
    ("agent::xds_server", "grpc"),
    ("auth::login", "login"),
    ("auth", "access"),
    ("backup", "backup"),
    ("certificates", "tls"),
    ("client_agent::cache_file", "disk"),
    ("client_agent", "client_agent"),
    ("consul_rpc::connections", "consul_rpc.port"),
    ("disk", "disk"),
    ("dns", "dns"),
    ("edge::accept", "edge.tls"),
    ("edge::middlewares", "edge.steps"),
    ("gossip_driver", "gossip"),
    ("http_api", "http"),
    ("http_endpoints", "http"),
    ("http_server", "http"),
    ("kubernetes::catalog_sync", "kubernetes.sync"),
    ("local_services", "local"),
    ("log", "log"),
    ("mesh_control", "http"),
    ("os::net::sockets", "sockets"),
    ("rpc", "rpc"),
    ("server::peer_connections", "rpc"),
    ("server", "server"),
    ("telemetry", "telemetry"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_keep_the_names_of_earlier_releases() {
        for (target, expected) in [
            ("tribune_agent", "agent"),
            ("tribune_agent::run", "agent"),
            ("tribune_agent::reload", "agent.reload"),
            ("tribune_agent::bootstrap_entries", "agent.mesh"),
            ("tribune_agent::cluster_role", "agent.participant"),
            ("tribune_agent::data_dir", "agent.data"),
            ("tribune_agent::watch_handlers::handler", "agent.watches"),
            ("tribune_agent::xds_server::stream", "agent.grpc"),
            ("tribune_acme::kv_storage::held_key", "agent.acme.cluster"),
            (
                "tribune_consul_rpc::connections::calls",
                "agent.consul_rpc.port",
            ),
            ("tribune_agent::configured_syncs::send", "agent.sync"),
            (
                "tribune_kubernetes::catalog_sync::mirror",
                "agent.kubernetes.sync",
            ),
            ("tribune_auth::login::oidc", "agent.login"),
            ("tribune_auth::token_tasks", "agent.access"),
            ("tribune_certificates::expiry", "agent.tls"),
            ("tribune_client_agent::cache_file", "agent.disk"),
            (
                "tribune_client_agent::server_connection::dialer",
                "agent.client_agent",
            ),
            ("tribune_edge::accept::admission", "agent.edge.tls"),
            (
                "tribune_edge::middlewares::forward_auth",
                "agent.edge.steps",
            ),
            ("tribune_gossip_driver::log", "agent.gossip"),
            ("tribune_http_api::dispatch", "agent.http"),
            ("tribune_http_endpoints::kv", "agent.http"),
            ("tribune_http_server::server", "agent.http"),
            ("tribune_local_services::log", "agent.local"),
            ("tribune_membership", "agent.pool"),
            ("tribune_mesh_control::leaves", "agent.http"),
            ("tribune_membership::joining", "agent.joining"),
            ("tribune_base::listeners", "agent.listeners"),
            ("tribune_base::rlimit", "agent.rlimit"),
            ("tribune_os::net::sockets", "agent.sockets"),
            ("tribune_rpc::authentication", "agent.rpc"),
            ("tribune_server::peer_connections::peers", "agent.rpc"),
            ("tribune_server::start", "agent.server"),
            ("hyper", "agent.hyper"),
        ] {
            assert_eq!(module_name(target), expected, "{target}");
        }
    }
}
