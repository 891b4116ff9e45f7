//! Lets a method of Consul's RPC protocol call a route of the HTTP API within the process, so that
//! the route's rules and permission checks need no second implementation.
//!
//! Invariant: the request carries the token of the call, and never one of this server's tokens.

use std::fmt::{Display, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::HeaderName;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_api::duration::GoDuration;
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Consistency, Pending};
use tribune_config::RuntimeConfig;
use tribune_consul_wire::{QueryMeta, RpcError};
use tribune_http_api::meta::{FILTERED, INDEX, KNOWN_LEADER, LAST_CONTACT, Meta};
use tribune_http_api::{Api, Call};
use tribune_http_server::body::RequestBody;
use tribune_http_server::memory::Transfer;

use crate::Context;

/// A builder for a request to a route of this server's HTTP API.
pub struct RouteRequest<'a> {
    context: &'a Context,
    method: Method,
    path: String,
    query: String,
    body: RequestBody,
}

impl<'a> RouteRequest<'a> {
    /// Starts a `GET` request with the call's datacenter, consistency mode, wait and filter.
    pub fn get(context: &'a Context, path: &'static str) -> RouteRequest<'a> {
        let options = &context.options;
        let mut request = Self::new(context, Method::GET, path);
        request = match options.consistency() {
            Consistency::Default => request,
            Consistency::Stale => request.param("stale", ""),
            Consistency::Consistent => request.param("consistent", ""),
        };
        if let Some(age_max) = options.stale_max() {
            request = request.param("max_stale", GoDuration::from(age_max));
        }
        if let Some(wait) = options.wait(&context.api.config.limits) {
            request = request.param("index", wait.index.0);
            request = request.param("wait", GoDuration::from(wait.max));
        }
        if options.filter.is_empty() {
            request
        } else {
            request.param("filter", &options.filter)
        }
    }

    /// Starts a request to the HTTP API on behalf of an RPC call. The request goes to the
    /// datacenter that the call names. The call's other options, such as its filter, are not
    /// copied.
    pub fn new(context: &'a Context, method: Method, path: &'static str) -> RouteRequest<'a> {
        let path = path.to_owned();
        let query = String::new();
        let body = RequestBody::Whole(Bytes::new());
        let request = RouteRequest {
            context,
            method,
            path,
            query,
            body,
        };
        // This RPC call is served by passing `request` to the server's own HTTP API, which
        // implements the same operation. If the call is for another datacenter, add the `dc`
        // parameter, so that the HTTP API forwards it there.
        if context.api.membership.is_remote {
            request.param("dc", &context.options.datacenter)
        } else {
            request
        }
    }

    /// Appends a name or an id to the URL path as one segment. The name is percent-encoded, so that
    /// a slash in it does not start a further segment.
    ///
    /// Callers must not assume that every name leads to the same HTTP route. For example, appending
    /// the id `self` to `/v1/acl/token` selects the separate route `/v1/acl/token/self`.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        if !self.path.ends_with('/') {
            self.path.push('/');
        }
        self.path
            .extend(utf8_percent_encode(name, NON_ALPHANUMERIC));
        self
    }

    /// Appends a parameter to the query string, and percent-encodes its value.
    #[must_use]
    pub fn param(mut self, name: &'static str, value: impl Display) -> Self {
        let separator = if self.query.is_empty() { "" } else { "&" };
        let value = value.to_string();
        let value = utf8_percent_encode(&value, NON_ALPHANUMERIC);
        let _ = write!(self.query, "{separator}{name}={value}");
        self
    }

    /// Sets the body of the request to the JSON form of `body`.
    ///
    /// # Errors
    /// Fails if `body` cannot be serialized as JSON.
    pub fn json(self, body: &impl Serialize) -> Result<Self, RpcError> {
        let body = serde_json::to_vec(body).map_err(|error| RpcError::failed(error.to_string()))?;
        Ok(self.body(RequestBody::Whole(body.into())))
    }

    #[must_use]
    pub fn body(self, body: RequestBody) -> Self {
        RouteRequest { body, ..self }
    }

    /// Sends the request. The future is boxed, so that the compiler checks it only once rather than
    /// for each RPC method that awaits it.
    pub fn send(self) -> Pending<'a, RouteResponse> {
        Box::pin(async move {
            let RouteRequest {
                context,
                method,
                path,
                query,
                body,
            } = self;
            let is_write = method != Method::GET;
            let call = Call {
                caller: context.caller.clone(),
                transfer: Arc::new(Transfer::of(context.peer.address)),
                body,
                ..Call::in_process(method, &query, Bytes::new())
            };
            let api = without_local_http_settings(&context.home);
            let reply = tribune_http_api::answer(&api, &path, call).await;
            RouteResponse { reply, is_write }
        })
    }
}

pub struct RouteResponse {
    pub reply: tribune_http_server::Reply,
    is_write: bool,
}

impl RouteResponse {
    pub fn status(&self) -> StatusCode {
        self.reply.status
    }

    /// Checks that the response has a successful status.
    ///
    /// # Errors
    /// Returns the route's error if the status is not a success.
    pub fn check(&self) -> Result<(), RpcError> {
        if self.status().is_success() {
            return Ok(());
        }
        Err(RpcError::of_route(&self.reply, self.is_write))
    }

    /// Decodes the JSON body of a successful response.
    ///
    /// # Errors
    /// Fails as [`RouteResponse::check`] does, and if the body is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, RpcError> {
        self.check()?;
        serde_json::from_slice(&self.reply.body).map_err(|error| {
            RpcError::failed(format!(
                "cannot read the response of this server's API: {error}"
            ))
        })
    }

    /// Returns the index and the other query metadata from the headers of the response.
    pub fn meta(&self) -> QueryMeta {
        QueryMeta::from(Meta {
            index: self.number_header(INDEX),
            known_leader: self.header(KNOWN_LEADER) == Some("true"),
            last_contact_ms: self.number_header(LAST_CONTACT),
            is_filtered: self.header(FILTERED) == Some("true"),
            ..Meta::default()
        })
    }

    fn header(&self, name: HeaderName) -> Option<&str> {
        self.reply.headers.get(name)?.to_str().ok()
    }

    /// Returns the value of a numeric header, or 0 if the route has not set the header.
    fn number_header(&self, name: HeaderName) -> u64 {
        self.header(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or_default()
    }
}

/// Clones this server's `Api`, and removes the settings that are meant only for its own HTTP
/// clients. These are the default and recovery tokens, and the access restrictions of the HTTP
/// port.
fn without_local_http_settings(home: &Api) -> Arc<Api> {
    let mut api = home.clone();
    let mut access_without_tokens = AgentAccess::default();
    access_without_tokens.resolver = home.security.access.resolver.clone();
    api.security.access = Arc::new(access_without_tokens);
    let http = &home.config.http;
    let has_restrictions = !http.block_endpoints.is_empty() || !http.allow_write_from.is_empty();
    if has_restrictions {
        let mut config = RuntimeConfig::clone(&home.config);
        config.http.block_endpoints.clear();
        config.http.allow_write_from.clear();
        api.config = Arc::new(config);
    }
    Arc::new(api)
}
