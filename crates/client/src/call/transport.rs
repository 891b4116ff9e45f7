//! Sends calls with the settings, token and connections of a client. Cheap to clone.
//! It returns boxed futures, because each calling crate would compile an `async fn` again.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tribune_api::operator::datacenter::UNANSWERED_HEADER;

use super::message::{Call, Meta, Reply};
use crate::config::{Config, Endpoint, Timeouts, Token, TokenFile};
use crate::connection::proxy::{Proxies, Proxy};
use crate::connection::wire::{RequestBody, request_body};
use crate::connection::{Connection, Pool};
use crate::error::{Cause, Error};
use crate::kv::exact;
use crate::tls::config_of_api;

#[derive(Clone)]
pub(crate) struct Transport {
    pub token_file: Option<Arc<TokenFile>>,
    shared: Arc<Shared>,
    pub timeouts: Timeouts,
}

struct Shared {
    pool: Pool,
    config: Config,
    last_denial: std::sync::Mutex<Option<String>>,
}

impl Transport {
    pub(crate) fn new(config: Config, proxies: &Proxies) -> Result<Self, Error> {
        let endpoint = Endpoint::parse(&config.address, config.tls)?;
        let tls = if endpoint.is_tls() {
            Some(config_of_api(&config.tls_files, !config.tls_skip_verify))
        } else {
            None
        };
        let tls = tls
            .transpose()
            .map_err(|error| Error::Invalid(error.to_string()))?;

        let proxy = match &endpoint {
            Endpoint::Tcp { host, .. } => proxies.find(endpoint.is_tls(), host, endpoint.port())?,
            Endpoint::Unix(_) => None,
        };
        Ok(Transport::of(config, endpoint, tls, proxy))
    }

    fn of(
        config: Config,
        endpoint: Endpoint,
        tls: Option<rustls::ClientConfig>,
        proxy: Option<crate::connection::proxy::Proxy>,
    ) -> Self {
        let server_name = config.tls_files.server_name.clone().unwrap_or_default();
        let pool = Pool::new(endpoint, tls.map(Arc::new), server_name, proxy);
        Transport {
            shared: Arc::new(Shared {
                pool,
                config,
                last_denial: None.into(),
            }),
            token_file: None,
            timeouts: Timeouts::default(),
        }
    }

    /// The same with this TLS, which also applies to a Unix socket.
    #[cfg(feature = "internals")]
    pub(crate) fn with_tls(
        config: Config,
        tls: Option<rustls::ClientConfig>,
    ) -> Result<Self, Error> {
        let endpoint = Endpoint::parse(&config.address, tls.is_some())?;
        Ok(Transport::of(config, endpoint, tls, None))
    }

    #[cfg(feature = "internals")]
    pub(crate) fn settings(&self) -> (&Config, &Endpoint) {
        (&self.shared.config, &self.shared.pool.endpoint)
    }

