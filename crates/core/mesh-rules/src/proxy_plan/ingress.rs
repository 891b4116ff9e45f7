//! Builds the listeners of an ingress gateway, which calls services for clients outside the mesh.
//! They go into the gateway's plan, the configuration that its agent computes for it.
//!
//! Each listener of the gateway's configuration entry has a list of items. An item names one
//! service, or all services with the wildcard `*`. A plan has a memory limit, so memory is reserved
//! before anything is added, and whatever does not fit is left out.

use std::cmp::Reverse;

use tribune_mesh_model::chain::ChainOverrides;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    GatewayTls, HttpMatch, IngressDefaults, IngressGateway, IngressListener, IngressService,
    StoredEntries as _, UpstreamLimits,
};
use tribune_mesh_model::plan::{HeaderRules, Listener, Role, Route, Site, SourceKind};
use tribune_mesh_model::settings::UpstreamConfig;
use tribune_mesh_model::{Protocol, kind, size};
use tribune_ordering::Order as _;

use super::builder::{Builder, millis, needs_tls13};
use crate::discovery_chain::{ChainError, ChainRequest};
use crate::gateway;

pub(super) fn add_listeners(builder: &mut Builder<'_>) {
    let name = &builder.registration.service;
    let entry = builder.inputs.entries.find::<IngressGateway>(name);
    if entry.is_none() {
        builder.warn(format!(
            "there is no {} entry named {name:?} yet",
            kind::INGRESS
        ));
    }
    let entry = entry.unwrap_or_default();
    builder.plan.identities.push(name.clone());
    // If the gateway has a security setting that Tribune cannot enforce, such as an Envoy extension
    // for authorization, give it no listeners at all.
    if builder.restriction(name).is_some() {
        return;
    }

    // The gateway's health check connects to the registered port, so something must listen there.
    let registered_port = i64::from(builder.registration.port);
    let has_listener = entry
        .listeners
        .iter()
        .any(|listener| listener.port == registered_port);
    if registered_port > 0 && !has_listener {
        add_probe_listener(builder, registered_port);
    }
    for listener in entry.listeners.iter() {
        // Intentions are enforced by the services that the gateway calls, so its listeners have
        // none.
        let no_intentions = &[];
        if builder.reserve_site(no_intentions).is_ok() {
            add_listener(builder, &entry, listener);
        }
    }
}

/// Adds a listener on which the gateway itself answers requests for `/ready`.
fn add_probe_listener(builder: &mut Builder<'_>, port: i64) {
    let condition = HttpMatch {
        path_exact: "/ready".to_owned(),
        ..HttpMatch::default()
    };
    let routes = vec![Route {
        condition,
        is_probe: true,
        ..Route::default()
    }];
    let site = Site {
        service: builder.registration.service.clone(),
        protocol: Protocol::Http,
        routes,
        ..Site::default()
    };
    builder.plan.listeners.push(Listener {
        address: builder.public_address(port),
        role: Role::Ingress,
        sites: vec![site],
        ..Listener::default()
    });
}

fn add_listener(builder: &mut Builder<'_>, entry: &IngressGateway, listener: &IngressListener) {
    // The listener's TLS settings come first, because they override those of the gateway.
    let layers: Vec<&GatewayTls> = listener.tls.iter().chain([&entry.tls]).collect();
    // Tribune does not fetch certificates from Envoy's Secret Discovery Service (SDS).
    let needs_sds = layers.iter().any(|tls| tls.sds.is_set())
        || listener.services.iter().any(|service| service.tls.is_set());
    if needs_sds {
        let port = listener.port;
        builder.warn(format!(
            "port {port} is closed: it needs a certificate from SDS"
        ));
        return;
    }

    let protocol = listener.protocol.known().unwrap_or_default();
    let routes = listener_routes(builder, entry, listener, protocol);

    let has_tls = layers.iter().any(|tls| tls.enabled);
    // All listeners share one certificate, so its host names are computed only once.
    if has_tls && builder.plan.host_names.is_empty() {
        add_host_names(builder, entry);
    }
    let service = builder.registration.service.clone();
    builder.plan.listeners.push(Listener {
        address: builder.public_address(listener.port),
        role: if has_tls {
            Role::TlsIngress
        } else {
            Role::Ingress
        },
        needs_tls13: listener_needs_tls13(&layers),
        sites: vec![Site {
            service,
            protocol,
            routes,
            ..Site::default()
        }],
        ..Listener::default()
    });
}

