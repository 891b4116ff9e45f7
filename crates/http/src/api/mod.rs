//! What handlers share: the configuration, the cluster, caches and memory budgets.

pub mod balancers;
pub(crate) mod events;
mod metrics;
pub mod operation;
pub(crate) mod relays;
pub mod reports;
mod summaries;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use serde::Serialize;
use tokio_util::task::TaskTracker;
use tribune_api::json::{Layout, to_json};
use tribune_config::RuntimeConfig;
use tribune_runtime::cluster::{Consistency, Read};
use tribune_runtime::shared::{Rows, SharedAnswer};
use tribune_runtime::{Cluster, Local};
use tribune_state::catalog::CatalogBody;
use tribune_state::filter::FilterError;
use tribune_state::query::TypedQuery;
use tribune_state::{Body, Query};

use self::events::EventRing;
use self::metrics::HttpMetrics;
use crate::api::operation::Operation;
use crate::endpoints::catalog::cached::CachedReads;
use crate::endpoints::catalog::fragments::Fragments;
use crate::error::ANSWERS_BUSY;
use crate::meta::Meta;
use crate::options::Options;
use crate::route::{Route, UI_PATTERN};
use crate::wire::body::BODIES_BYTES_MAX;
use crate::wire::memory::{MemoryBudget, Reservation, Transfer};
use crate::wire::mux::Mux;
use crate::wire::params::Params;
use crate::wire::reply;
use crate::wire::reply::{ANSWER_BYTES_FREE, ANSWER_ROOM_TIME_MAX, ANSWERS_BYTES_MAX, PackedBody};
use crate::{HttpError, Reply};

/// The data that all handlers use. A clone with another configuration shares the rest.
#[derive(Clone)]
pub struct Api {
    pub config: Arc<RuntimeConfig>,
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
    pub cluster: Arc<dyn Cluster>,
    pub events: Arc<EventRing>,
    /// The agent's own services and checks; absent on a server without them.
    pub local: Option<Local>,
    /// The log, the metrics and the reload of the running agent.
    pub operation: Operation,
    pub(crate) mux: Arc<Mux>,
    pub(crate) requests: Arc<HttpMetrics>,
    pub(crate) lingering: TaskTracker,
    /// What this node has applied, and who follows keys here.
    pub reports: Arc<crate::api::reports::Reports>,
    pub(crate) budgets: Budgets,
    pub(crate) cached: Arc<CachedReads>,
    pub(crate) fragments: Arc<Fragments>,
    pub(crate) summaries: Arc<summaries::Summaries>,
    pub(crate) relays: Arc<relays::Relays>,
}

/// The memory that clients share: for long targets, bodies and answers.
#[derive(Clone)]
pub(crate) struct Budgets {
    pub(crate) targets: Arc<MemoryBudget>,
    pub(crate) bodies: Arc<MemoryBudget>,
    pub(crate) answers: Arc<MemoryBudget>,
}

impl Api {
    pub fn new(
        routes: &'static [Route],
        config: Arc<RuntimeConfig>,
        cluster: Arc<dyn Cluster>,
        local: Option<Local>,
        operation: Operation,
    ) -> Self {
        let path = |route: &'static Route| match route.pattern {
            UI_PATTERN => config.ui.content_path.as_str(),
            pattern => pattern,
        };
        let mux = Arc::new(Mux::new(routes.iter().map(path)));
        let patterns = routes.iter().map(|route| route.pattern);
        let requests =
            HttpMetrics::new(operation.telemetry.registry(), &config.node.name, patterns).into();
        Api {
            response_headers: response_headers(&config),
            config,
            cluster,
            events: Arc::default(),
            local,
            operation,
            mux,
            requests,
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

    pub(crate) async fn ask(
        &self,
        query: Query,
        options: &Options,
    ) -> Result<Arc<SharedAnswer>, HttpError> {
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

    /// Why this agent has no leader; none if it has one.
    pub async fn why_no_leader(&self) -> Option<String> {
        let cause = self.cluster.why_no_leader().await;
        let why_alone = self.operation.pool.why_alone();
        let why_alone = why_alone.filter(|_| !self.cluster.contact().known_leader);
        match (cause, why_alone) {
            (Some(cause), Some(why_alone)) if self.config.role.server => {
                Some(format!("{cause}. Also, {why_alone}"))
            }
            // A client agent that is alone has no other cause.
            (cause, why_alone) => why_alone.or(cause),
        }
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

/// The memory budget for all requests with a long target.
const TARGETS_BYTES_MAX: usize = 64 << 20;
