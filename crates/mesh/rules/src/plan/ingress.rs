//! The listeners of an ingress gateway, which calls services for clients outside the mesh.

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
use crate::chain::{ChainError, ChainRequest};
use crate::gateway;

pub(super) fn add_listeners(builder: &mut Builder<'_>) {
    let name = &builder.registration.service;
    let entry = builder
        .inputs
        .entries
        .find::<IngressGateway>(name)
        .unwrap_or_else(|| {
            builder.warn(format!(
                "there is no {} entry named {name:?} yet",
                kind::INGRESS
            ));
            IngressGateway::default()
        });
    builder.plan.identities.push(name.clone());
    if builder.restriction(name).is_some() {
        return;
    }
    // The check of the gateway connects to the port of its registration.
    let own_port = i64::from(builder.registration.port);
    if own_port > 0
        && entry
            .listeners
            .iter()
            .all(|listener| listener.port != own_port)
    {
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
            service: name.clone(),
            protocol: Protocol::Http,
            routes,
            ..Site::default()
        };
        builder.plan.listeners.push(Listener {
            address: builder.public_address(own_port),
            role: Role::Ingress,
            sites: vec![site],
            ..Listener::default()
        });
    }
    for listener in entry.listeners.iter() {
        if builder.take_site(&[]).is_ok() {
            add_listener(builder, &entry, listener);
        }
    }
}

fn add_listener(builder: &mut Builder<'_>, entry: &IngressGateway, listener: &IngressListener) {
    let layers: Vec<&GatewayTls> = listener.tls.iter().chain([&entry.tls]).collect();
    if layers.iter().any(|tls| tls.sds.is_set())
        || listener.services.iter().any(|service| service.tls.is_set())
    {
        let port = listener.port;
        return builder.warn(format!(
            "port {port} is closed: it needs a certificate from SDS"
        ));
    }
    let protocol = listener.protocol.known().unwrap_or_default();
    let defaults = entry.defaults.clone().unwrap_or_default();
    let mut routes = Vec::new();
    for (service, item) in gateway::expand(&listener.services, builder.inputs.wildcard) {
        match routes_to(
            builder,
            service,
            protocol,
            &upstream_config(&defaults, item),
        ) {
            Ok(Some(found)) => {
                let bytes = copies_bytes(builder, &found, item);
                if builder.routing.take(bytes).is_err() {
                    break;
                }
                routes.extend(for_hosts(found, service, item));
            }
            // A wildcard stands only for the services with the protocol of its listener.
            Ok(None) if item.name != service => {}
            Ok(None) => builder.warn(format!(
                "port {} does not serve {service:?}, whose protocol is not {protocol}: change the \
                 listener or the service's defaults",
                listener.port
            )),
            Err(ChainError::PlanTooLarge(_)) => break,
            Err(why) => builder.warn(why.to_string()),
        }
    }
    // The most specific host wins.
    routes.order_by_key(|route: &Route| {
        (
            route.host.ends_with('*'),
            route.host.starts_with('*'),
            Reverse(route.host.len()),
        )
    });
    let has_tls = layers.iter().any(|tls| tls.enabled);
    // All listeners share one certificate.
    if has_tls && builder.plan.host_names.is_empty() {
        let datacenter = builder.inputs.datacenter;
        let domain = builder.inputs.domain.trim_matches('.');
        // The server that signs knows the other datacenters, and leaves out their names.
        let own = [datacenter.to_owned()].into();
        let is_allowed = |host: &String| !gateway::is_name_of_server(host, domain, &own);
        let (allowed, of_servers): (_, Vec<_>) =
            gateway::host_names(entry).into_iter().partition(is_allowed);
        if let Some(host) = of_servers.first() {
            builder.warn(format!(
                "the certificate lacks {host:?}, which is the name of a server"
            ));
        }
        builder.plan.host_names = allowed;
        builder.plan.host_names.push(format!("*.ingress.{domain}"));
        builder
            .plan
            .host_names
            .push(format!("*.ingress.{datacenter}.{domain}"));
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

/// Each setting comes from the first of the layers that has it: the listener's, then the gateway's.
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

fn upstream_config(defaults: &IngressDefaults, own: &IngressService) -> UpstreamConfig {
    let limit = |own: u32, default: u32| {
        [own, default]
            .into_iter()
            .find(|max| *max > 0)
            .map(i64::from)
    };
    let check = own
        .passive_health_check
        .as_ref()
        .or(defaults.passive_health_check.as_ref());
    UpstreamConfig {
        limits: UpstreamLimits {
            max_connections: limit(own.max_connections, defaults.max_connections),
            max_pending_requests: limit(own.max_pending_requests, defaults.max_pending_requests),
            max_concurrent_requests: limit(
                own.max_concurrent_requests,
                defaults.max_concurrent_requests,
            ),
            passive_health_check: None,
        },
        passive_health_check: check.cloned().unwrap_or_default(),
        ..UpstreamConfig::default()
    }
}

/// None for a service with another protocol than the listener.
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
    Ok(Some(
        builder
            .routing
            .site(&request, SourceKind::Mesh, config)?
            .routes,
    ))
}

/// The memory that [`for_hosts`] adds to these routes.
fn copies_bytes(builder: &Builder<'_>, routes: &[Route], item: &IngressService) -> usize {
    let headers = HeaderRules::new(&item.request_headers, &item.response_headers);
    let splits: usize = routes.iter().map(|route| route.splits.len()).sum();
    let header_bytes = splits * headers.as_ref().map_or(0, size::of_headers);
    let own = routes
        .iter()
        .map(|route| size::of_route(route, &builder.routing.targets));
    let further_hosts = item.hosts.len().saturating_sub(1);
    further_hosts * (own.sum::<usize>() + header_bytes)
        + header_bytes
        + routes.len() * item.hosts.heap_bytes()
}

/// A copy of the routes for each host of a service, with its changes of headers.
fn for_hosts(mut routes: Vec<Route>, service: &str, item: &IngressService) -> Vec<Route> {
    let headers = HeaderRules::new(&item.request_headers, &item.response_headers);
    for split in routes.iter_mut().flat_map(|route| &mut route.splits) {
        split.headers.extend(headers.clone());
    }
    let default = [format!("{service}.ingress.*")];
    let hosts = if item.hosts.is_empty() {
        &default[..]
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
