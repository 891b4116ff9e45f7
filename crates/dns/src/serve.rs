//! The sockets of the DNS responder. It does not interpret packets.
//!
//! A bad packet or connection does not disturb others. Packets that wait together are answered from
//! the same data. A client agent may lack the data of an answer. Then it asks the cluster, and
//! other packets do not wait.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use tribune_access::AgentAccess;
use tribune_config::RuntimeConfig;
use tribune_host::client_slots::ClientSlots;
use tribune_host::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_host::{Failure, unix_time};
use tribune_runtime::cluster::{ClusterError, Consistency, NoMemory, Read};
use tribune_runtime::entropy::random_u64;
use tribune_runtime::federation::or_anonymous;
use tribune_runtime::metrics::{Counter, Registry, Sample};
use tribune_runtime::server_call::{CallOutcome, ServerCall};
use tribune_runtime::shared::SharedAnswer;
use tribune_runtime::{Cluster, Federation};
use tribune_state::prepared_query::execute::{Execute, Execution};

use super::record_sets::RecordSets;
use super::udp::AnsweringSocket;
use super::wire::TYPE_PTR;
use super::{Forward, Forwarder, Response, Scope, Shuffler, Source, Transport, names, respond};

/// Requests are short: longer ones are malformed.
const REQUEST_BYTES_MAX: usize = 4_096;
/// How many waiting packets one system call takes. The first answer waits for the last one.
const BATCH_MAX: usize = 16;
/// After so many batches, other tasks get their turn.
const BATCHES_PER_TURN: usize = 8;
/// Connections at once. A further one closes the oldest of the client that has most.
const CONNECTIONS_MAX: usize = 512;
/// How long a connection may stay silent, or take to accept an answer.
const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(8);
/// Requests of one connection that wait for the cluster or recursors at a time, and answers that
/// wait to be sent; at this limit the agent stops reading from the connection.
const PIPELINED_MAX: usize = 16;
/// Requests at once that wait for the cluster. At the limit, the client with most of them gets no
/// answer to the oldest.
const ASKS_MAX: usize = 512;
/// How long a request may wait for the cluster. Resolvers ask again after this time.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);
/// A pause after a socket's error, so that a lasting one does not keep a core busy.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Listens on every address of the configuration. The tasks answer until the shutdown, with the
/// configuration that was sent last, on threads that do nothing else.
///
/// # Errors
/// At the first address that cannot be listened on.
pub async fn open(
    config: Arc<RuntimeConfig>,
    (cluster, federation): (Arc<dyn Cluster>, Arc<Federation>),
    access: Arc<AgentAccess>,
    registry: &Registry,
    shutdown: &CancellationToken,
    (threads, tasks): (&Handle, &mut JoinSet<()>),
) -> Result<watch::Sender<Arc<RuntimeConfig>>, Failure> {
    names::warn_of_node(&config.node.name);
    let (sender, receiver) = watch::channel(config.clone());
    let responder = Responder::new(cluster, access, receiver, registry);
    let responder = Responder { federation: Some(federation), ..responder };
    for address in &config.network.dns {
        // The threads that open a socket also wait for it.
        let open = async || threads.spawn(bind(*address)).await.map_err(io::Error::other)?;
        let sockets = open_at_start(address, "DNS", ENDING_TIME_MAX, open).await;
        let sockets = sockets.map_err(cannot_listen(address, "DNS"))?;
        tasks.spawn_on(responder.clone().serve(sockets, random_u64(), shutdown.clone()), threads);
    }
    Ok(sender)
}

/// Binds an address for UDP and TCP. Port 0 takes one that is free for both.
pub async fn bind(address: SocketAddr) -> io::Result<(Arc<AnsweringSocket>, TcpListener)> {
    let tcp = TcpListener::bind(address).await?;
    let udp = AnsweringSocket::bind(tcp.local_addr()?).await?;
    Ok((Arc::new(udp), tcp))
}

