//! `/v1/catalog/`: registered nodes and services, and the [`Read`] that the health endpoints also
//! use. A handler starts a `Read` from the request's parameters, and ends it with `list` or `one`.
//!
//! Identical queries share one result, which caches its JSON. Endpoints encode the same result in
//! different ways, so each passes the number of the cache *slot* for its encoding.
//!
//! Invariant: every response carries the headers that describe its consistency and caching.

pub mod register;

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::catalog::{NodeServiceList, NodeServices};
use tribune_api::json::Layout;
use tribune_api::messages;
use tribune_cluster::Consistency;
use tribune_cluster::shared_answer::{FORMS, SharedAnswer};
use tribune_http_api::api::cached_reads::Cached;
use tribune_http_api::api::fragments;
use tribune_http_api::api::fragments::Piece;
use tribune_http_api::error::ANSWERS_BUSY;
use tribune_http_api::filter::filter;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, convert, lookup_outcomes, options};
use tribune_http_server::Reply;
use tribune_http_server::encode::{encode, encode_with, plain_form};
use tribune_http_server::memory::Transfer;
use tribune_http_server::reply::ANSWER_BYTES_FREE;
use tribune_operations::catalog::limit_tags;
use tribune_ordering::CollectOrdered as _;
use tribune_state::acl::Resource;
use tribune_state::catalog::{Catalog, CatalogQuery, ServiceRead, ServiceRow};
use tribune_state::feed::FeedTopic;
use tribune_state::filter::{Model, NODE, NODE_SERVICE, SERVICE_NODE};
use tribune_state::query::{self, TypedQuery};
use tribune_state::{Body, NodeName, Query, ServiceName};

pub use self::register::{deregister, register};

/// A query result caches its JSON in numbered slots, one for each way of presenting it. This slot
/// is for most catalog endpoints.
const CATALOG_SLOT: usize = 0;
/// The cache slot for the JSON of the health endpoints, which encode the same query result
/// differently from the catalog endpoints.
pub const HEALTH_SLOT: usize = 1;
/// A query result caches its JSON in numbered slots. This slot is for a node's services as a list
/// instead of a map. `HEALTH_SLOT` has the same number, which is safe because the health endpoints
/// never query a node's services.
const LIST_SLOT: usize = 1;
/// A number past the last of a query result's cache slots, which turns the caching of its JSON off.
const NO_SLOT: usize = FORMS;

/// The smallest step in which memory is reserved for a growing list.
const RESERVED_BYTES_MIN: usize = 1 << 20;

/// During an outage, a client agent can answer from its own cache, or from the cache of an agent
/// with `keeper = true`. This text is added to the "no leader" error if neither has the service.
const NO_COPY: &str = "this agent has no copy of the service for this token, and got none from an \
    agent with keeper = true";

/// The value of `near` that stands for this agent.
const OWN_NODE: &str = "_agent";

// The query parameters that each kind of endpoint supports.
const NODES: ReadSpec = ReadSpec {
    filter: Some(&NODE),
    node_meta: true,
    near: true,
};
const SERVICES: ReadSpec = ReadSpec {
    filter: Some(&SERVICE_NODE),
    node_meta: true,
    near: false,
};
const INSTANCES: ReadSpec = ReadSpec {
    filter: Some(&SERVICE_NODE),
    node_meta: true,
    near: true,
};
const OF_NODE: ReadSpec = ReadSpec {
    filter: Some(&NODE_SERVICE),
    node_meta: false,
    near: false,
};

/// Lists the known datacenters: this one first, and then the others by distance.
pub async fn datacenters(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let revalidates = options::cached_age_max(&call.headers)?.is_some_and(|max| max.is_zero());
    let cache_header = if api.config.http.use_cache && call.params.has("cached") {
        api.caches.reads.note(&"datacenters", revalidates)
    } else {
        Cached::No
    };
    let names = api.datacenter_names().await;
    let age_s = 0;
    Ok(cache_header.put(Reply::json(&names, api.layout(&call.params)), age_s))
}