    /// Sends a call with a body of any length.
    pub(crate) fn upload<'a>(
        &'a self,
        call: &'a Call,
        body: RequestBody,
    ) -> BoxFuture<'a, Result<Reply, Error>> {
        Box::pin(async move {
            let (target, request) = self.request(&self.with_defaults(call))?;
            let sending = self
                .shared
                .pool
                .upload(request.map(|_| body), self.timeouts.connect);
            self.reply(call, &target, sending).await
        })
    }

    pub(crate) fn send<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<Reply, Error>> {
        Box::pin(async move {
            let call = &self.with_defaults(call);
            if exact::is_clean(&call.path) {
                return self.send_once(call).await;
            }
            let reply = self.send_once(&exact::transaction(call)?).await?;
            exact::answer(call, reply)
        })
    }

    /// Sends a call whose answer never ends by itself.
    pub(crate) async fn open(
        &self,
        call: &Call,
    ) -> Result<(Connection, Response<Incoming>), Error> {
        let (target, request) = self.request(&self.with_defaults(call))?;
        let opening = self
            .shared
            .pool
            .open(request.map(request_body), self.timeouts.connect);
        let opened = timeout(self.timeouts.answer, opening).await;
        self.answered(call, &target, opened)
            .inspect(|(_, answer)| self.note_denial(answer))
    }

    fn note_denial<T>(&self, answer: &Response<T>) {
        if answer.status() == 403
            && let Ok(mut last) = self.shared.last_denial.lock()
        {
            let reason = answer.headers().get(tribune_api::acl::REASON_HEADER);
            *last = reason
                .and_then(|text| text.to_str().ok())
                .map(str::to_owned);
        }
    }

    fn answered<T>(
        &self,
        call: &Call,
        target: &str,
        answer: Result<Result<T, Cause>, Elapsed>,
    ) -> Result<T, Error> {
        let answer = answer.unwrap_or_else(|elapsed| {
            self.shared.pool.close_idle();
            Err(Cause::late("no answer in time", elapsed))
        });
        answer.map_err(|cause| {
            let method = match call.method {
                "GET" => "Get",
                "DELETE" => "Delete",
                _ => "Put",
            };
            let endpoint = &self.shared.pool.endpoint;
            let scheme = if endpoint.is_tls() { "https" } else { "http" };
            let url = format!("{scheme}://{}{target}", endpoint.authority());
            Error::Transport { method, url, cause }
        })
    }

    /// The call with the options of the client that it does not set itself.
    fn with_defaults(&self, call: &Call) -> Call {
        let config = &self.shared.config;
        let mut call = call.clone();
        let is_set = |call: &Call, name| call.query.iter().any(|(known, _)| *known == name);
        let shared = [
            ("dc", &config.datacenter),
            ("ns", &config.namespace),
            ("partition", &config.partition),
        ];
        for (name, value) in shared {
            if value.is_some() && !is_set(&call, name) {
                call.query.push((name, value.clone()));
            }
        }
        // The path of a caller may have a query already.
        let mut in_path = call.path.split_once('?').unwrap_or_default().1.split('&');
        let is_consistent = is_set(&call, "consistent")
            || in_path.any(|param| param.split('=').next() == Some("consistent"));
        let is_read = call.method == "GET" && !is_consistent;
        if config.stale && is_read && !is_set(&call, "stale") {
            call = call.with_bare("stale");
        }
        call
    }

    pub(crate) fn last_denial(&self) -> Option<String> {
        self.shared.last_denial.lock().ok()?.clone()
    }

    async fn send_once(&self, call: &Call) -> Result<Reply, Error> {
        let (target, request) = self.request(call)?;
        self.reply(
            call,
            &target,
            self.shared.pool.send(request, self.timeouts.connect),
        )
        .await
    }

    async fn reply(
        &self,
        call: &Call,
        target: &str,
        sending: impl Future<Output = Result<Response<bytes::Bytes>, Cause>>,
    ) -> Result<Reply, Error> {
        // The agent adds up to a sixteenth to the wait; the rest is for a slow network.
        let wait = call.wait.unwrap_or_default();
        let limit = call.time_max.unwrap_or(self.timeouts.answer) + wait + wait / 16;
        let sent = timeout(limit, sending).await;
        let answer = self.answered(call, target, sent)?;
        self.note_denial(&answer);
        let status = answer.status().as_u16();
        let meta = meta(answer.headers());
        Ok(Reply {
            status,
            path: call.path.clone(),
            body: answer.into_body(),
            meta,
        })
    }

    fn request(&self, call: &Call) -> Result<(String, Request<Full<bytes::Bytes>>), Error> {
        let pool = &self.shared.pool;
        let endpoint = &self.shared.pool.endpoint;
        let target = format!("{}{}", endpoint.prefix(), call.path_and_query());
        let proxy = pool.forwarding_proxy();
        let uri = match proxy {
            Some(_) => format!("http://{}{target}", endpoint.authority()),
            None => target.clone(),
        };
        let mut request = Request::builder()
            .method(call.method)
            .uri(uri)
            .header(HOST, endpoint.authority())
            .header(
                USER_AGENT,
                concat!("tribune-client/", env!("CARGO_PKG_VERSION")),
            );
        if let Some(authorization) = proxy.and_then(Proxy::authorization) {
            request = request.header(PROXY_AUTHORIZATION, authorization);
        }
        let of_file = self.token_file.as_ref().and_then(|file| file.token());
        if let Some(token) = call.token.as_ref().or(of_file.as_ref()).or(self
            .shared
            .config
            .token
            .as_ref())
        {
            request = request.header("X-Consul-Token", token.header()?);
        }
        if let Some(auth) = self.shared.config.basic_auth.as_ref().map(Token::secret) {
            request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(auth)));
        }
        // The error leaves out the cause, which could quote the token.
        match request.body(Full::new(call.body.clone())) {
            Ok(request) => Ok((target, request)),
            Err(_) => Err(Error::Invalid(format!(
                "{:?} does not form a valid request",
                call.path
            ))),
        }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "Client {{ address: {:?}, .. }}",
            self.shared.config.address
        )
    }
}

fn meta(headers: &HeaderMap) -> Meta {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let number = |name: &str| text(name).and_then(|value| value.parse().ok()).unwrap_or(0);
    Meta {
        index: number("X-Consul-Index"),
        known_leader: text("X-Consul-KnownLeader") == Some("true"),
        last_contact_ms: number("X-Consul-LastContact"),
        filtered_by_acl: text("X-Consul-Results-Filtered-By-ACLs") == Some("true"),
        unanswered_datacenters: text(UNANSWERED_HEADER)
            .map(|names| names.split(',').map(str::to_owned).collect())
            .unwrap_or_default(),
    }
}
