//! Answers a request from the agent's memory, or else asks the cluster, other datacenters or
//! recursors. It owns no socket.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tribune_access::AgentAccess;
use tribune_config::RuntimeConfig;
use tribune_host::client_slots::ClientSlots;
use tribune_host::unix_time;
use tribune_runtime::cluster::{ClusterError, Consistency, NoMemory, Read};
use tribune_runtime::federation::or_anonymous;
use tribune_runtime::metrics::{Counter, Registry, Sample};
use tribune_runtime::server_call::{CallOutcome, ServerCall};
use tribune_runtime::shared::SharedAnswer;
use tribune_runtime::{Cluster, Federation};
use tribune_state::prepared_query::execute::{Execute, Execution};
use tribune_state::{Body, Query};

use super::record_sets::RecordSets;
use super::wire::TYPE_PTR;
use super::zones::CallerZones;
use super::{
    Forward, Forwarder, Response, Scope, Shuffler, Source, Transport, all_datacenters, respond,
};

/// Connections at once. A further one closes the oldest of the client that has most.
const CONNECTIONS_MAX: usize = 512;
/// Requests at once that wait for the cluster. At the limit, the client with most of them gets no
/// answer to the oldest.
const ASKS_MAX: usize = 512;
/// How long a request may wait for the cluster. Resolvers ask again after this time.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);

/// What all listeners share.
#[derive(Clone)]
pub struct Responder {
    cluster: Arc<dyn Cluster>,
    pub federation: Option<Arc<Federation>>,
    access: Arc<AgentAccess>,
    /// The configuration in force.
    config: watch::Receiver<Arc<RuntimeConfig>>,
    forwarder: Arc<Forwarder>,
    zones: Arc<CallerZones>,
    /// The connections of all listeners.
    pub connections: Arc<ClientSlots>,
    /// The requests of all listeners that wait for the cluster.
    asks: Arc<ClientSlots>,
    /// Those that may wait for other datacenters.
    remote_asks: Arc<ClientSlots>,
    name_times: Sample,
    pointer_times: Sample,
    stale_answers: Counter,
}

impl Responder {
    /// Answers from the agent's memory if possible, and counts answers in the registry.
    ///
    /// Source: Consul 2.1 documentation, "Agent telemetry reference".
    pub fn new(
        cluster: Arc<dyn Cluster>,
        access: Arc<AgentAccess>,
        config: watch::Receiver<Arc<RuntimeConfig>>,
        registry: &Registry,
    ) -> Responder {
        let node = config.borrow().node.name.clone();
        Responder {
            cluster,
            federation: None,
            access,
            config,
            forwarder: Arc::default(),
            zones: Arc::default(),
            connections: ClientSlots::new(CONNECTIONS_MAX, Duration::ZERO),
            asks: ClientSlots::new(ASKS_MAX, Duration::ZERO),
            remote_asks: ClientSlots::new(ASKS_MAX, Duration::ZERO),
            name_times: registry.sample("dns.domain_query", vec![("node", node.clone())]),
            pointer_times: registry.sample("dns.ptr_query", vec![("node", node)]),
            stale_answers: registry.counter("dns.stale_queries", Vec::new()),
        }
    }

    pub fn source(&self) -> Source {
        let contact = self.cluster.contact();
        let config = self.config.borrow().clone();
        let is_stale = !contact.known_leader;
        let is_too_old = is_stale
            && (!config.dns.allow_stale
                || Duration::from_millis(contact.last_contact_ms) > config.dns.stale_max);
        let unix_s = u32::try_from(unix_time().as_secs()).unwrap_or(u32::MAX);
        let caller = self.access.dns_token();
        let (memory, asked) = (self.cluster.memory(&caller), Vec::new());
        let scope = if self.federation.is_some() { Scope::All } else { Scope::Home };
        Source {
            memory,
            caller,
            asked,
            executed: None,
            unanswered: BTreeSet::new(),
            client: None,
            zones: self.zones.clone(),
            is_stale,
            is_too_old,
            config,
            scope,
            unix_s,
        }
    }

    /// Where the rows of another datacenter come from, and a source without data for it.
    async fn remote(&self, name: String) -> (Origin, Source) {
        let home = Source { scope: Scope::Home, ..self.source() };
        let Some(federation) = &self.federation else { return (Origin::Unreachable, home) };
        let origin = match federation.cluster(&name).await {
            Ok(cluster) => Origin::One(cluster),
            Err(_) if name == all_datacenters::LABEL => Origin::All(federation.clone()),
            Err(ClusterError::NoPathToDatacenter) => return (Origin::Unreachable, home),
            Err(_) => Origin::Unreachable,
        };
        let mut config = RuntimeConfig::clone(&home.config);
        config.node.datacenter = name;
        let (memory, config, scope) = (Arc::new(NoMemory), config.into(), Scope::Remote);
        (origin, Source { memory, config, scope, is_stale: false, is_too_old: false, ..home })
    }

    pub fn answer(
        &self,
        request: &[u8],
        transport: Transport,
        source: &Source,
        shuffler: &mut Shuffler,
        sets: Option<&mut RecordSets>,
    ) -> Response {
        let began = Instant::now();
        let (qtype, response) = respond(request, transport, source, shuffler, sets);
        if let Some(qtype) = qtype {
            let times = if qtype == TYPE_PTR { &self.pointer_times } else { &self.name_times };
            times.record_time(began.elapsed());
            if source.is_stale {
                self.stale_answers.incr();
            }
        }
        response
    }

