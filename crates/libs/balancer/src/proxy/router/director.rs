//! Lets an edge proxy route requests, asynchronously if it needs to. The requests are forwarded as
//! in a balancer without a router: with `Via`, `Max-Forwards` and the same statuses for failures.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::CONTENT_ENCODING;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode, Version};

use super::{Backend, Exchange};
use crate::LoadBalancer;
use crate::proxy::body::pass_on;
use crate::proxy::connection::{Client, Interim};
use crate::proxy::head::forwarded::origin;
use crate::proxy::head::hops::apply_max_forwards;
use crate::proxy::head::prepare::{
    InstanceHost, Route, add_hop, is_grpc, prepare_head, prepare_http2,
};
use crate::proxy::instance::retries::Delivery;
use crate::proxy::instance::routed::RoutedUpstreams;
use crate::proxy::refusal::{Failure, Refusal};
use crate::proxy::services::random;
use crate::proxy::upload::RequestBody;
use crate::route::BY_HOST;

/// Routes the HTTP requests of one connection, in place of its session's `route` method.
pub trait Director {
    /// Called with each request as its client sent it, before the balancer changes any header.
    fn inspect(&self, _head: &mut Parts) {}

    /// Decides where a request goes. `origin` is the address of the client, or the address that a
    /// trusted proxy reports.
    fn direct<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        origin: IpAddr,
        dispatch: Dispatch<'a>,
    ) -> Direction<'a>;

    /// Called instead of `direct` for a request that the balancer responds to by itself, such as
    /// one with an invalid host. The returned exchange is told about that response.
    fn observe(self: Rc<Self>, head: &mut Parts) -> Option<Rc<dyn Exchange>>;
}

/// A director's decision: either where to forward a request, or the response for its client.
pub enum Direction<'a> {
    Now(Result<Forwarding, Refusal>),
    /// The decision needs to wait. The future is dropped if the client disconnects.
    Later(Pin<Box<dyn Future<Output = Result<Forwarding, Refusal>> + 'a>>),
}

#[non_exhaustive]
pub struct Forwarding {
    pub backend: Arc<Backend>,
    /// With the hash policy, requests with the same key go to the same instance.
    pub key: u64,
    /// The [pin](crate::Instance::pin) of the instance that gets the request if it can take one.
    pub pin: Option<u64>,
    /// The client gets status 413 as soon as its request body exceeds this length.
    pub body_bytes_max: Option<u64>,
}

/// What a director can do while it decides on one request.
#[derive(Clone, Copy)]
pub struct Dispatch<'a> {
    pub(in crate::proxy) routed: &'a RoutedUpstreams,
    pub(in crate::proxy) client: &'a Client,
    pub(in crate::proxy) interim: &'a Interim<'a>,
    pub(in crate::proxy) exchange: &'a OnceCell<Rc<dyn Exchange>>,
    pub(in crate::proxy) body: &'a RequestBody,
}

impl Forwarding {
    pub fn to(backend: Arc<Backend>) -> Forwarding {
        Forwarding {
            backend,
            key: 0,
            pin: None,
            body_bytes_max: None,
        }
    }
}

impl Dispatch<'_> {
    /// Registers an exchange that is told about everything that happens to the request from now on.
    /// Only the first call has an effect.
    pub fn watch(self, exchange: Rc<dyn Exchange>) {
        self.exchange.get_or_init(|| exchange);
    }

    /// Installs a filter that edits the request's trailers before an instance receives them. Only
    /// the first call has an effect, and `make` is not called if the request cannot have trailers.
    pub fn filter_trailers(self, make: impl FnOnce() -> Box<dyn Fn(&mut HeaderMap)>) {
        self.body.filter_trailers(make);
    }

    /// Sends an additional request without a body, for example to an authentication service. If the
    /// response's body exceeds `body_bytes_max`, the response is returned with an empty body.
    ///
    /// # Errors
    /// Fails if no instance sends a complete response, or if the request is in a forwarding loop.
    pub async fn call(
        self,
        backend: &Backend,
        mut head: Parts,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, Refusal> {
        let route = Route {
            key: random(),
            ..route_to(backend, &mut head, false)?
        };
        let current = self
            .routed
            .of_backend(backend, &self.client.private_upstreams);
        route.service.retries.earn();
        let delivery = Delivery {
            settings: &current.rules.settings,
            upstreams: &current.upstreams,
            route: &route,
            // If this call authenticates its connection, that connection is closed afterwards.
            logins: &Rc::default(),
            interim: &self.interim.silent(),
            deadline: None,
        };
        let mut request = Request::from_parts(head, RequestBody::default());
        let (answer, lease) = delivery.run(&mut request).await?;
        let broken = |text| Refusal::failed(StatusCode::BAD_GATEWAY, text, Failure::Broken);
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Err(broken(
                "the instance switched protocols without being asked".to_owned(),
            ));
        }
        let (mut head, body) = pass_on(answer, lease)?.into_parts();
        let body = body
            .collect(body_bytes_max)
            .await
            .map_err(|error| broken(error.to_string()))?;
        if body.is_none() {
            head.headers.remove(CONTENT_ENCODING);
        }
        Ok(Response::from_parts(head, body.unwrap_or_default()))
    }
}

/// Asks the director for a backend, and prepares the request for that backend. `settings` are the
/// settings of the listener.
pub(in crate::proxy) async fn prepare(
    director: &Rc<dyn Director>,
    settings: &LoadBalancer,
    parts: &mut Parts,
    dispatch: Dispatch<'_>,
) -> Result<(Arc<Backend>, Route), Refusal> {
    director.inspect(parts);
    let info = dispatch.client.info(settings);
    let prepared = match apply_max_forwards(parts) {
        Some(answer) => Err(Refusal::of_response(answer.map(Bytes::from))),
        None => prepare_head(parts, Some(&info)),
    };
    let upgrade = match prepared {
        Ok(upgrade) => upgrade,
        Err(refusal) => {
            if let Some(exchange) = director.clone().observe(parts) {
                dispatch.watch(exchange);
            }
            return Err(refusal);
        }
    };

    let origin = origin(&parts.headers, info.address, |proxy| settings.trusts(proxy));
    let Forwarding {
        backend,
        key,
        pin,
        body_bytes_max,
    } = match director.clone().direct(parts, origin, dispatch) {
        Direction::Now(decided) => decided?,
        Direction::Later(deciding) => deciding.await?,
    };

    if let Some(bytes_max) = body_bytes_max {
        dispatch.body.limit(bytes_max);
    }
    let route = route_to(&backend, parts, upgrade.is_some())?;
    let exchange = dispatch.exchange.get().cloned();
    Ok((
        backend,
        Route {
            key,
            pin,
            upgrade,
            exchange,
            ..route
        },
    ))
}

fn route_to(backend: &Backend, parts: &mut Parts, is_upgrade: bool) -> Result<Route, Refusal> {
    let service = if backend.rules.settings.service == BY_HOST {
        backend.rules.service_of(parts)?
    } else {
        backend.service.clone()
    };
    let is_grpc = parts.version == Version::HTTP_2 && is_grpc(&parts.headers);
    add_hop(&service, parts)?;
    let wants_http2 = is_grpc || backend.is_http2;
    if wants_http2 && !is_upgrade {
        prepare_http2(parts, backend.rules.instance_tls.is_some())?;
    }
    Ok(Route {
        host: InstanceHost::of(backend),
        ..Route::to(service)
    })
}