pub async fn nodes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::nodes(), NODES)?;
    read.list(CATALOG_SLOT, Piece::Node).await
}

pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::services(), SERVICES)?.from_agent_view();
    let render = |found: &BTreeMap<ServiceName, Vec<String>>| -> BTreeMap<String, Vec<String>> {
        found
            .iter()
            .map(|(name, tags)| (name.to_string(), tags.clone()))
            .collect_map()
    };
    read.one(CATALOG_SLOT, render).await
}

pub async fn service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let connect = false;
    instances(&api, &call, connect).await
}

/// Lists the instances through which a service is reached in the mesh.
pub async fn connect(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // A caller who may not read the service must not learn about its proxies either.
    let permissions = api
        .cluster
        .permissions(call.caller.clone(), Consistency::Stale)
        .await?;
    let names_service = !call.rest.is_empty();
    if names_service && !permissions.allows(Resource::Service.read(&*call.rest_text())) {
        let effective = Some(Options::parse(&call, &api.config)?.read.consistency);
        let empty_list = Reply::json(&[(); 0], api.layout(&call.params));
        let meta = Meta {
            effective,
            ..Meta::unread()
        };
        return Ok(meta.put(empty_list));
    }
    let connect = true;
    instances(&api, &call, connect).await
}

/// Lists the instances of the service in the path, or its mesh endpoints if `connect` is true.
async fn instances(api: &Arc<Api>, call: &Call, connect: bool) -> Result<Reply, HttpError> {
    let what = query::instances(service_read(call, connect)?);
    let read = Read::begin(api, call, what, INSTANCES)?.from_agent_view();
    read.list(CATALOG_SLOT, Piece::Service).await
}

/// The tags that the request requires.
///
/// # Errors
/// 400 if there are too many tags.
pub fn tags_of(call: &Call) -> Result<Vec<String>, HttpError> {
    limit_tags(call.params.all("tag").map(str::to_owned).collect())
}

/// The query for the instances that a path and its tags select.
///
/// # Errors
/// 400 if the service name is missing, or if there are too many tags.
pub fn service_read(call: &Call, connect: bool) -> Result<ServiceRead, HttpError> {
    let service = call.rest_or(messages::MISSING_SERVICE_NAME)?;
    Ok(ServiceRead {
        service: service.into(),
        tags: tags_of(call)?,
        passing: false,
        connect,
    })
}

pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::node(node_name(&call)?), OF_NODE)?;
    let render = |found: &query::NodeServices| -> Option<NodeServices> {
        let (node, services) = found.as_ref()?;
        let by_id = |row: &Arc<ServiceRow>| (row.id.to_string(), convert::service(row));
        Some(NodeServices {
            node: Some(node.as_ref().into()),
            services: Some(services.iter().map(by_id).collect_map()),
        })
    };
    read.one(CATALOG_SLOT, render).await
}

pub async fn node_services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::node(node_name(&call)?), OF_NODE)?;
    let is_filtered = read.query.filter.is_some();
    let render = |found: &query::NodeServices| -> NodeServiceList {
        let Some((node, services)) = found else {
            return NodeServiceList::default();
        };
        let listed: Vec<_> = services.iter().map(|row| convert::service(row)).collect();
        // With a filter, an empty list is `[]`, not `null`. Source: Consul's behaviour, as recorded
        // in transcripts/random/catalog9, catalog10.
        let services = (is_filtered || !listed.is_empty()).then_some(listed);
        NodeServiceList {
            node: Some(node.as_ref().into()),
            services,
        }
    };
    read.one(LIST_SLOT, render).await
}

fn node_name(call: &Call) -> Result<NodeName, HttpError> {
    Ok(NodeName::from(call.rest_or(messages::MISSING_NODE_NAME)?))
}

/// The query parameters that an endpoint supports. As in Consul, it ignores the others.
#[derive(Clone, Copy)]
pub struct ReadSpec {
    /// The fields that the `filter` parameter can select, or `None` if the endpoint ignores it.
    pub filter: Option<&'static Model>,
    /// True if the endpoint selects nodes by the `node-meta` parameter.
    pub node_meta: bool,
    /// True if the endpoint sorts by the distance from the node in the `near` parameter.
    pub near: bool,
}

