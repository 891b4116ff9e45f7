//! Takes every HTTP request from its arrival until it is ready to be sent to an instance.
//!
//! `prepare` cleans the request's head (its request line and headers), asks the connection's
//! handler where the request goes, and converts the head to the form that the instances expect.
//!
//! The `ProxyMode` decides which headers are updated:
//! - `Reverse`: the forwarding headers, such as `X-Forwarded-For`, and `Via` and `Max-Forwards`.
//! - `MeshIngress`: the forwarding headers, but not `Via` or `Max-Forwards`.
//! - `Mesh`: none of these.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Uri, Version};

use super::context::RequestContext;
use super::handler::Destination;
use super::{Alternative, Backend, ClientAddress, Decision, Handler as _, MaybePending, ProxyMode};
use crate::proxy::head::headers::prepare_request;
use crate::proxy::head::hops::apply_max_forwards;
use crate::proxy::head::prepare::{InstanceHost, Route, add_hop, is_grpc, prepare_http2};
use crate::proxy::instance::routed::RulesAndPools;
use crate::proxy::refusal::Refusal;
use crate::proxy::reply::Reply;
use crate::proxy::services::Service;
use crate::proxy::upload::RequestBody;
use crate::route::BY_HOST;

/// What to do with a request whose head is ready: forward it along a route, or send a reply.
pub(in crate::proxy) enum Prepared {
    Forward(Rc<RulesAndPools>, Route),
    Respond(Reply),
}

/// The service that gets a request, and the way in which its instances are reached.
pub(super) struct NextHop {
    pools: Rc<RulesAndPools>,
    service: Arc<Service>,
    host: InstanceHost,
    is_http2: bool,
}

/// Decides what to do with an HTTP request, and prepares the request for forwarding.
///
/// `listener_pools` holds the listener's current settings and connection pools. If the handler
/// chooses a backend, the result holds that backend's settings and pools instead.
pub(in crate::proxy) async fn prepare(
    listener_pools: Rc<RulesAndPools>,
    head: &mut Parts,
    context: RequestContext<'_>,
) -> Result<Prepared, Refusal> {
    let client = context.client;
    let mode = client.proxy_mode();
    if let Some(handler) = &client.handler {
        handler.inspect(head);
    }
    if mode == ProxyMode::Reverse
        && let Some(response) = apply_max_forwards(head)
    {
        report_undecided(head, context);
        return Ok(Prepared::Respond(Reply::new(response.map(Bytes::from))));
    }

    let arrived_as_grpc = is_grpc_call(head);
    let prepared = match mode {
        ProxyMode::Mesh => prepare_request(head, None),
        ProxyMode::Reverse | ProxyMode::MeshIngress => {
            prepare_request(head, Some(&client.info(&listener_pools.rules.settings)))
        }
    };
    // An upgrade asks to switch protocols, for example to WebSocket.
    let is_upgrade = prepared.inspect_err(|_| report_undecided(head, context))?;

    let decision = match ask_handler(&listener_pools, mode, head, &context) {
        MaybePending::Ready(decision) => decision?,
        MaybePending::Pending(decision) => decision.await?,
    };
    let forward = match decision {
        Decision::Forward(forward) => forward,
        Decision::Respond(reply) => return Ok(Prepared::Respond(reply)),
    };

    if let Some(bytes_max) = forward.body_bytes_max {
        context.body.limit(bytes_max);
    }
    let next_hop = match forward.destination {
        Destination::Backend(backend) => NextHop::of_backend(&backend, head, mode, context)?,
        Destination::Service(service) => NextHop::of_service(listener_pools, service),
    };
    if let Some(tally) = forward.tally.or_else(|| next_hop.service.tally.clone()) {
        context.progress.count_in(tally);
    }
    // A gRPC call needs HTTP/2, and is recognized by its `Content-Type`, which the handler may have
    // rewritten. In a service mesh, such a rewrite must not change the protocol that the client
    // chose.
    let is_grpc = match mode {
        ProxyMode::Reverse => is_grpc_call(head),
        ProxyMode::Mesh | ProxyMode::MeshIngress => arrived_as_grpc,
    };
    let uses_http2 = next_hop.uses_http2(is_grpc, is_upgrade);
    let (pools, mut route) = next_hop.prepare(head, mode, uses_http2)?;

    // An `Exchange` is an observer that follows the request's progress. A request has at most one,
    // so `watch` does nothing if the handler has already registered one. The route must therefore
    // take its observer from `context.hooks`, and not from `forward`.
    if let Some(exchange) = forward.exchange {
        context.dispatch().watch(exchange);
    }
    route.exchange = context.hooks.exchange.get().cloned();
    route.key = forward.key;
    route.pin = forward.pin;
    route.retries = forward.retries;
    route.fallback = forward.fallback;
    route.is_upgrade = is_upgrade;
    Ok(Prepared::Forward(pools, route))
}

