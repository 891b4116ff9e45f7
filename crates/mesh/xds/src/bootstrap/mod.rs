//! The files that tell Envoy and gRPC how to reach their agent.
//!
//! Source: Envoy 1.39 documentation, "Bootstrap"; Consul 2.1 documentation, "Envoy proxy
//! configuration reference"; gRPC proposals A27 and A65.

mod link;
mod stats;

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};
use tribune_mesh::Fields;

pub use self::link::{AgentLink, LinkTls};
use crate::messages::{FileLog, HttpManager, Router, split_address};

/// Envoy's default of 100 is too small for a SPIFFE ID.
const REGEX_SIZE_MAX: u32 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{0}: {1:?} is not an IP address with a port")]
    Address(&'static str, String),
    #[error("{0} is not valid JSON: {1}")]
    Json(&'static str, serde_json::Error),
}

/// What a proxy's bootstrap needs besides its registration.
pub struct ProxyOptions<'a> {
    pub admin: &'a str,
    /// Empty for none, as are the next two.
    pub admin_log: &'a str,
    pub ready_address: &'a str,
    /// The local port that serves the metrics instead of Envoy.
    pub metrics_backend_port: &'a str,
    pub metrics_path: &'a str,
    pub has_deprecated_tags: bool,
    /// Reads an environment variable.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
}

/// For a gRPC program.
pub fn for_grpc(link: &AgentLink, id: &str, zone: &str) -> Value {
    let mut node = direct_node(id, zone);
    if !link.token.is_empty() {
        node.set("metadata", json!({ "token": link.token }));
    }
    json!({ "xds_servers": [link.grpc_server()], "node": node })
}

/// For an Envoy outside the mesh, which has its own listeners. It gets the clusters of these
/// services, or of all.
///
/// # Errors
/// If `admin` is not an address.
pub fn for_edge(
    link: &AgentLink,
    [id, zone, admin]: [&str; 3],
    services: &[String],
) -> Result<Value, BootstrapError> {
    let mut node = direct_node(id, zone);
    node.set("metadata", json!({ "services": services }));
    Ok(for_envoy(link, node, admin_address(admin)?))
}

/// For a sidecar or a gateway, as `agent/service` returns it.
///
/// # Errors
/// If an option or a setting of the proxy is invalid.
#[expect(clippy::indexing_slicing, reason = "all of these are objects")]
pub fn for_proxy(
    link: &AgentLink,
    service: &Value,
    options: &ProxyOptions<'_>,
) -> Result<Value, BootstrapError> {
    let is_sidecar = service.text("Kind") == "connect-proxy";
    let name = service.text(if is_sidecar { "Proxy.DestinationServiceName" } else { "Service" });
    let metadata = json!({ "namespace": "default", "partition": "default" });
    let node = json!({ "id": service.text("ID"), "cluster": name, "metadata": metadata });
    let (config, admin) = (service.at("Proxy.Config"), admin_address(options.admin)?);
    let mut file = for_envoy(link, node, admin);
    file["dynamic_resources"]["lds_config"] = ads();
    if !options.admin_log.is_empty() {
        let log = json!({ "@type": FileLog::TYPE_URL, "path": options.admin_log });
        file["admin"]["access_log"] = json!([{ "name": "admin", "typed_config": log }]);
    }
    file["static_resources"] = static_resources(link, config, admin, options)?;
    let tags = || stats::config(name, service, options.has_deprecated_tags);
    file["stats_config"] = embedded(config, "envoy_stats_config_json")?.pop().unwrap_or_else(tags);
    let mut sinks = embedded(config, "envoy_extra_stats_sinks_json")?;
    for (key, kind) in
        [("envoy_statsd_url", "StatsdSink"), ("envoy_dogstatsd_url", "DogStatsdSink")]
    {
        let address = match &*stats::sink_url(config.text(key), options.variable) {
            "" => continue,
            url if url.starts_with("unix://") => link::address(url),
            url => {
                link::address(&listen_address(key, url.trim_start_matches("udp://"))?.to_string())
            }
        };
        let kind = format!("type.googleapis.com/envoy.config.metrics.v3.{kind}");
        sinks.push(json!({ "name": key, "typed_config": { "@type": kind, "address": address } }));
    }
    file["stats_sinks"] = sinks.into();
    if let time_ms @ 1.. = config.duration("envoy_stats_flush_interval").0 / 1_000_000 {
        file["stats_flush_interval"] = format!("{}.{:03}s", time_ms / 1000, time_ms % 1000).into();
    }
    if let Some(tracing) = embedded(config, "envoy_tracing_json")?.pop() {
        file["tracing"] = tracing;
    }
    Ok(file)
}

fn direct_node(id: &str, zone: &str) -> Value {
    json!({ "id": id, "cluster": id, "locality": { "zone": zone } })
}

