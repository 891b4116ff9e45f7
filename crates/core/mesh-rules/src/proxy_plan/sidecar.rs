//! Adds the listeners of a sidecar to its plan, the configuration that its agent computes for it.
//!
//! A sidecar has one listener for its callers, listeners for its exposed paths, and one for each
//! upstream. A `Site` is one service behind a listener, with its routes and intentions.
//! `reserve_site` counts a site against the memory limit of the plan, and fails at that limit.

use tribune_api::address::host_and_port;
use tribune_api::proxy::{ExposePath, Upstream};
use tribune_mesh_model::Protocol;
use tribune_mesh_model::chain::ChainOverrides;
use tribune_mesh_model::codec::Keyword;
use tribune_mesh_model::entry::HttpMatch;
use tribune_mesh_model::plan::{Listener, Role, Route, Site, Source, SourceKind, Target};
use tribune_mesh_model::settings::UpstreamConfig;

use super::builder::{Builder, millis};
use super::defaults::is_query;
use crate::discovery_chain::{ChainError, ChainRequest};
use crate::or;
use crate::warnings::needs_mesh_gateway;

const LOOPBACK: &str = "127.0.0.1";

/// Why an upstream gets no listener.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClosedUpstream {
    #[error("it needs a local_bind_port")]
    NoPort,
    #[error("Tribune has no cluster peering")]
    Peer,
    #[error("the proxy cannot choose a named port")]
    NamedPort,
    #[error(transparent)]
    Chain(#[from] ChainError),
}

/// Adds a sidecar's listeners to its configuration: the inbound listener, and those for exposed
/// paths and upstreams.
///
/// The configuration has a memory limit. Exposed paths that do not fit are left out, and
/// `Builder::finish` adds a warning about that. The inbound listener is exempt from the limit.
pub(super) fn add_listeners(builder: &mut Builder<'_>) {
    let registration = builder.registration;
    builder.plan.identities.push(registration.service.clone());
    if !builder.proxy.local_service_socket_path.is_empty() {
        builder.warn("the proxy cannot reach a Unix socket: set local_service_port");
    } else if registration.port > 0 {
        add_inbound(builder);
    }
    let paths = builder.proxy.expose.paths.clone().unwrap_or_default();
    for path in paths.iter().chain(&registration.exposed_checks) {
        let no_intentions = &[];
        if builder.reserve_site(no_intentions).is_ok() {
            add_exposed(builder, path);
        }
    }
    for upstream in &builder.proxy.upstreams.clone().unwrap_or_default() {
        if let Err(error) = add_upstream(builder, upstream) {
            builder.warn(format!(
                "the upstream {:?} is closed: {error}",
                upstream.destination_name
            ));
        }
    }
}

/// Adds the listener that accepts calls from the mesh and passes them to the application.
fn add_inbound(builder: &mut Builder<'_>) {
    let service = &builder.registration.service;
    let port = builder.proxy.local_service_port;
    // Without a `local_service_port`, the proxy cannot pass incoming calls to the application. That
    // is fine for a service that only makes calls, so just warn. Add the inbound listener anyway,
    // because a TCP health check of the proxy's registered port would otherwise fail.
    if port == 0 {
        builder.warn("this service can only make calls: to take any, set local_service_port");
    }
    let protocol = builder.config.protocol.known().unwrap_or_default();
    let site = Site {
        service: service.clone(),
        protocol,
        routes: vec![application_route(builder, port, protocol)],
        intentions: builder.intentions(service),
        ..Site::default()
    };
    builder.add_inbound(vec![site]);
}