impl ReadSpec {
    /// Builds the catalog query for `what`, with the parameters that the endpoint supports.
    fn query(
        self,
        api: &Api,
        call: &Call,
        options: &Options,
        what: Catalog,
    ) -> Result<CatalogQuery, HttpError> {
        // A request for a known datacenter has already been given the `api` of that datacenter. So
        // if `?dc=` still names another one, that datacenter is unknown.
        //
        // Source: Consul's behaviour, as recorded in transcripts/catalog/basic and random/query7,
        // for the headers of these errors.
        if options.read.datacenter.is_some() {
            return Err(HttpError::rejected(messages::NO_PATH_TO_DATACENTER).with_meta());
        }
        let filter = self.filter.map(|model| filter(call, model)).transpose();
        // As in Consul, a filter error has the headers of a read, such as `X-Consul-Index`, only if
        // its status is 500.
        let filter = filter.map_err(|error| HttpError {
            has_meta: error.status == StatusCode::INTERNAL_SERVER_ERROR,
            ..error
        })?;
        // Cluster peering is not supported, so a read from a peer finds nothing.
        let has_peer = !call.params.get("peer").is_empty();
        let mut query = CatalogQuery::from(if has_peer { Catalog::Nothing } else { what });
        query.filter = filter.flatten();
        if self.node_meta {
            query.node_meta = convert::node_meta(call.params.all("node-meta"));
        }
        query.near = match call.params.get("near") {
            "" => None,
            _ if !self.near => None,
            OWN_NODE => Some(api.config.node.name.as_str().into()),
            name => Some(name.into()),
        };
        Ok(query)
    }
}

/// One read of the catalog or of health, from its parameters to its reply.
pub struct Read<'a, T> {
    api: &'a Arc<Api>,
    call: &'a Call,
    pub options: Options,
    pub query: CatalogQuery,
    /// Extracts the rows from the body of an answer, if they have the expected type.
    rows: fn(&Body) -> Option<&T>,
    /// True if Consul would answer this request from its streaming cache. Tribune imitates only the
    /// headers of such an answer, such as `X-Consul-Query-Backend: streaming`.
    pub is_streamed: bool,
    /// The value of the response header `X-Cache`, if any. It imitates Consul: a `?cached` request
    /// is normally reported as a hit if the agent has seen the same request before. It does not
    /// affect where the data comes from.
    cache_header: Cached,
    /// True if the response carries the header that reports the effective consistency mode.
    has_mode: bool,
    spec: ReadSpec,
}

impl<'a, T: Default> Read<'a, T> {
    /// Prepares a read by parsing the query parameters of a call.
    ///
    /// # Errors
    /// 400 for an invalid parameter. 500, with the query metadata headers, for a rejected filter or
    /// an unknown datacenter.
    pub fn begin(
        api: &'a Arc<Api>,
        call: &'a Call,
        TypedQuery { query: what, rows }: TypedQuery<T, Catalog>,
        spec: ReadSpec,
    ) -> Result<Self, HttpError> {
        let options = Options::parse(call, &api.config)?;
        let query = spec.query(api, call, &options, what)?;
        Ok(Read {
            api,
            call,
            options,
            query,
            rows,
            is_streamed: false,
            cache_header: Cached::No,
            has_mode: true,
            spec,
        })
    }

    /// Makes the response to a `?cached` request include the `X-Cache` and `Age` headers. Call this
    /// for the endpoints that a Consul agent can answer from its local cache. This method affects
    /// only the headers, and not where the data comes from.
    #[must_use]
    pub fn from_agent_view(mut self) -> Self {
        if self.options.cached {
            // The name of the filter model tells apart endpoints that run the same query.
            let cache_key = (
                self.spec.filter.map(|model| model.name),
                &self.query,
                &self.call.caller,
            );
            // For `/v1/health/service/`, Consul reports a cache hit even if the client's
            // `Cache-Control` asks for revalidation. Tribune does so for all of these endpoints.
            let revalidates = false;
            self.cache_header = self.api.caches.reads.note(&cache_key, revalidates);
        }
        self
    }