fn for_envoy(link: &AgentLink, node: Value, admin: SocketAddr) -> Value {
    let limits = json!({
        "re2.max_program_size.error_level": REGEX_SIZE_MAX,
        // A repeated header counts as one, so a second value cannot get a request past a rule.
        "envoy.reloadable_features.match_headers_individually": false,
        "envoy.reloadable_features.rbac_match_headers_individually": false,
    });
    json!({
        "admin": { "address": link::address(&admin.to_string()) },
        "node": node,
        "layered_runtime": { "layers": [{ "name": "base", "static_layer": limits }] },
        "static_resources": { "clusters": [link.envoy_cluster()] },
        "dynamic_resources": { "cds_config": ads(), "ads_config": link.envoy_ads() },
    })
}

/// Envoy is not ready until it has its configuration, however long that takes.
fn ads() -> Value {
    json!({ "ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s" })
}

/// The agent, the listeners that each open one path of the admin port, and the user's additions.
fn static_resources(
    link: &AgentLink,
    config: &Value,
    mut admin: SocketAddr,
    options: &ProxyOptions<'_>,
) -> Result<Value, BootstrapError> {
    const ADMIN: &str = "self_admin";
    let (mut clusters, mut listeners) = (vec![link.envoy_cluster()], Vec::new());
    let mut metrics_cluster = ADMIN;
    if !options.metrics_backend_port.is_empty() {
        metrics_cluster = "prometheus_backend";
        clusters.push(link::cluster(
            metrics_cluster,
            &format!("127.0.0.1:{}", options.metrics_backend_port),
        ));
    }
    let setting = |key| {
        (key, config.at(key).as_u64().map_or(config.text(key).to_owned(), |it| it.to_string()))
    };
    let ready = ("-envoy-ready-bind-address", options.ready_address.to_owned());
    for (name, (key, address), path, (cluster, target)) in [
        (
            "envoy_prometheus_metrics",
            setting("envoy_prometheus_bind_addr"),
            options.metrics_path,
            (metrics_cluster, "/stats/prometheus"),
        ),
        ("envoy_metrics", setting("envoy_stats_bind_addr"), "/stats", (ADMIN, "/stats")),
        ("envoy_ready", ready, "/ready", (ADMIN, "/ready")),
    ] {
        if !address.is_empty() {
            let kind = if target == "/stats" { "prefix" } else { "path" };
            let route = json!({ "cluster": cluster, "prefix_rewrite": target });
            let route = json!({ "match": { kind: path }, "route": route });
            listeners.push(listener(name, listen_address(key, &address)?, route));
        }
    }
    if admin.ip().is_unspecified() {
        admin.set_ip([127, 0, 0, 1].into());
    }
    clusters.extend(listeners.first().map(|_| link::cluster(ADMIN, &admin.to_string())));
    clusters.append(&mut embedded(config, "envoy_extra_static_clusters_json")?);
    listeners.append(&mut embedded(config, "envoy_extra_static_listeners_json")?);
    Ok(json!({ "clusters": clusters, "listeners": listeners }))
}

fn listener(name: &str, address: SocketAddr, route: Value) -> Value {
    let router = json!({ "@type": Router::TYPE_URL });
    let host = json!({ "name": name, "domains": ["*"], "routes": [route] });
    let manager = json!({
        "@type": HttpManager::TYPE_URL,
        "stat_prefix": name,
        "normalize_path": true,
        "route_config": { "virtual_hosts": [host] },
        "http_filters": [{ "name": "envoy.filters.http.router", "typed_config": router }],
    });
    let filter = "envoy.filters.network.http_connection_manager";
    json!({
        "name": format!("{name}_listener"),
        "address": link::address(&address.to_string()),
        "filter_chains": [{ "filters": [{ "name": filter, "typed_config": manager }] }],
    })
}

/// A setting with JSON objects, separated by commas.
fn embedded(config: &Value, key: &'static str) -> Result<Vec<Value>, BootstrapError> {
    serde_json::from_str(&format!("[{}]", config.text(key)))
        .map_err(|why| BootstrapError::Json(key, why))
}

/// The admin port has no authentication, so it is local unless a host is given.
fn admin_address(text: &str) -> Result<SocketAddr, BootstrapError> {
    let port = text.trim_start_matches(':').parse::<u16>();
    port.map(|port| ([127, 0, 0, 1], port).into()).or_else(|_| listen_address("-admin-bind", text))
}

fn listen_address(key: &'static str, text: &str) -> Result<SocketAddr, BootstrapError> {
    let (host, port) = split_address(text);
    let ip: Option<IpAddr> = match host {
        "" => Some([0; 4].into()),
        "localhost" => Some([127, 0, 0, 1].into()),
        host => host.parse().ok(),
    };
    let ip = ip.filter(|_| port > 0 || text.ends_with(":0"));
    Ok((ip.ok_or_else(|| BootstrapError::Address(key, text.to_owned()))?, port).into())
}
