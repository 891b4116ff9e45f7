//! Calls a route of the HTTP API within the process, so that its rules and permissions exist once.
//! Invariant: the request has the token of the call. None of this server's tokens stands in for it.

use std::fmt::{Display, Write as _};
use std::sync::Arc;

use bytes::Bytes;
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

/// A request that is being put together.
pub struct RouteRequest<'a> {
    context: &'a Context,
    method: Method,
    path: String,
    query: String,
    body: RequestBody,
}

impl<'a> RouteRequest<'a> {
    /// A read with the datacenter, the consistency, the wait and the filter of the call.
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

    /// A request with only the datacenter of the call.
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
        if context.api.membership.is_remote {
            request.param("dc", &context.options.datacenter)
        } else {
            request
        }
    }

    /// Appends a name or an id to the path. Whatever it contains, it selects no other route, unless
    /// it is a whole word of that route.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        if !self.path.ends_with('/') {
            self.path.push('/');
        }
        self.path
            .extend(utf8_percent_encode(name, NON_ALPHANUMERIC));
        self
    }

    #[must_use]
    pub fn param(mut self, name: &'static str, value: impl Display) -> Self {
        let separator = if self.query.is_empty() { "" } else { "&" };
        let value = value.to_string();
        let value = utf8_percent_encode(&value, NON_ALPHANUMERIC);
        let _ = write!(self.query, "{separator}{name}={value}");
        self
    }

    /// # Errors
    /// If the body has no JSON form.
    pub fn json(self, body: &impl Serialize) -> Result<Self, RpcError> {
        let body = serde_json::to_vec(body).map_err(|error| RpcError::failed(error.to_string()))?;
        Ok(self.body(RequestBody::Whole(body.into())))
    }

    #[must_use]
    pub fn body(self, body: RequestBody) -> Self {
        RouteRequest { body, ..self }
    }

    /// The future is boxed, so that the compiler checks it once, and not for each method.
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
            let api = without_own_settings(&context.home);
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

    /// # Errors
    /// The error of the route, unless it has succeeded.
    pub fn check(&self) -> Result<(), RpcError> {
        if self.status().is_success() {
            return Ok(());
        }
        Err(RpcError::of_route(&self.reply, self.is_write))
    }

    /// # Errors
    /// As [`RouteResponse::check`], and if the body is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, RpcError> {
        self.check()?;
        serde_json::from_slice(&self.reply.body).map_err(|error| {
            RpcError::failed(format!(
                "cannot read the response of this server's API: {error}"
            ))
        })
    }

    /// What the headers of a read say.
    pub fn meta(&self) -> QueryMeta {
        let text = |name| {
            self.reply
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let number = |name| {
            text(name)
                .and_then(|text| text.parse().ok())
                .unwrap_or_default()
        };
        QueryMeta::from(Meta {
            index: number(INDEX),
            known_leader: text(KNOWN_LEADER) == Some("true"),
            last_contact_ms: number(LAST_CONTACT),
            is_filtered: text(FILTERED) == Some("true"),
            ..Meta::default()
        })
    }
}

/// The API without what is meant for this server's own HTTP clients: its default and recovery
/// tokens, and the restrictions of its HTTP port.
fn without_own_settings(home: &Api) -> Arc<Api> {
    let mut api = home.clone();
    let mut access = AgentAccess::default();
    access.resolver = home.security.access.resolver.clone();
    api.security.access = Arc::new(access);
    let http = &home.config.http;
    if !http.block_endpoints.is_empty() || !http.allow_write_from.is_empty() {
        let mut config = RuntimeConfig::clone(&home.config);
        config.http.block_endpoints.clear();
        config.http.allow_write_from.clear();
        api.config = Arc::new(config);
    }
    Arc::new(api)
}
