//! What a `Handler`, the code that routes a request, can ask of the proxy meanwhile: to observe the
//! request, to edit its trailers, or to send another request first.

use std::cell::OnceCell;
use std::rc::Rc;

use bytes::Bytes;
use hyper::header::CONTENT_ENCODING;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode};

use super::requests::{NextHop, is_grpc_call};
use super::{Backend, Exchange, ProxyMode};
use crate::proxy::body::pass_on;
use crate::proxy::connection::{Client, Interim};
use crate::proxy::instance::retries::Delivery;
use crate::proxy::instance::routed::RoutedUpstreams;
use crate::proxy::refusal::{Failure, Refusal};
use crate::proxy::services::random;
use crate::proxy::upload::RequestBody;

/// What a handler can do while it decides about one request.
#[derive(Clone, Copy)]
pub struct Dispatch<'a> {
    /// The instances and connections of the backends that requests have been routed to.
    pub(in crate::proxy) routed: &'a RoutedUpstreams,
    pub(in crate::proxy) client: &'a Client,
    /// Sends interim (1xx) responses to the client.
    pub(in crate::proxy) interim: &'a Interim<'a>,
    /// The callbacks that are told how this request progresses. The cell is empty until
    /// `Dispatch::watch` registers them.
    pub(in crate::proxy) exchange: &'a OnceCell<Rc<dyn Exchange>>,
    pub(in crate::proxy) body: &'a RequestBody,
}

impl Dispatch<'_> {
    /// Registers an observer, which the proxy notifies of everything that happens to the request
    /// from now on, such as its response or a failure. Only the first call has an effect.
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
        let wants_http2 = backend.is_http2 || is_grpc_call(&head);
        let next_hop = NextHop::of_backend(backend, &mut head, ProxyMode::Reverse, self)?;
        let (rules_and_pools, mut route) =
            next_hop.prepare(&mut head, ProxyMode::Reverse, wants_http2)?;
        // `call` sends a request of the proxy's own, for example to an authentication service. Any
        // instance may answer it. If the backend picks instances by hashing a key, a random key
        // spreads these requests over all of them.
        route.key = random();
        // Every new request adds a little to the service's budget of retries.
        route.service.retries.earn();
        let delivery = Delivery {
            settings: &rules_and_pools.rules.settings,
            upstreams: &rules_and_pools.upstreams,
            route: &route,
            // `logins` keeps the connections on which a client has logged in with NTLM or
            // Negotiate. Passing a temporary value means that none of them outlives this request.
            logins: &Rc::default(),
            interim: &self.interim.silent(),
            deadline: None,
        };
        let mut request = Request::from_parts(head, RequestBody::default());
        let (answer, lease) = delivery.run(&mut request).await?;
        let bad_gateway = |text| Refusal::failed(StatusCode::BAD_GATEWAY, text, Failure::Broken);
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Err(bad_gateway(
                "the instance switched protocols without being asked".to_owned(),
            ));
        }
        let (mut response_head, body) = pass_on(answer, lease)?.into_parts();
        let whole_body = body
            .collect(body_bytes_max)
            .await
            .map_err(|error| bad_gateway(error.to_string()))?;
        let is_too_long = whole_body.is_none();
        if is_too_long {
            response_head.headers.remove(CONTENT_ENCODING);
        }
        Ok(Response::from_parts(
            response_head,
            whole_body.unwrap_or_default(),
        ))
    }
}