    /// Omits the response header that reports the effective consistency mode.
    #[must_use]
    pub fn without_mode(self) -> Self {
        Read {
            has_mode: false,
            ..self
        }
    }

    /// Runs this request's catalog query, and responds with a JSON list of the rows. Identical
    /// queries share one result, so the JSON is reused if another request has already encoded it.
    pub async fn list<R: Clone>(
        self,
        slot: usize,
        to_piece: fn(R) -> Piece,
    ) -> Result<Reply, HttpError>
    where
        T: AsRef<[R]>,
    {
        let shared = ask(self.api, &self.query, &self.options).await?;
        if let Some(service) = unfiltered_service_name(&self.query) {
            let is_empty = self.with_rows(&shared, |rows| rows.as_ref().is_empty());
            // An empty result does not count as a failure for a blocking query, which may only be
            // waiting for the service to appear.
            let is_blocking = self.options.read.wait.is_some();
            if !is_empty {
                lookup_outcomes::count_found(self.api, service);
            } else if !is_blocking {
                Box::pin(lookup_outcomes::count_empty(self.api, self.call, service)).await;
            }
        }

        let slot = self.cache_slot(slot);
        let layout = self.api.layout(&self.call.params);
        // Collect the rows for encoding only if their JSON is not cached yet. Cached JSON is never
        // dropped from a query result, so it will still be there when the reply is built.
        let has_cached_json = shared.is_encoded(plain_form(slot, layout));
        let pieces_to_encode = if has_cached_json {
            Vec::new()
        } else {
            self.with_rows(&shared, |rows| {
                rows.as_ref().iter().cloned().map(to_piece).collect()
            })
        };
        let list = List {
            shared: shared.clone(),
            slot,
            layout,
            pieces: pieces_to_encode,
        };
        let reply = list.reply(self.api, &self.call.transfer).await?;
        Ok(self.finish(&shared, reply))
    }

    /// Runs the query, and responds with the JSON of the value that `render` builds from its rows.
    pub async fn one<J: serde::Serialize>(
        self,
        slot: usize,
        render: impl FnOnce(&T) -> J,
    ) -> Result<Reply, HttpError> {
        let shared = ask(self.api, &self.query, &self.options).await?;
        let slot = self.cache_slot(slot);
        let layout = self.api.layout(&self.call.params);
        let reply = encode(&shared, slot, layout, || self.with_rows(&shared, render));
        Ok(self.finish(&shared, reply))
    }

    /// Calls `then` with the rows of the query result, or with `T::default()` if it has none. A
    /// request with `?peer` gets no rows, because cluster peering is not supported.
    fn with_rows<U>(&self, shared: &SharedAnswer, then: impl FnOnce(&T) -> U) -> U {
        match (self.rows)(&shared.answer().body) {
            Some(rows) => then(rows),
            None => then(&T::default()),
        }
    }

    /// Returns the cache slot for this request's JSON, which is normally the endpoint's `slot`.
    /// With `?peer`, every endpoint runs the same empty query, so caching is turned off to keep
    /// them from getting each other's JSON.
    fn cache_slot(&self, slot: usize) -> usize {
        if self.query.what == Catalog::Nothing {
            NO_SLOT
        } else {
            slot
        }
    }

    /// Adds the headers that describe the answer's index, consistency and caching.
    fn finish(&self, shared: &SharedAnswer, reply: Reply) -> Reply {
        let effective = self.has_mode.then_some(self.options.read.consistency);
        let meta = self.api.meta(shared, &self.options);
        let meta = Meta {
            effective,
            is_streamed: self.is_streamed,
            ..meta
        };
        // With a leader, the data counts as current. Without one, it is as old as the last contact.
        let age_s = if meta.known_leader {
            0
        } else {
            meta.last_contact_ms / 1000
        };
        self.cache_header.put(meta.put(reply), age_s)
    }
}