/// Returns the routes to all services of a listener, with the most specific hosts first. Once the
/// plan's memory limit is reached, the remaining services get no routes, and `Builder::finish`
/// warns about that.
fn listener_routes(
    builder: &mut Builder<'_>,
    entry: &IngressGateway,
    listener: &IngressListener,
    protocol: Protocol,
) -> Vec<Route> {
    let defaults = entry.defaults.clone().unwrap_or_default();
    let mut routes = Vec::new();
    for (service, item) in gateway::expand(&listener.services, builder.inputs.wildcard) {
        let config = upstream_config(&defaults, item);
        let is_from_wildcard = item.name != service;
        match routes_to(builder, service, protocol, &config) {
            Ok(Some(service_routes)) => {
                let bytes = bytes_for_hosts(builder, &service_routes, item);
                if builder.routing.reserve(bytes).is_err() {
                    break;
                }
                routes.extend(for_hosts(service_routes, service, item));
            }
            // A wildcard covers only the services that have the listener's protocol, so a service
            // with another protocol is skipped without a warning.
            Ok(None) if is_from_wildcard => {}
            Ok(None) => builder.warn(format!(
                "port {} does not serve {service:?}, whose protocol is not {protocol}: change the \
                 listener or the service's defaults",
                listener.port
            )),
            Err(ChainError::PlanTooLarge(_)) => break,
            Err(error) => builder.warn(error.to_string()),
        }
    }
    // Exact hosts come first, then `*.suffix`, then `prefix.*`. In each group, longer hosts come
    // before shorter ones.
    routes.order_by_key(|route: &Route| {
        (
            route.host.ends_with('*'),
            route.host.starts_with('*'),
            Reverse(route.host.len()),
        )
    });
    routes
}

/// Sets the host names for the gateway's certificate. Names such as `server.dc1.consul` are left
/// out, because they would let the gateway impersonate the cluster's servers.
fn add_host_names(builder: &mut Builder<'_>, entry: &IngressGateway) {
    let datacenter = builder.inputs.datacenter;
    let domain = builder.inputs.domain.trim_matches('.');
    // Only the local datacenter is known here, so `*.dc2.consul` passes although it covers
    // `server.dc2.consul`. The server that signs the certificate knows all datacenters, and removes
    // such a name.
    let datacenters = [datacenter.to_owned()].into();
    let is_allowed = |host: &String| !gateway::is_name_of_server(host, domain, &datacenters);
    let (mut host_names, server_names): (Vec<_>, Vec<_>) =
        gateway::host_names(entry).into_iter().partition(is_allowed);
    if let Some(host) = server_names.first() {
        builder.warn(format!(
            "the certificate lacks {host:?}, which is the name of a server"
        ));
    }
    host_names.push(format!("*.ingress.{domain}"));
    host_names.push(format!("*.ingress.{datacenter}.{domain}"));
    builder.plan.host_names = host_names;
}

/// Returns true if a listener must require TLS 1.3. `layers` holds the listener's TLS settings and
/// then the gateway's, and each setting comes from the first layer that has it.
fn listener_needs_tls13(layers: &[&GatewayTls]) -> bool {
    let version = layers
        .iter()
        .map(|tls| &tls.min_version)
        .find(|version| version.is_set());
    let suites = layers
        .iter()
        .map(|tls| &tls.cipher_suites)
        .find(|suites| !suites.is_empty());
    needs_tls13(
        &version.cloned().unwrap_or_default(),
        suites.map_or(&[], Vec::as_slice),
    )
}

