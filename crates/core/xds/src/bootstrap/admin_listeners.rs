//! Static listeners that each expose one path of Envoy's admin port. They are part of the bootstrap
//! file, so they work without the agent.

use std::net::{Ipv4Addr, SocketAddr};

use tribune_mesh_model::settings::ProxyConfig;

use super::envoy_file::*;
use super::{BootstrapError, ProxyOptions, link, listen_address};
use crate::messages;

/// The Envoy cluster that leads to Envoy's own admin port.
const ADMIN_CLUSTER: &str = "self_admin";
/// The Envoy cluster that leads to a local program that serves metrics in Envoy's place.
const BACKEND_CLUSTER: &str = "prometheus_backend";

/// One path of the admin port that a setting can expose on a listener.
struct AdminPath<'a> {
    name: &'static str,
    /// The setting or flag that gives `address`, for error messages.
    setting: &'static str,
    /// The address of an extra listener that forwards requests for `path` to Envoy's admin port. If
    /// this is empty, no such listener is created.
    address: &'a str,
    path: PathMatch,
    action: RouteAction,
}

/// Adds the listeners that let outside clients reach single paths of Envoy's admin port, such as
/// `/ready` or `/stats`. A path gets a listener if the user has configured an address for it, for
/// example with `envoy_stats_bind_addr`.
///
/// Also adds the clusters to which those listeners forward. `admin` is the address of the admin
/// port.
pub(super) fn add(
    resources: &mut StaticResources,
    config: &ProxyConfig,
    mut admin: SocketAddr,
    options: &ProxyOptions<'_>,
) -> Result<(), BootstrapError> {
    let mut add_cluster = |name, address: String| {
        resources
            .clusters
            .push(GeneratedOrCustom::Own(link::cluster(name, &address)));
    };
    if !options.metrics_backend_port.is_empty() {
        add_cluster(
            BACKEND_CLUSTER,
            format!("127.0.0.1:{}", options.metrics_backend_port),
        );
    }
    let exposed_paths = admin_paths(config, options)
        .into_iter()
        .filter(|admin_path| !admin_path.address.is_empty());
    let listeners = exposed_paths.map(listener).collect::<Result<Vec<_>, _>>()?;
    if admin.ip().is_unspecified() {
        admin.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    if !listeners.is_empty() {
        add_cluster(ADMIN_CLUSTER, admin.to_string());
    }
    resources.listeners = Some(listeners.into_iter().map(GeneratedOrCustom::Own).collect());
    Ok(())
}

fn admin_paths<'a>(config: &'a ProxyConfig, options: &ProxyOptions<'a>) -> [AdminPath<'a>; 3] {
    let has_backend = !options.metrics_backend_port.is_empty();
    let metrics_cluster = if has_backend {
        BACKEND_CLUSTER
    } else {
        ADMIN_CLUSTER
    };
    [
        AdminPath {
            name: "envoy_prometheus_metrics",
            setting: "envoy_prometheus_bind_addr",
            address: &config.prometheus_address,
            path: PathMatch::Path(options.metrics_path.to_owned()),
            action: RouteAction {
                cluster: metrics_cluster,
                prefix_rewrite: "/stats/prometheus",
            },
        },
        AdminPath {
            name: "envoy_metrics",
            setting: "envoy_stats_bind_addr",
            address: &config.stats_address,
            path: PathMatch::Prefix("/stats".to_owned()),
            action: RouteAction {
                cluster: ADMIN_CLUSTER,
                prefix_rewrite: "/stats",
            },
        },
        AdminPath {
            name: "envoy_ready",
            setting: "-envoy-ready-bind-address",
            address: options.ready_address,
            path: PathMatch::Path("/ready".to_owned()),
            action: RouteAction {
                cluster: ADMIN_CLUSTER,
                prefix_rewrite: "/ready",
            },
        },
    ]
}

fn listener(admin_path: AdminPath<'_>) -> Result<Listener, BootstrapError> {
    let AdminPath {
        name,
        setting,
        address,
        path,
        action,
    } = admin_path;
    let host = VirtualHost {
        name,
        domains: ["*"],
        routes: [Route {
            r#match: path,
            route: action,
        }],
    };
    let router = Extension::new(
        "envoy.filters.http.router",
        messages::Router::TYPE_URL,
        NoSettings {},
    );
    let manager = HttpManager {
        stat_prefix: name,
        normalize_path: true,
        route_config: RouteTable {
            virtual_hosts: [host],
        },
        http_filters: [router],
    };
    let filter_name = "envoy.filters.network.http_connection_manager";
    let filters = [Extension::new(
        filter_name,
        messages::HttpManager::TYPE_URL,
        manager,
    )];
    Ok(Listener {
        name: format!("{name}_listener"),
        address: link::address(&listen_address(setting, address)?.to_string()),
        filter_chains: [FilterChain { filters }],
    })
}
