//! Serves one connection to a gRPC port, through which proxies such as Envoy fetch their
//! configuration (the xDS protocol).
//!
//! A connection is first counted against the limits on connections and memory. After the TLS
//! handshake, if any, its first three bytes tell the protocol. HTTP/2 is served here as gRPC.
//! Anything else is taken for HTTP/1.1 from a proxy that replaces Envoy, and goes to `ProxyPort`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::{Ping, PingPong};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tribune_balancer::proxy::PacedFrames;
use tribune_base::task::{Task, boxed};
use tribune_config::runtime::KEEPALIVE_TIME_MIN;
use tribune_http_api::ApiHandle;
use tribune_http_api::dispatch::proxy_port::ProxyPort;
use tribune_http_server::clients::Clients;
use tribune_http_server::listen::Socket;
use tribune_http_server::server::Stream as _;
use tribune_http_server::{ServerLimits, Tls};
use tribune_mesh_control::memory::{self, Holder};

use super::stream::Streams;

/// Limits the connections from a loopback address. The limit is high because all sidecars of a
/// machine connect from there.
const LOOPBACK_CONNECTIONS_MAX: usize = 4096;
/// Limits the connections from each address that is not a loopback address.
const REMOTE_CONNECTIONS_MAX: usize = 1024;
/// An xDS client needs only one stream, so this limit is generous.
const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
/// The default size of a stream's flow-control window in HTTP/2.
const STREAM_WINDOW_BYTES: u32 = 65_535;
/// Limits the memory that h2 uses to queue small DATA frames on one connection. HTTP/2 flow control
/// counts only payload bytes, so it does not limit the overhead of each frame.
///
/// h2 closes a connection that exceeds this limit. The value is high enough for a client that sends
/// a stream's whole flow-control window in frames of one byte.
const SMALL_FRAMES_BYTES_MAX: usize = 16 << 20;
/// The memory that is reserved for the buffers of each connection.
const CONNECTION_BYTES: usize = 64 << 10;
/// The memory that h2 allocates for each concurrent stream. h2 reuses it for later streams, and
/// frees it only when the connection closes.
const STREAM_SLOT_BYTES: usize = 1 << 10;
/// How much h2 buffers for each stream while the socket is not writable.
const SEND_BUFFER_BYTES: usize = 16 << 10;
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// A connection without a stream is closed after this time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The first bytes that an HTTP/2 client sends.
const PREFACE: &[u8; 3] = b"PRI";
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

pub(super) struct Connections {
    limits: ServerLimits,
    clients: Arc<Clients>,
    proxies: ProxyPort,
    streams: Arc<Streams>,
}

impl Connections {
    pub fn new(handle: Arc<ApiHandle>, limits: ServerLimits) -> Connections {
        let proxies = ProxyPort::new(handle.clone(), limits.clone());
        Connections {
            limits,
            clients: Arc::default(),
            proxies,
            streams: Streams::new(handle).into(),
        }
    }

    pub fn serve(
        self: Arc<Self>,
        (socket, tls, client): (Socket, Option<Tls>, SocketAddr),
    ) -> Task {
        boxed(async move {
            let connections_max = if client.ip().is_loopback() {
                LOOPBACK_CONNECTIONS_MAX
            } else {
                REMOTE_CONNECTIONS_MAX
            };
            let Ok(_slot) =
                self.clients
                    .take(client.ip(), connections_max, &self.limits.connections)
            else {
                let reason = format!(
                    "the agent has too many connections, or {connections_max} from this address"
                );
                return self.report_refusal(client, &reason);
            };
            // A connection that sends nothing, such as a TCP health check, is closed silently.
            let Ok(true) = timeout(IDLE_TIME_MAX, socket.bytes_came()).await else {
                return;
            };
            let _memory = match memory::reserve(Holder::Connection, CONNECTION_BYTES) {
                Ok(memory) => memory,
                Err(error) => return self.report_refusal(client, &error.to_string()),
            };
            let Some((socket, first_bytes)) = Box::pin(open(socket, tls)).await else {
                let reason = "the handshake failed: check that the client uses TLS, and its CA";
                return self.report_refusal(client, reason);
            };

            if first_bytes == *PREFACE {
                Box::pin(self.serve_http2(socket, client)).await;
            } else if first_bytes[0] == TLS_HANDSHAKE {
                self.report_refusal(client, "it uses TLS, and this port does not");
            } else {
                self.proxies
                    .serve(socket, client, Bytes::copy_from_slice(&first_bytes))
                    .await;
            }
        })
    }