/// Prepares a request that has failed on the route `failed` for that route's next backend. Returns
/// `None` if no backend is left, or if the next one has no retry left in its budget.
#[cold]
pub(in crate::proxy) fn fall_back(
    failed: Route,
    request: &mut Request<RequestBody>,
    context: RequestContext<'_>,
) -> Option<(Rc<RulesAndPools>, Route)> {
    let Alternative { forward, head } = failed.fallback?.next()?;
    let (Destination::Backend(backend), Some(mut head)) = (forward.destination, head) else {
        return None;
    };
    let mode = context.client.proxy_mode();
    let next_hop = NextHop::of_backend(&backend, &mut head, mode, context).ok()?;
    if !next_hop.service.retries.spend() {
        return None;
    }
    let uses_http2 = next_hop.uses_http2(is_grpc_call(&head), failed.is_upgrade);
    let (pools, route) = next_hop.prepare(&mut head, mode, uses_http2).ok()?;
    if let Some(tally) = forward.tally {
        context.progress.count_in(tally);
    }

    // The proxy may have added the body's length after the handler had copied the head.
    if let Some(length) = request.headers().get(CONTENT_LENGTH) {
        head.headers.insert(CONTENT_LENGTH, length.clone());
    }
    let mut body = request.body().clone();
    body.restart();
    *request = Request::from_parts(head, body);
    let route = Route {
        key: forward.key,
        pin: forward.pin,
        retries: forward.retries,
        fallback: forward.fallback,
        is_upgrade: failed.is_upgrade,
        exchange: failed.exchange,
        ..route
    };
    Some((pools, route))
}

/// Asks the connection's handler what to do with a request. If the connection has no handler, the
/// listener's settings decide.
fn ask_handler<'a>(
    listener: &Rc<RulesAndPools>,
    mode: ProxyMode,
    head: &'a mut Parts,
    context: &'a RequestContext<'a>,
) -> MaybePending<'a> {
    let address = ClientAddress {
        peer: context.client.address.ip().to_canonical(),
        settings: match mode {
            ProxyMode::Mesh => None,
            ProxyMode::Reverse | ProxyMode::MeshIngress => Some(&listener.rules.settings),
        },
    };
    match &context.client.handler {
        Some(handler) => handler.clone().decide(head, address, context.dispatch()),
        None => listener.clone().decide(head, address, context.dispatch()),
    }
}

/// Tells the connection's handler about a request that the proxy answers without routing it. The
/// handler may return an observer, which is then notified of the response.
#[cold]
fn report_undecided(head: &mut Parts, context: RequestContext<'_>) {
    if let Some(handler) = &context.client.handler
        && let Some(exchange) = handler.clone().observe(head)
    {
        context.dispatch().watch(exchange);
    }
}

pub(super) fn is_grpc_call(head: &Parts) -> bool {
    head.version == Version::HTTP_2 && is_grpc(&head.headers)
}

impl NextHop {
    fn of_service(pools: Rc<RulesAndPools>, service: Arc<Service>) -> NextHop {
        NextHop {
            pools,
            service,
            host: InstanceHost::OfRequest,
            is_http2: false,
        }
    }

    /// Finds the service and the connection pools for a request to `backend`. If the backend's
    /// `service` setting is `*`, the request's host name selects the service, except in a service
    /// mesh.
    pub(super) fn of_backend(
        backend: &Backend,
        head: &mut Parts,
        mode: ProxyMode,
        context: RequestContext<'_>,
    ) -> Result<NextHop, Refusal> {
        let selects_by_host =
            mode == ProxyMode::Reverse && backend.rules.settings.service == BY_HOST;
        let service = if selects_by_host {
            backend.rules.service_of(head)?
        } else {
            backend.service.clone()
        };
        let private_upstreams = &context.client.private_upstreams;
        Ok(NextHop {
            pools: context.routed.of_backend(backend, private_upstreams),
            service,
            host: InstanceHost::of(backend),
            is_http2: backend.is_http2,
        })
    }

    /// True if a request goes to its instance over HTTP/2. A switch of protocols needs HTTP/1.1.
    fn uses_http2(&self, is_grpc: bool, is_upgrade: bool) -> bool {
        (is_grpc || self.is_http2) && !is_upgrade
    }

    /// Rewrites the head of a request for its instance, and returns the connection pools and the
    /// `Route` for sending it. The caller sets the options that the handler has chosen, such as the
    /// retry policy.
    pub(super) fn prepare(
        self,
        head: &mut Parts,
        mode: ProxyMode,
        uses_http2: bool,
    ) -> Result<(Rc<RulesAndPools>, Route), Refusal> {
        if mode == ProxyMode::Reverse {
            add_hop(&self.service, head)?;
        }
        if uses_http2 {
            let has_tls = self.pools.rules.instance_tls.is_some();
            prepare_http2(head, has_tls)?;
        } else {
            head.version = Version::HTTP_11;
        }
        let route = Route {
            host: self.host,
            is_mesh: mode != ProxyMode::Reverse,
            ..Route::to(self.service)
        };
        Ok((self.pools, route))
    }
}

/// Replaces the host of a request with the name or the address of its instance. Returns `None` if
/// no change is wanted, or if the instance has no usable name or address. Neither is an error: the
/// request then goes out with the host that it has.
pub(in crate::proxy) fn rewrite_host(
    request: &mut Request<RequestBody>,
    wanted: InstanceHost,
    address: &str,
) -> Option<()> {
    let host = match wanted {
        InstanceHost::OfRequest => return None,
        InstanceHost::Name => address
            .rsplit_once(':')
            .map(|(host, _)| host)
            .filter(|host| !is_ip_address(host))?,
        InstanceHost::Address => address,
    };
    let mut uri = request.uri().clone().into_parts();
    match &mut uri.authority {
        Some(authority) => *authority = host.parse().ok()?,
        None => {
            let value = HeaderValue::from_bytes(host.as_bytes()).ok()?;
            request.headers_mut().insert(HOST, value);
        }
    }
    *request.uri_mut() = Uri::from_parts(uri).ok()?;
    Some(())
}

/// True if `host` is an IP address, which for IPv6 may be in brackets.
fn is_ip_address(host: &str) -> bool {
    host.starts_with('[') || host.parse::<IpAddr>().is_ok()
}