fn upstream_config(defaults: &IngressDefaults, service: &IngressService) -> UpstreamConfig {
    let check = service
        .passive_health_check
        .as_ref()
        .or(defaults.passive_health_check.as_ref());
    UpstreamConfig {
        limits: UpstreamLimits {
            max_connections: limit_or(service.max_connections, defaults.max_connections),
            max_pending_requests: limit_or(
                service.max_pending_requests,
                defaults.max_pending_requests,
            ),
            max_concurrent_requests: limit_or(
                service.max_concurrent_requests,
                defaults.max_concurrent_requests,
            ),
            // No proxy applies a health check inside `limits`. The one below takes effect.
            passive_health_check: None,
        },
        passive_health_check: check.cloned().unwrap_or_default(),
        ..UpstreamConfig::default()
    }
}

/// Returns `limit` if it is set, and otherwise `default`. A value of 0 means that it is not set.
fn limit_or(limit: u32, default: u32) -> Option<i64> {
    if limit > 0 {
        Some(limit.into())
    } else if default > 0 {
        Some(default.into())
    } else {
        None
    }
}

/// Returns the routes to `service`, or `None` if its protocol differs from the listener's.
fn routes_to(
    builder: &mut Builder<'_>,
    service: &str,
    protocol: Protocol,
    config: &UpstreamConfig,
) -> Result<Option<Vec<Route>>, ChainError> {
    let connect_timeout = millis(builder.config.connect_timeout_ms);
    let request = ChainRequest {
        service,
        subset: "",
        datacenter: builder.inputs.datacenter,
        overrides: ChainOverrides {
            connect_timeout,
            ..ChainOverrides::default()
        },
    };
    if builder.routing.compile(&request)?.protocol != protocol {
        return Ok(None);
    }
    let site = builder.routing.site(&request, SourceKind::Mesh, config)?;
    Ok(Some(site.routes))
}

/// Estimates the additional memory that [`for_hosts`] needs for these routes, in bytes.
fn bytes_for_hosts(builder: &Builder<'_>, routes: &[Route], item: &IngressService) -> usize {
    let headers = HeaderRules::new(&item.request_headers, &item.response_headers);
    let splits: usize = routes.iter().map(|route| route.splits.len()).sum();
    let header_bytes = splits * headers.as_ref().map_or(0, size::of_headers);
    let route_sizes = routes
        .iter()
        .map(|route| size::of_route(route, &builder.routing.targets));
    let bytes_per_copy = route_sizes.sum::<usize>() + header_bytes;
    let host_name_bytes = routes.len() * item.hosts.heap_bytes();
    // Each host name gets its own copy of the routes. Memory for the first copy was reserved when
    // `routes_to` built the routes, except for the gateway's header changes (`header_bytes`). Each
    // further host name needs memory for a whole copy.
    let further_hosts = item.hosts.len().saturating_sub(1);
    header_bytes + further_hosts * bytes_per_copy + host_name_bytes
}

/// Prepares the routes of one service behind an ingress gateway. Adds the header changes from
/// `item` to every traffic split, and then repeats the routes for each of the service's host names.
fn for_hosts(mut routes: Vec<Route>, service: &str, item: &IngressService) -> Vec<Route> {
    let headers = HeaderRules::new(&item.request_headers, &item.response_headers);
    if let Some(headers) = headers {
        for split in routes.iter_mut().flat_map(|route| &mut route.splits) {
            split.headers.push(headers.clone());
        }
    }
    let default_hosts = [format!("{service}.ingress.*")];
    let hosts = if item.hosts.is_empty() {
        &default_hosts[..]
    } else {
        &item.hosts
    };
    let copies = hosts.iter().flat_map(|host| {
        routes.iter().map(|route| Route {
            host: host.to_lowercase(),
            ..route.clone()
        })
    });
    copies.collect()
}