    /// The answer to a request whose first response was not an answer; none if nothing is to be
    /// sent.
    pub async fn answer_later(&self, request: UnansweredRequest) -> Option<Vec<u8>> {
        let client = request.client;
        let response = match request.response {
            Response::Missing(_) | Response::Elsewhere(_) | Response::Execute(_) => {
                self.ask_cluster(request).await?
            }
            response => response,
        };
        match response {
            Response::Answer(bytes) => Some(bytes),
            Response::Forward(forward) => Some(self.forward(client, *forward).await),
            _ => None,
        }
    }

    /// Asks the cluster until its answers are sufficient for a response.
    async fn ask_cluster(&self, request: UnansweredRequest) -> Option<Response> {
        let UnansweredRequest { bytes, transport, client, mut response, mut shuffler } = request;
        // A silent datacenter must not take the places of this one.
        let is_remote = matches!(response, Response::Elsewhere(_) | Response::Execute(_));
        let slots = if is_remote { &self.remote_asks } else { &self.asks };
        let slot = slots.take(client, CancellationToken::new());
        let until = tokio::time::Instant::now() + ASK_TIME_MAX;
        let work = async {
            let (mut origin, mut remote) = (Origin::One(self.cluster.clone()), None);
            if let Response::Elsewhere(name) = response {
                let source;
                (origin, source) = self.remote(name).await;
                response = self.answer(&bytes, transport, &source, &mut shuffler, None);
                remote = Some(source);
            }
            let (mut asked, mut executed, mut unanswered) = (Vec::new(), None, BTreeSet::new());
            loop {
                match response {
                    Response::Execute(request) => {
                        let request =
                            Execute { client: request.client.or(Some(client)), ..*request };
                        let result =
                            timeout_at(until, self.execute(&origin, request, remote.is_some()))
                                .await;
                        executed = Some(result.unwrap_or(Err(ClusterError::NoLeader)));
                    }
                    Response::Missing(query) => {
                        let answer = timeout_at(until, self.ask(&origin, &query, remote.as_ref()));
                        let (body, missing) = answer.await.unwrap_or_default();
                        unanswered.extend(missing);
                        asked.push((*query, body));
                    }
                    response => return response,
                }
                let (base, client) =
                    (remote.clone().unwrap_or_else(|| self.source()), Some(client));
                let source = Source { asked, executed, unanswered, client, ..base };
                response = self.answer(&bytes, transport, &source, &mut shuffler, None);
                Source { asked, executed, unanswered, .. } = source;
            }
        };
        slot.ended.run_until_cancelled(work).await
    }

    /// The rows of a query, and the datacenters that are missing from them.
    async fn ask(
        &self,
        origin: &Origin,
        query: &Query,
        remote: Option<&Source>,
    ) -> (Option<Body>, Vec<String>) {
        let cluster = match origin {
            Origin::One(cluster) => cluster,
            Origin::All(all) => return all_datacenters::ask(all, &self.source(), query).await,
            Origin::Unreachable => return Default::default(),
        };
        let (ask, caller) =
            (|caller| cluster.ask(query.clone(), Read::stale(&caller)), self.access.dns_token());
        let answer = match remote {
            None => ask(caller).await,
            Some(it) if it.config.node.uses_wan_addresses => {
                or_anonymous(&caller, ask).await.map(SharedAnswer::with_wan_addresses)
            }
            Some(_) => or_anonymous(&caller, ask).await,
        };
        (answer.ok().map(|shared| shared.answer().body.clone()), Vec::new())
    }

    /// Lets a server run a prepared query.
    async fn execute(
        &self,
        origin: &Origin,
        request: Execute,
        is_remote: bool,
    ) -> Result<Arc<Execution>, ClusterError> {
        let cluster = match origin {
            Origin::One(cluster) => cluster,
            // A query belongs to one datacenter.
            Origin::All(_) => return Ok(Arc::default()),
            Origin::Unreachable => return Err(ClusterError::NoLeader),
        };
        let config = self.config.borrow().clone();
        let request = Execute {
            agent: config.node.name.as_str().into(),
            agent_datacenter: config.node.datacenter.clone(),
            uses_wan_addresses: config.node.uses_wan_addresses,
            client: request.client.map(|address| address.to_canonical()),
            ..request
        };
        let mode = if config.dns.allow_stale { Consistency::Stale } else { Consistency::Default };
        let call = ServerCall::Execute(request.into(), mode);
        let (ask, caller) = (|caller| cluster.call(call.clone(), caller), self.access.dns_token());
        let outcome = if is_remote { or_anonymous(&caller, ask).await } else { ask(caller).await };
        match outcome {
            Ok(CallOutcome::Executed(Ok(found))) => Ok(found.into()),
            // A server of an earlier version has no prepared queries.
            Ok(_) | Err(ClusterError::UnknownRequest) => Ok(Arc::default()),
            Err(error) => Err(error),
        }
    }

    async fn forward(&self, client: IpAddr, forward: Forward) -> Vec<u8> {
        let config = self.config.borrow().clone();
        self.forwarder.answer(client, forward, &config).await
    }
}

/// A request that needs the cluster or recursors.
pub struct UnansweredRequest {
    pub bytes: Vec<u8>,
    pub transport: Transport,
    pub client: IpAddr,
    /// The first response.
    pub response: Response,
    pub shuffler: Shuffler,
}

/// Who has the rows of a request.
enum Origin {
    One(Arc<dyn Cluster>),
    All(Arc<Federation>),
    /// The datacenter is unknown, or nobody can say.
    Unreachable,
}