    /// Logs why a connection was refused before its client had given its name.
    fn report_refusal(&self, address: SocketAddr, reason: &str) {
        let client_name = "";
        self.streams.report_refusal(address, client_name, reason);
    }

    /// Serves each gRPC stream in a task of its own, until the connection closes, fails, stays idle
    /// or stops answering pings. The result is always `None`, and exists only to allow `?`.
    async fn serve_http2(&self, socket: Socket, client: SocketAddr) -> Option<()> {
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            // Make the connection's flow-control window as large as the windows of all its streams
            // together. Unread data on some streams then cannot use up the window and block the
            // other streams.
            .initial_connection_window_size(STREAMS_PER_CONNECTION_MAX * STREAM_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .data_frame_budget(SMALL_FRAMES_BYTES_MAX)
            .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION_MAX as usize)
            .handshake(PacedFrames::of_client(socket, PREFACE));
        let Ok(Ok(mut connection)) = timeout(IDLE_TIME_MAX, handshake).await else {
            // The handshake has timed out or failed.
            return None;
        };
        let mut ping_failure = Box::pin(self.ping(connection.ping_pong()?));
        let mut stream_tasks = JoinSet::new();
        let mut idle_since = Instant::now();
        // h2 keeps memory for the highest number of streams that were ever open at once. That
        // memory is reserved as `Holder::Proxy`, which is refused last when the budget runs low.
        let mut peak_streams = 0;
        let mut stream_memory = memory::reserve(Holder::Proxy, 0).ok()?;
        loop {
            tokio::select! {
                accepted = connection.accept() => {
                    let stream = accepted?.ok()?;
                    stream_tasks.spawn(self.streams.clone().serve(stream, client));
                    peak_streams = stream_tasks.len().max(peak_streams);
                    stream_memory.resize(peak_streams * STREAM_SLOT_BYTES).ok()?;
                }
                Some(_) = stream_tasks.join_next() => idle_since = Instant::now(),
                // The idle timer runs only while no stream is open.
                () = sleep_until(idle_since + IDLE_TIME_MAX), if stream_tasks.is_empty() => {
                    return None;
                }
                () = &mut ping_failure => return None,
            }
        }
    }

    /// Pings the client periodically. The future completes once a ping fails or times out.
    async fn ping(&self, mut pings: PingPong) {
        let config = self.streams.handle.api().config.clone();
        loop {
            sleep(config.grpc.keepalive_interval.max(KEEPALIVE_TIME_MIN)).await;
            let answer = timeout(
                config.grpc.keepalive_timeout.max(KEEPALIVE_TIME_MIN),
                pings.ping(Ping::opaque()),
            );
            let Ok(Ok(_)) = answer.await else { return };
        }
    }
}

/// Performs the TLS handshake if the port has TLS, and returns the socket with its first three
/// bytes, which identify the protocol.
async fn open(mut socket: Socket, tls: Option<Tls>) -> Option<(Socket, [u8; 3])> {
    if let Some(tls) = tls {
        socket = tls.open(socket, IDLE_TIME_MAX).await.ok()?;
    }
    let mut first_bytes = [0; 3];
    timeout(IDLE_TIME_MAX, socket.read_exact(&mut first_bytes))
        .await
        .ok()?
        .ok()?;
    Some((socket, first_bytes))
}