/// What all listeners share.
#[derive(Clone)]
pub struct Responder {
    cluster: Arc<dyn Cluster>,
    federation: Option<Arc<Federation>>,
    access: Arc<AgentAccess>,
    /// The configuration in force.
    config: watch::Receiver<Arc<RuntimeConfig>>,
    forwarder: Arc<Forwarder>,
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
            connections: ClientSlots::new(CONNECTIONS_MAX, Duration::ZERO),
            asks: ClientSlots::new(ASKS_MAX, Duration::ZERO),
            remote_asks: ClientSlots::new(ASKS_MAX, Duration::ZERO),
            name_times: registry.sample("dns.domain_query", vec![("node", node.clone())]),
            pointer_times: registry.sample("dns.ptr_query", vec![("node", node)]),
            stale_answers: registry.counter("dns.stale_queries", Vec::new()),
        }
    }

    /// Answers until the shutdown; the seed decides the order of instances.
    pub async fn serve(
        self,
        (udp, tcp): (Arc<AnsweringSocket>, TcpListener),
        seed: u64,
        shutdown: CancellationToken,
    ) {
        let work =
            async { tokio::join!(serve_udp(&udp, &self, seed), serve_tcp(&tcp, &self, seed)) };
        shutdown.run_until_cancelled(work).await;
    }

    fn source(&self) -> Source {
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
            is_stale,
            is_too_old,
            config,
            scope,
            unix_s,
        }
    }

    /// The servers of another datacenter, and a source without data for it. No servers if it is
    /// unknown, or nobody can say.
    async fn remote(&self, name: String) -> (Option<Arc<dyn Cluster>>, Source) {
        let home = Source { scope: Scope::Home, ..self.source() };
        let Some(federation) = &self.federation else { return (None, home) };
        let cluster = match federation.cluster(&name).await {
            Err(ClusterError::NoPathToDatacenter) => return (None, home),
            cluster => cluster.ok(),
        };
        let mut config = RuntimeConfig::clone(&home.config);
        config.node.datacenter = name;
        let (memory, config, scope) = (Arc::new(NoMemory), config.into(), Scope::Remote);
        (cluster, Source { memory, config, scope, is_stale: false, is_too_old: false, ..home })
    }

    fn answer(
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
    async fn answer_later(&self, request: UnansweredRequest) -> Option<Vec<u8>> {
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
        let mut asked = Vec::new();
        let work = async {
            let (mut cluster, mut remote) = (Some(self.cluster.clone()), None);
            if let Response::Elsewhere(name) = response {
                let source;
                (cluster, source) = self.remote(name).await;
                response = self.answer(&bytes, transport, &source, &mut shuffler, None);
                remote = Some(source);
            }
            let mut executed = None;
            if let Response::Execute(request) = response {
                let request = Execute { client: request.client.or(Some(client)), ..*request };
                let result = timeout_at(until, self.execute(cluster.as_deref(), request)).await;
                executed = Some(result.unwrap_or(Err(ClusterError::NoLeader)));
                let base = remote.clone().unwrap_or_else(|| self.source());
                let source = Source { executed: executed.clone(), ..base };
                response = self.answer(&bytes, transport, &source, &mut shuffler, None);
            }
            while let Response::Missing(query) = response {
                let ask = async {
                    let (cluster, caller) = (cluster.as_ref()?, self.access.dns_token());
                    let ask = |caller| cluster.ask((*query).clone(), Read::stale(&caller));
                    if remote.is_some() {
                        or_anonymous(&caller, ask).await
                    } else {
                        ask(caller).await
                    }
                    .ok()
                };
                let mut answer = timeout_at(until, ask).await.ok().flatten();
                if remote.as_ref().is_some_and(|it| it.config.node.uses_wan_addresses) {
                    answer = answer.map(SharedAnswer::with_wan_addresses);
                }
                asked.push((*query, answer.map(|shared| shared.answer().body.clone())));
                let base = remote.clone().unwrap_or_else(|| self.source());
                let source = Source { asked, executed: executed.clone(), ..base };
                response = self.answer(&bytes, transport, &source, &mut shuffler, None);
                asked = source.asked;
            }
            response
        };
        slot.ended.run_until_cancelled(work).await
    }

    /// Lets a server run a prepared query.
    async fn execute(
        &self,
        cluster: Option<&dyn Cluster>,
        request: Execute,
    ) -> Result<Arc<Execution>, ClusterError> {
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
        match cluster.ok_or(ClusterError::NoLeader)?.call(call, self.access.dns_token()).await {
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
struct UnansweredRequest {
    bytes: Vec<u8>,
    transport: Transport,
    client: IpAddr,
    /// The first response.
    response: Response,
    shuffler: Shuffler,
}

async fn serve_udp(socket: &Arc<AnsweringSocket>, responder: &Responder, seed: u64) {
    let mut shuffler = Shuffler::new(seed);
    let mut unanswered = JoinSet::new();
    let mut buffers = vec![[0_u8; REQUEST_BYTES_MAX]; BATCH_MAX];
    let (mut sets, mut answers) = (RecordSets::default(), Vec::new());
    for batch in (0..BATCHES_PER_TURN).cycle() {
        let packets = match socket.receive(&mut buffers).await {
            Ok(packets) => packets,
            Err(error) => {
                warn!(%error, "cannot receive DNS queries over UDP: the agent will retry");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        let (source, transport) = (responder.source(), Transport::Udp);
        for (request, path) in packets {
            match responder.answer(request, transport, &source, &mut shuffler, Some(&mut sets)) {
                Response::Silence => {}
                Response::Answer(bytes) => answers.push((bytes, path)),
                response => {
                    let (socket, responder) = (socket.clone(), responder.clone());
                    let (bytes, client) = (request.to_vec(), path.client.ip());
                    let shuffler = Shuffler::new(shuffler.next());
                    let request =
                        UnansweredRequest { bytes, transport, client, response, shuffler };
                    unanswered.spawn(async move {
                        if let Some(bytes) = responder.answer_later(request).await {
                            socket.send(&[(bytes, path)]).await;
                        }
                    });
                }
            }
        }
        socket.send(&answers).await;
        answers.clear();
        while unanswered.try_join_next().is_some() {}
        if batch == 0 {
            tokio::task::yield_now().await;
        }
    }
}

async fn serve_tcp(listener: &TcpListener, responder: &Responder, seed: u64) {
    let mut connections = JoinSet::new();
    let mut seeds = Shuffler::new(!seed);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, client)) => {
                    let (client, shuffler) = (client.ip(), Shuffler::new(seeds.next()));
                    let slot = responder.connections.take(client, CancellationToken::new());
                    let serving = serve_connection(stream, client, responder.clone(), shuffler);
                    connections.spawn(async move {
                        slot.ended.run_until_cancelled(serving).await;
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept DNS connections over TCP: the agent will retry");
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Answers requests until the requester disconnects, is silent or breaks the rules. Requests that
/// wait for the cluster or recursors do not delay others: answers may change their order.
/// Source: RFC 7766, 7.
async fn serve_connection(
    stream: TcpStream,
    client: IpAddr,
    responder: Responder,
    mut shuffler: Shuffler,
) {
    let (mut requests, sink) = stream.into_split();
    let (answers, ready) = mpsc::channel(PIPELINED_MAX);
    let reading = async {
        let mut unanswered = JoinSet::new();
        let mut buffer = Vec::new();
        while let Ok(Ok(())) =
            timeout(CONNECTION_IDLE_MAX, read_request(&mut requests, &mut buffer)).await
        {
            let source = responder.source();
            let response = responder.answer(&buffer, Transport::Tcp, &source, &mut shuffler, None);
            drop(source);
            match response {
                Response::Silence => break,
                Response::Answer(bytes) => {
                    let _ = answers.send(bytes).await;
                }
                response => {
                    if unanswered.len() >= PIPELINED_MAX {
                        unanswered.join_next().await;
                    }
                    let (responder, answers) = (responder.clone(), answers.clone());
                    let (bytes, transport) = (buffer.clone(), Transport::Tcp);
                    let shuffler = Shuffler::new(shuffler.next());
                    let request =
                        UnansweredRequest { bytes, transport, client, response, shuffler };
                    unanswered.spawn(async move {
                        if let Some(bytes) = responder.answer_later(request).await {
                            let _ = answers.send(bytes).await;
                        }
                    });
                }
            }
        }
        while unanswered.join_next().await.is_some() {}
        drop(answers);
        // The last answers are still to be written.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = write_answers(sink, ready) => {}
        () = reading => {}
    }
}

/// Ends with the last answer, or when the requester stops reading.
async fn write_answers(mut stream: OwnedWriteHalf, mut ready: mpsc::Receiver<Vec<u8>>) {
    while let Some(bytes) = ready.recv().await {
        let Ok(length) = u16::try_from(bytes.len()) else { return };
        let message = [&length.to_be_bytes(), bytes.as_slice()].concat();
        let write = stream.write_all(&message);
        if !matches!(timeout(CONNECTION_IDLE_MAX, write).await, Ok(Ok(()))) {
            return;
        }
    }
}

async fn read_request(stream: &mut OwnedReadHalf, buffer: &mut Vec<u8>) -> std::io::Result<()> {
    let length = usize::from(stream.read_u16().await?);
    if length > REQUEST_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    buffer.resize(length, 0);
    stream.read_exact(buffer).await?;
    Ok(())
}
