//! The sockets of the DNS responder. It does not interpret packets.
//!
//! `open` spawns one `serve` task for each address. That task runs `serve_udp`, which answers
//! packets in batches, and `serve_tcp`, which spawns `serve_connection` for each client.
//!
//! A bad packet or connection does not disturb others. Packets that are received in one batch are
//! answered from the same data. A client agent may lack the data for an answer. It then asks the
//! cluster in a separate task, so that other packets do not wait.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use tribune_auth::agent_tokens::AgentAccess;
use tribune_base::Failure;
use tribune_base::entropy::random_u64;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_base::task::{Task, boxed};
use tribune_client_agent::Federation;
use tribune_cluster::Cluster;
use tribune_config::RuntimeConfig;
use tribune_metrics::Registry;
use tribune_os::net::tcp::is_client_gone;
use tribune_os::net::udp::AnsweringSocket;
use tribune_reporting::{Outcomes, cause_of_io};

use super::record_sets::RecordSets;
use super::responder::{Responder, UnansweredRequest};
use super::{Response, Shuffler, Source, Transport, names};

/// The longest request that is accepted. DNS requests are short, so a longer one is malformed.
const REQUEST_BYTES_MAX: usize = 4_096;
/// How many waiting packets one system call receives. A batch is kept small, because its answers
/// are sent only when the last one is ready.
const BATCH_MAX: usize = 16;
/// After this many batches of packets, the UDP task yields to other tasks.
const BATCHES_PER_TURN: usize = 8;
/// How long a connection may stay silent, or take to accept an answer.
const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(8);
/// Limits, for each TCP connection, both the requests that wait for the cluster or recursors and
/// the answers that wait to be sent. At the limit, the agent stops reading from the connection.
const PIPELINED_MAX: usize = 16;
/// The pause after a socket error, so that a persistent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Listens on every configured DNS address, and answers on the runtime `threads` until shutdown.
/// Returns a sender through which a reload replaces the configuration.
///
/// # Errors
/// If one of the addresses cannot be opened.
pub async fn open(
    config: Arc<RuntimeConfig>,
    (cluster, federation): (Arc<dyn Cluster>, Arc<Federation>),
    access: Arc<AgentAccess>,
    (registry, outcomes): (&Registry, &Outcomes),
    shutdown: &CancellationToken,
    (threads, tasks): (&Handle, &mut JoinSet<()>),
) -> Result<watch::Sender<Arc<RuntimeConfig>>, Failure> {
    names::warn_of_node(&config.node.name);
    let (sender, receiver) = watch::channel(config.clone());
    let (mut responder, empty_answers) =
        Responder::new(cluster, access, receiver, registry, outcomes);
    responder.federation = Some(federation.clone());
    let lookups = responder.outcomes.clone();
    let explaining = async move {
        lookups
            .explain_empty_answers(empty_answers, Some(&federation))
            .await
    };
    let ending = shutdown.clone();
    tasks.spawn_on(
        boxed(async move {
            ending.run_until_cancelled(explaining).await;
        }),
        threads,
    );
    for address in &config.network.dns {
        let open = async || bind_on(threads, *address).await;
        // If the address is in use, retry for a while: an earlier agent may still be exiting.
        let sockets = open_at_start(address, "DNS", ENDING_TIME_MAX, open).await;
        let sockets = sockets.map_err(cannot_listen(address, "DNS"))?;
        tasks.spawn_on(
            serve(responder.clone(), sockets, random_u64(), shutdown.clone()),
            threads,
        );
    }
    Ok(sender)
}

/// Opens the sockets on the runtime `threads`, because tokio polls a socket on the runtime that
/// created it.
async fn bind_on(
    threads: &Handle,
    address: SocketAddr,
) -> io::Result<(Arc<AnsweringSocket>, TcpListener)> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    threads.spawn(boxed(async move {
        let _ = sender.send(bind(address).await);
    }));
    receiver.await.map_err(io::Error::other)?
}

/// Binds an address for UDP and TCP. Port 0 selects a port that is free for both.
pub async fn bind(address: SocketAddr) -> io::Result<(Arc<AnsweringSocket>, TcpListener)> {
    let (tcp, udp) = tribune_os::net::sockets::listen_with_udp(address)?;
    tcp.set_nonblocking(true)?;
    Ok((
        Arc::new(AnsweringSocket::new(udp)?),
        TcpListener::from_std(tcp)?,
    ))
}

/// Returns the task that serves both sockets until shutdown. `seed` determines the random order of
/// instances in answers.
pub fn serve(
    responder: Responder,
    (udp, tcp): (Arc<AnsweringSocket>, TcpListener),
    seed: u64,
    shutdown: CancellationToken,
) -> Task {
    boxed(async move {
        let work = async {
            tokio::join!(
                serve_udp(&udp, &responder, seed),
                serve_tcp(&tcp, &responder, seed)
            )
        };
        shutdown.run_until_cancelled(work).await;
    })
}

