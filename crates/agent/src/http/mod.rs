//! The HTTP API: one table of routes, handlers in `endpoints/`, and the rules all routes share.
//! It decides nothing about replicated data: a handler makes a command or a query, and prints the
//! answer. `wire/` handles bytes, connections and paths.
//! Invariant: every request to a /v1 route passes `dispatch`, which applies the shared rules.

pub mod access;
mod audit;
mod call;
pub mod endpoints;
mod error;
mod filter;
mod guards;
pub mod lookup;
mod meta;
pub mod operation;
mod options;
pub mod pages;
mod redirect;
pub mod relay;
pub mod routes;
mod serve;
mod strict;
#[cfg(test)]
pub(crate) mod tests;
pub mod wire;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use serde::Serialize;
use tokio_util::task::TaskTracker;
use tribune_api::json::{Layout, to_json};
use tribune_api::messages;
use tribune_config::RuntimeConfig;
use tribune_runtime::cluster::{Consistency, Read};
use tribune_runtime::shared::{Rows, SharedAnswer};
use tribune_runtime::{Cluster, Local};
use tribune_state::acl::Denial;
use tribune_state::catalog::CatalogBody;
use tribune_state::filter::FilterError;
use tribune_state::query::TypedQuery;
use tribune_state::{Body, Query};

use self::audit::AuditedRequest;
pub use self::call::{Call, json_body};
use self::endpoints::catalog::cached::CachedReads;
use self::endpoints::catalog::fragments::Fragments;
pub use self::endpoints::event::EventRing;
pub use self::error::HttpError;
use self::error::{ANSWERS_BUSY, unknown_path};
use self::meta::Meta;
pub use self::meta::{FILTERED, INDEX};
use self::operation::Operation;
use self::options::Options;
use self::redirect::redirect;
use self::routes::{Action, ROUTES, Route, UI_PATTERN};
use self::serve::TARGETS_BYTES_MAX;
use self::wire::body::BODIES_BYTES_MAX;
pub use self::wire::listen::{Listener, Tls};
use self::wire::memory::{MemoryBudget, Reservation, Transfer};
use self::wire::mux::{Matched, Mux};
use self::wire::params::{Params, decode_percent, is_printable, shown_target};
pub use self::wire::reply::Reply;
use self::wire::reply::{
    self, ANSWER_BYTES_FREE, ANSWER_ROOM_TIME_MAX, ANSWERS_BYTES_MAX, PackedBody, accepts_gzip,
};
pub use self::wire::{Server, ServerLimits};

/// The data that all handlers use. A clone with another configuration shares the rest.
#[derive(Clone)]
pub struct Api {
    pub config: Arc<RuntimeConfig>,
    response_headers: Vec<(HeaderName, HeaderValue)>,
    pub cluster: Arc<dyn Cluster>,
    pub events: Arc<EventRing>,
    /// The agent's own services and checks; absent on a server without them.
    pub local: Option<Local>,
    /// The log, the metrics and the reload of the running agent.
    pub operation: Operation,
    mux: Arc<Mux>,
    lingering: TaskTracker,
    /// What this node has applied, and who follows keys here.
    pub reports: Arc<crate::sync::reports::Reports>,
    budgets: Budgets,
    cached: Arc<CachedReads>,
    fragments: Arc<Fragments>,
    summaries: Arc<endpoints::Summaries>,
    relays: Arc<relay::Relays>,
}

/// The memory that clients share: for long targets, bodies and answers.
#[derive(Clone)]
struct Budgets {
    targets: Arc<MemoryBudget>,
    bodies: Arc<MemoryBudget>,
    answers: Arc<MemoryBudget>,
}

pub type ReplyFuture = Pin<Box<dyn Future<Output = Result<Reply, HttpError>> + Send>>;
pub type Handler = fn(Arc<Api>, Call) -> ReplyFuture;