/// Adds a route that lets callers reach one HTTP path of the application without mutual TLS.
///
/// Paths with the same port share a listener. Paths for health checks never share one with other
/// paths, because they are open only to callers on this machine.
fn add_exposed(builder: &mut Builder<'_>, path: &ExposePath) {
    let configured_protocol = builder
        .findings
        .protocol(&Keyword::parse(&path.protocol), "Expose.Paths.Protocol");
    // The listener for an exposed path must speak an HTTP protocol, even if TCP is configured. A
    // TCP listener cannot match paths, so it would expose the whole application.
    let protocol = configured_protocol
        .known()
        .filter(|protocol| protocol.is_http())
        .unwrap_or(Protocol::Http);
    let route = Route {
        condition: HttpMatch {
            path_exact: or(&path.path, "/").to_owned(),
            ..HttpMatch::default()
        },
        ..application_route(builder, path.local_path_port, protocol)
    };

    let address = builder.public_address(path.listener_port);
    let role = if path.parsed_from_check {
        Role::ExposedCheck
    } else {
        Role::ExposedPath
    };
    let listeners = &mut builder.plan.listeners;
    let existing = listeners
        .iter_mut()
        .find(|listener| listener.address == address && listener.role == role);
    match existing.and_then(|listener| listener.sites.first_mut()) {
        Some(site) => site.routes.push(route),
        None => {
            let service = builder.registration.service.clone();
            let site = Site {
                service,
                protocol,
                routes: vec![route],
                ..Site::default()
            };
            listeners.push(Listener {
                address,
                role,
                sites: vec![site],
                ..Listener::default()
            });
        }
    }
}

/// Builds a route to `port` of the application next to which the sidecar runs.
fn application_route(builder: &mut Builder<'_>, port: i64, protocol: Protocol) -> Route {
    let name = host_and_port(or(&builder.proxy.local_service_address, LOOPBACK), port);
    builder.routing.route_to(Target {
        source: Source {
            kind: SourceKind::Address,
            name,
            ..Source::default()
        },
        is_http2: protocol.is_http2(),
        connect_timeout: millis(builder.config.local_connect_timeout_ms),
        response_timeout: millis(builder.config.local_request_timeout_ms),
        ..Target::default()
    })
}

/// Checks the settings of an upstream that do not depend on any configuration entry.
///
/// # Errors
/// Fails if the upstream has no local port, or uses a feature that Tribune does not support.
pub fn check_upstream(upstream: &Upstream) -> Result<(), ClosedUpstream> {
    if upstream.local_bind_port == 0 {
        Err(ClosedUpstream::NoPort)
    } else if !upstream.destination_peer.is_empty() {
        Err(ClosedUpstream::Peer)
    } else if !upstream.destination_port.is_empty() {
        Err(ClosedUpstream::NamedPort)
    } else {
        Ok(())
    }
}

fn add_upstream(builder: &mut Builder<'_>, upstream: &Upstream) -> Result<(), ClosedUpstream> {
    check_upstream(upstream)?;
    let no_intentions = &[];
    builder.reserve_site(no_intentions)?;

    let findings = &mut builder.findings;
    let config = UpstreamConfig::read(&upstream.config.clone().unwrap_or_default(), findings);
    if needs_mesh_gateway(&config.mesh_gateway.mode) {
        findings
            .without_effect
            .push("Upstreams.Config.mesh_gateway".to_owned());
    }

    let request = ChainRequest {
        service: &upstream.destination_name,
        subset: "",
        datacenter: &or(&upstream.datacenter, builder.inputs.datacenter).to_lowercase(),
        overrides: ChainOverrides {
            protocol: config.protocol.clone(),
            connect_timeout: millis(config.connect_timeout_ms),
            ..ChainOverrides::default()
        },
    };
    let kind = if is_query(upstream) {
        SourceKind::PreparedQuery
    } else {
        SourceKind::Mesh
    };
    builder.plan.listeners.push(Listener {
        address: host_and_port(
            or(&upstream.local_bind_address, LOOPBACK),
            upstream.local_bind_port,
        ),
        role: Role::Upstream,
        sites: vec![builder.routing.site(&request, kind, &config)?],
        ..Listener::default()
    });
    Ok(())
}