async fn serve_udp(socket: &Arc<AnsweringSocket>, responder: &Responder, seed: u64) {
    let mut shuffler = Shuffler::new(seed);
    let mut waiting_tasks = JoinSet::new();
    let mut buffers = vec![[0_u8; REQUEST_BYTES_MAX]; BATCH_MAX];
    let mut record_cache = RecordSets::default();
    let mut answers = Vec::new();
    for batch_in_turn in (0..BATCHES_PER_TURN).cycle() {
        let packets = match socket.receive(&mut buffers).await {
            Ok(packets) => packets,
            Err(error) => {
                warn!(%error, "cannot receive DNS queries over UDP: the agent will retry");
                let text = format!("cannot receive DNS queries over UDP: {error}");
                responder
                    .outcomes
                    .sockets
                    .failed(cause_of_io(&error), &text);
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        let mut source = responder.source();
        let transport = Transport::Udp;
        for (request, path) in packets {
            source.client = Some(path.client.ip());
            match responder.answer(
                request,
                transport,
                &source,
                &mut shuffler,
                Some(&mut record_cache),
            ) {
                Response::Silence => {}
                Response::Answer(bytes) => answers.push((bytes, path)),
                // The answer needs the cluster or a recursor, so a separate task waits for it.
                response => {
                    let socket = socket.clone();
                    let responder = responder.clone();
                    let request = UnansweredRequest {
                        bytes: request.to_vec(),
                        transport,
                        client: path.client.ip(),
                        response,
                        shuffler: Shuffler::new(shuffler.next()),
                    };
                    waiting_tasks.spawn(boxed(async move {
                        if let Some(bytes) = responder.answer_later(request).await {
                            socket.send(&[(bytes, path)]).await;
                        }
                    }));
                }
            }
        }
        socket.send(&answers).await;
        answers.clear();
        // Free the tasks that have finished.
        while waiting_tasks.try_join_next().is_some() {}
        let is_time_to_yield = batch_in_turn == 0;
        if is_time_to_yield {
            tokio::task::yield_now().await;
        }
    }
}

async fn serve_tcp(listener: &TcpListener, responder: &Responder, seed: u64) {
    let mut connections = JoinSet::new();
    // Invert the seed, so that TCP does not repeat the random sequence of UDP.
    let mut seeds = Shuffler::new(!seed);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, client)) => {
                    let client = client.ip();
                    let shuffler = Shuffler::new(seeds.next());
                    // At the limit of TCP connections, this evicts the oldest one of the client
                    // that has the most. `slot.ended` is cancelled when this connection is the one
                    // evicted.
                    let slot = responder.connections.take(client, CancellationToken::new());
                    let serving = serve_connection(stream, client, responder.clone(), shuffler);
                    connections.spawn(boxed(async move {
                        slot.ended.run_until_cancelled(serving).await;
                    }));
                }
                Err(error) if is_client_gone(&error) => {}
                Err(error) => {
                    warn!(%error, "cannot accept DNS connections over TCP: the agent will retry");
                    let text = format!("cannot accept DNS connections over TCP: {error}");
                    responder.outcomes.sockets.failed(cause_of_io(&error), &text);
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Answers requests until the client disconnects, stays idle or violates the protocol. A request
/// that waits for the cluster or recursors does not delay others, so answers may be out of order.
/// Source: RFC 7766, 7.
async fn serve_connection(
    stream: TcpStream,
    client: IpAddr,
    responder: Responder,
    mut shuffler: Shuffler,
) {
    let (mut requests, sink) = stream.into_split();
    let (answers, answers_to_write) = mpsc::channel(PIPELINED_MAX);
    // `reading` only feeds the channel of answers, and does not complete. The connection ends when
    // `write_answers` returns.
    let reading = async {
        let mut waiting_tasks = JoinSet::new();
        let mut buffer = Vec::new();
        loop {
            let read = read_request(&mut requests, &mut buffer);
            // Stop reading both on a timeout and on a failed read.
            let Ok(Ok(())) = timeout(CONNECTION_IDLE_MAX, read).await else {
                break;
            };
            let source = Source {
                client: Some(client),
                ..responder.source()
            };
            let record_cache = None;
            let response = responder.answer(
                &buffer,
                Transport::Tcp,
                &source,
                &mut shuffler,
                record_cache,
            );
            // Drop `source` before the waits below, so that it does not keep old versions of the
            // catalog data and the configuration in memory.
            drop(source);
            match response {
                Response::Silence => break,
                Response::Answer(bytes) => {
                    let _ = answers.send(bytes).await;
                }
                // The answer needs the cluster or a recursor, so a separate task waits for it.
                response @ (Response::Forward(_) | Response::Missing(_)) => {
                    if waiting_tasks.len() >= PIPELINED_MAX {
                        waiting_tasks.join_next().await;
                    }
                    let responder = responder.clone();
                    let answers = answers.clone();
                    let request = UnansweredRequest {
                        bytes: buffer.clone(),
                        transport: Transport::Tcp,
                        client,
                        response,
                        shuffler: Shuffler::new(shuffler.next()),
                    };
                    waiting_tasks.spawn(boxed(async move {
                        if let Some(bytes) = responder.answer_later(request).await {
                            let _ = answers.send(bytes).await;
                        }
                    }));
                }
            }
        }
        while waiting_tasks.join_next().await.is_some() {}
        // Closing the channel lets `write_answers` return after the last answer.
        drop(answers);
        // Do not finish here: the connection must stay open until the last answers are written.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = write_answers(sink, answers_to_write) => {}
        () = reading => {}
    }
}

/// Writes answers to a connection. Returns after the last one, or when the client stops reading.
async fn write_answers(mut stream: OwnedWriteHalf, mut answers: mpsc::Receiver<Vec<u8>>) {
    while let Some(bytes) = answers.recv().await {
        let Ok(length) = u16::try_from(bytes.len()) else {
            return;
        };
        let message = [&length.to_be_bytes(), bytes.as_slice()].concat();
        let write = stream.write_all(&message);
        if !matches!(timeout(CONNECTION_IDLE_MAX, write).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Reads one request into `buffer`. Over TCP, each message follows its length in two bytes.
async fn read_request(stream: &mut OwnedReadHalf, buffer: &mut Vec<u8>) -> std::io::Result<()> {
    let length = usize::from(stream.read_u16().await?);
    if length > REQUEST_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    buffer.resize(length, 0);
    stream.read_exact(buffer).await?;
    Ok(())
}