impl Api {
    pub fn new(
        config: Arc<RuntimeConfig>,
        cluster: Arc<dyn Cluster>,
        local: Option<Local>,
        operation: Operation,
    ) -> Self {
        let path = |route: &'static Route| match route.pattern {
            UI_PATTERN => config.ui.content_path.as_str(),
            pattern => pattern,
        };
        let mux = Arc::new(Mux::new(ROUTES.iter().map(path)));
        Api {
            response_headers: response_headers(&config),
            config,
            cluster,
            events: Arc::default(),
            local,
            operation,
            mux,
            lingering: TaskTracker::new(),
            reports: Arc::default(),
            budgets: Budgets {
                targets: MemoryBudget::new(TARGETS_BYTES_MAX),
                bodies: MemoryBudget::new(BODIES_BYTES_MAX),
                answers: MemoryBudget::new(ANSWERS_BYTES_MAX),
            },
            cached: Arc::default(),
            fragments: Arc::default(),
            summaries: Arc::default(),
            relays: Arc::default(),
        }
    }

    /// The same with another configuration.
    #[must_use]
    pub fn with_config(&self, config: Arc<RuntimeConfig>) -> Self {
        Api { response_headers: response_headers(&config), config, ..self.clone() }
    }

    /// Sends a query to the cluster, with these options.
    ///
    /// # Errors
    /// Those of the cluster.
    pub async fn read<T>(
        &self,
        typed: TypedQuery<T, impl Into<Query>>,
        options: &Options,
    ) -> Result<Rows<T>, HttpError> {
        Ok(Rows::of(self.ask(typed.query.into(), options).await?, typed.rows)?)
    }

    async fn ask(&self, query: Query, options: &Options) -> Result<Arc<SharedAnswer>, HttpError> {
        let Some(most) = options.stale_max else {
            return check_steps(self.cluster.ask(query, options.read.clone()).await?);
        };
        let answer = check_steps(self.cluster.ask(query.clone(), options.read.clone()).await?)?;
        let contact = answer.contact().unwrap_or_else(|| self.cluster.contact());
        let age_ms = u128::from(contact.last_contact_ms);
        if age_ms <= most.as_millis() {
            return Ok(answer);
        }
        let read =
            Read { consistency: Consistency::Default, is_cached: false, ..options.read.clone() };
        check_steps(self.cluster.ask(query, read).await?)
    }

    /// Reserves memory for an answer of about so many bytes, before the answer is made. Otherwise
    /// many answers that wait for memory would together exceed the budget. A short answer needs
    /// none.
    ///
    /// # Errors
    /// 429 if no memory becomes free in time.
    pub async fn reserve_answer(
        &self,
        transfer: &Arc<Transfer>,
        bytes: usize,
    ) -> Result<Option<Reservation>, HttpError> {
        if bytes <= ANSWER_BYTES_FREE {
            return Ok(None);
        }
        let mut reservation = self.answer_reservation(transfer);
        if reservation.grow_to_within(bytes, ANSWER_ROOM_TIME_MAX).await {
            return Ok(Some(reservation));
        }
        Err(HttpError::busy(ANSWERS_BUSY))
    }

    /// A reservation for an answer that the server is about to make. Until the answer is ready, the
    /// client cannot read, and does not count as slow.
    pub fn answer_reservation(&self, transfer: &Arc<Transfer>) -> Reservation {
        let reservation = self.budgets.answers.reservation(transfer);
        reservation.client_is_done();
        reservation
    }

    /// Makes an answer of about so many bytes. If it is long, this reserves its memory first, and
    /// runs `work` on the threads for long work.
    ///
    /// # Errors
    /// Those of `work`; 429 if no memory becomes free in time.
    pub async fn make_answer(
        &self,
        transfer: &Arc<Transfer>,
        bytes: usize,
        work: impl Future<Output = Result<Reply, HttpError>> + Send + 'static,
    ) -> Result<Reply, HttpError> {
        let Some(reservation) = self.reserve_answer(transfer, bytes).await? else {
            return work.await;
        };
        let reply = self.operation.run_long(work).await??;
        Ok(Reply { reservation: Some(reservation), ..reply })
    }

    /// The headers of an answer.
    pub fn meta(&self, shared: &SharedAnswer, options: &Options) -> Meta {
        let answer = shared.answer();
        // A client that waited must get an index above the one it waited for.
        let is_past = options.read.wait.is_none_or(|wait| answer.index_without_wait > wait.index);
        let index = if is_past { answer.index_without_wait } else { answer.index };
        // On a client agent, each answer says how old it is.
        let contact = shared.contact().unwrap_or_else(|| self.cluster.contact());
        let is_old = options.read.is_cached && !contact.known_leader;
        let consistency = if is_old { Consistency::Stale } else { options.read.consistency };
        Meta { is_filtered: answer.is_filtered, ..Meta::new(index.0, contact, consistency) }
    }

    /// An answer as JSON, encoded once for all requests that share it. `view` is the number of the
    /// JSON form, for queries whose answers have several.
    pub fn encode<T: Serialize>(
        &self,
        shared: &Arc<SharedAnswer>,
        view: usize,
        layout: Layout,
        render: impl FnOnce() -> T,
    ) -> Reply {
        let bytes = || Ok::<_, Infallible>((to_json(&render(), layout), None));
        let Ok(reply) = self.encode_with(shared, view, layout, bytes);
        reply
    }

    /// The same with bytes from `render`, and the memory that it has reserved for them.
    ///
    /// # Errors
    /// That of `render`.
    pub fn encode_with<B: Into<Bytes>, E>(
        &self,
        shared: &Arc<SharedAnswer>,
        view: usize,
        layout: Layout,
        render: impl FnOnce() -> Result<(B, Option<Reservation>), E>,
    ) -> Result<Reply, E> {
        let form = plain_form(view, layout);
        let mut reading = None;
        let plain = shared.try_encoded(form, |_| {
            let (bytes, reservation) = render()?;
            let (bytes, share) = reply::shared(bytes.into(), reservation);
            reading = share;
            Ok(bytes)
        })?;
        let packed = Some(PackedBody { answer: shared.clone(), form: form + 1 });
        Ok(Reply { packed, reading, ..Reply::encoded(plain) })
    }

    /// The JSON layout that the parameters select.
    pub fn layout(&self, params: &Params) -> Layout {
        if self.config.dev || params.has("pretty") { Layout::Pretty } else { Layout::Compact }
    }

    /// Answers a request.
    pub async fn answer(self: Arc<Self>, path: &str, mut call: Call) -> Reply {
        let (gzip, caller) = (accepts_gzip(&call.headers), call.caller.clone());
        let mut reply = match self.find_route(path, &mut call) {
            Ok((number, route)) if self.operation.audit.is_on() => {
                Box::pin(self.answer_audited(number, route, path, call)).await
            }
            Ok((number, route)) => self.answer_route(number, route, path, call).await,
            Err(reply) => *reply,
        };
        if !reply.status.is_success() {
            error::make_safe(&mut reply, caller.expose());
        }
        for (name, value) in &self.response_headers {
            reply.headers.insert(name.clone(), value.clone());
        }
        match reply.body.len() {
            _ if !gzip => reply,
            0..=GZIP_HERE_BYTES_MAX => reply.gzipped(),
            _ => {
                let work = async move { reply.gzipped() };
                self.operation.run_long(work).await.unwrap_or_else(Reply::from)
            }
        }
    }

    /// The route of a path and its number, or the reply to a path that has none.
    fn find_route(
        &self,
        path: &str,
        call: &mut Call,
    ) -> Result<(usize, &'static Route), Box<Reply>> {
        let Some(decoded) = decode_percent(path.as_bytes()) else {
            return Err(Reply::text(StatusCode::BAD_REQUEST, "400 Bad Request").into());
        };
        if !self.config.http.disable_unprintable_char_filter && !is_printable(&decoded) {
            return Err(Reply::status(StatusCode::BAD_REQUEST).into());
        }
        let found = match self.mux.find(path) {
            Matched::Found { route, rest } => {
                call.rest = rest;
                ROUTES.get(route).map(|row| (route, row))
            }
            Matched::Redirect(to) => {
                let is_ui = to == self.config.ui.content_path;
                let to = if is_ui { crate::ui::public_path(&self.config, call) } else { to };
                return Err(redirect(StatusCode::TEMPORARY_REDIRECT, &to, call).into());
            }
            Matched::Unknown => crate::ui::below_root(&self.config, &decoded).and_then(|rest| {
                call.rest = rest.to_vec();
                ROUTES.iter().enumerate().find(|(_, route)| route.pattern == UI_PATTERN)
            }),
        };
        match found {
            Some((_, route)) if route.pattern == UI_PATTERN && !self.config.ui.enabled => {}
            Some(found) => return Ok(found),
            None => {}
        }
        Err(Box::new(if path == "/" { self.ui_redirect(call) } else { unknown_path(&decoded) }))
    }

    async fn answer_audited(
        self: &Arc<Self>,
        number: usize,
        route: &'static Route,
        path: &str,
        mut call: Call,
    ) -> Reply {
        let request = match AuditedRequest::begin(self, route, &mut call).await {
            Ok(request) => request,
            Err(error) => return error.into(),
        };
        let reply = self.answer_route(number, route, path, call).await;
        request.end(reply.status, &reply.body).await;
        reply
    }

    /// Answers a request to a route, and counts it.
    async fn answer_route(
        self: &Arc<Self>,
        number: usize,
        route: &'static Route,
        path: &str,
        mut call: Call,
    ) -> Reply {
        self.apply_discovery_max_stale(route, &mut call);
        let measure = &self.operation.requests;
        let began = Instant::now();
        let (method, from) = (call.method.clone(), call.transfer.address());
        let url = tracing::enabled!(tracing::Level::DEBUG).then(|| shown_target(path, &call.query));
        let service = measure.names_service(number).then(|| call.rest_text());
        let answer = match guards::action(self, route, path, &mut call) {
            Ok(action) if self.config.security.acl_enabled => {
                Box::pin(access::run(self, route, action, call)).await
            }
            Ok(_) if route.is_about_acl() => Err(Denial::Disabled.into()),
            Ok(action) => self.run(route, action, call).await,
            Err(reply) => Ok(*reply),
        };
        let mut reply = error::explained(self, answer).await;
        if route.pattern.starts_with("/v1/") {
            let settings = &self.operation.access.resolver.settings;
            let policy =
                if settings.is_enabled && settings.denies_by_default { "deny" } else { "allow" };
            reply.headers.insert(DEFAULT_POLICY, HeaderValue::from_static(policy));
        }
        let took = began.elapsed();
        let status = reply.status.as_u16();
        tracing::debug!(%method, url, %from, status, latency = ?took, "Request finished");
        measure.answered(number, &method, &reply, took);
        if let Some(service) = service {
            measure.count_service_read(number, &service, &reply);
        }
        reply
    }

    fn run(self: &Arc<Self>, route: &Route, action: &Action, mut call: Call) -> ReplyFuture {
        if call.caller.is_anonymous() {
            call.caller = self.operation.access.default_token();
        }
        let (takes_long, api) = (route.takes_long(&call), self.clone());
        let work = (action.handler)(self.clone(), call);
        if takes_long {
            Box::pin(async move { api.operation.run_long(work).await.flatten() })
        } else {
            work
        }
    }

    /// Applies `discovery_max_stale` to reads of catalog and health without a consistency mode.
    ///
    /// Source: Consul 2.1 documentation, "Consistency modes".
    fn apply_discovery_max_stale(&self, route: &Route, call: &mut Call) {
        let stale_max = self.config.limits.discovery_stale_max;
        let discovery = ["/v1/catalog", "/v1/health"];
        let is_discovery = discovery.iter().any(|prefix| route.pattern.starts_with(prefix));
        let chose = ["stale", "consistent", "leader", "max_stale"];
        if !stale_max.is_zero() && is_discovery && !chose.iter().any(|name| call.params.has(name)) {
            call.params.push("max_stale", format!("{}ms", stale_max.as_millis().max(1)));
        }
    }

    /// Redirects `/` to the UI.
    fn ui_redirect(&self, call: &Call) -> Reply {
        if self.config.ui.enabled {
            return redirect(
                StatusCode::MOVED_PERMANENTLY,
                &crate::ui::public_path(&self.config, call),
                call,
            );
        }
        Reply::text(StatusCode::OK, messages::UI_DISABLED)
    }
}

/// The headers of every answer, without invalid ones.
fn response_headers(config: &RuntimeConfig) -> Vec<(HeaderName, HeaderValue)> {
    let headers = config.http.response_headers.iter();
    headers.filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
}

/// Refuses an answer whose filter would take too long.
fn check_steps(shared: Arc<SharedAnswer>) -> Result<Arc<SharedAnswer>, HttpError> {
    match &shared.answer().body {
        Body::Catalog(CatalogBody::TooCostly) => Err(FilterError::TooCostly.into()),
        _ => Ok(shared),
    }
}

/// The number under which a shared answer keeps its JSON; the next number is its compressed form.
pub fn plain_form(view: usize, layout: Layout) -> usize {
    (view * 2 + usize::from(layout == Layout::Pretty)) * 2
}

/// Longer bodies are compressed on the threads for long work. Up to this size it takes less than a
/// millisecond.
const GZIP_HERE_BYTES_MAX: usize = 64 << 10;

const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