/// Returns the service whose instances `query` asks for, unless it selects only a part of them.
fn unfiltered_service_name(query: &CatalogQuery) -> Option<&str> {
    let Catalog::Service(read) = &query.what else {
        return None;
    };
    let is_narrowed =
        !read.tags.is_empty() || !query.node_meta.is_empty() || query.filter.is_some();
    (!is_narrowed && !read.connect).then_some(read.service.as_str())
}

/// Runs a catalog query.
///
/// While there is no leader, a client agent can still answer a `?stale` or `?cached` query for a
/// service from its cache. If such a query fails with "no leader" anyway, this extends the error
/// message to explain that the service was not in the cache.
async fn ask(
    api: &Api,
    query: &CatalogQuery,
    options: &Options,
) -> Result<Arc<SharedAnswer>, HttpError> {
    let mut error = match api.ask(Query::Catalog(query.clone()), options).await {
        Ok(answer) => return Ok(answer),
        Err(error) => error.with_meta(),
    };
    // `is_cached` is true for `?cached`, unless the client's `Cache-Control` forbids cached data.
    let accepts_copy = options.read.is_cached || options.read.consistency == Consistency::Stale;
    let topic = FeedTopic::of(&Query::Catalog(query.clone()));
    let is_of_service = matches!(topic, Some(FeedTopic::Service(_)));
    let is_for_other_datacenter = api.membership.is_remote;
    let can_store_copies = !api.config.role.server && !is_for_other_datacenter;
    if error.lacks_leader && accepts_copy && is_of_service && can_store_copies {
        // Clear `lacks_leader`, or the HTTP dispatcher would replace the fuller message below with
        // its own explanation.
        error.lacks_leader = false;
        let causes = match api.why_no_leader().await {
            Some(cause) => format!("{cause}. Also, {NO_COPY}"),
            None => NO_COPY.to_owned(),
        };
        error.text = messages::no_leader(&causes).into();
    }
    Err(error)
}

/// The result of a catalog query, ready to be encoded as a JSON list for the HTTP response.
struct List {
    shared: Arc<SharedAnswer>,
    slot: usize,
    layout: Layout,
    /// The items to encode. Empty if `shared` has already cached their JSON in this format.
    pieces: Vec<Piece>,
}

impl List {
    /// Encodes the list as a JSON response. A long list is encoded on a separate runtime, so that
    /// it does not hold up other requests.
    async fn reply(self, api: &Arc<Api>, transfer: &Arc<Transfer>) -> Result<Reply, HttpError> {
        if fragments::is_quick(&self.pieces) {
            return self.encode(api, transfer);
        }
        let task_api = api.clone();
        let transfer = transfer.clone();
        api.long_work
            .run(async move { self.encode(&task_api, &transfer) })
            .await?
    }

    fn encode(self, api: &Api, transfer: &Arc<Transfer>) -> Result<Reply, HttpError> {
        let List {
            shared,
            slot,
            layout,
            pieces,
        } = self;
        encode_with(&shared, slot, layout, || {
            // The size of the JSON is not known in advance, so memory is reserved as it grows.
            let mut reservation = None;
            let mut reserved_bytes = ANSWER_BYTES_FREE;
            // Returns false if there is not enough memory for JSON of `bytes` in total.
            let mut try_reserve = |bytes: usize| {
                if bytes <= reserved_bytes {
                    return true;
                }
                reserved_bytes = bytes.next_multiple_of(RESERVED_BYTES_MIN);
                let new_reservation = || api.budgets.answer_reservation(transfer);
                reservation
                    .get_or_insert_with(new_reservation)
                    .grow_to(reserved_bytes)
            };
            // Caching the JSON of each row helps only if the same rows are used again. An answer
            // that came from a remote server consists of new rows every time.
            let is_from_own_state = shared.contact().is_none();
            let should_cache = is_from_own_state && pieces.len() >= fragments::PIECES_MIN;
            let list = api
                .caches
                .fragments
                .list(pieces, layout, should_cache, &mut try_reserve);
            list.map(|list| (list, reservation))
                .ok_or_else(|| HttpError::busy(ANSWERS_BUSY))
        })
    }
}
