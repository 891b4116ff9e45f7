//! The calls of one stream, one after the other: a header and the arguments come in, and a header
//! and the reply go out.
//!
//! Invariant: every call whose header can be read gets a reply, unless it is a blocking call and
//! the agent closes the stream first.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Buf as _;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tribune_consul_wire::memory::count_reply;
use tribune_consul_wire::messages::{MessageReader, invalid};
use tribune_consul_wire::warnings::Warning;
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_http_server::body::BODY_BYTES_FREE;
use tribune_http_server::memory::SPEED_BYTES_MIN;
use tribune_membership::served_agents::ServedConnection;
use tribune_pki::Purpose;

use super::Port;
use crate::Peer;
use crate::dispatch::Request;

/// A header has only the name of a method and a number.
const HEADER_BYTES_MAX: usize = 256;
/// The largest entry of the log has 1 MiB, and the names of fields may take more than the values.
const ARGUMENTS_BYTES_MAX: usize = 4 << 20;
/// The time in which an agent must read a reply, plus the time for its bytes at the minimum speed.
const REPLY_TIME_MAX: Duration = Duration::from_secs(60);
/// The most bytes of one frame.
const FRAME_BYTES_MAX: usize = 16 << 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Header {
    service_method: String,
    seq: u64,
    /// Only in replies.
    error: String,
}

/// What the streams of one connection share.
pub(super) struct Connection {
    pub port: Arc<Port>,
    pub peer: Arc<Peer>,
    /// The calls that have no reply yet.
    pub calls: TaskTracker,
    /// The bytes that streams may queue for the socket; none without yamux.
    pub send_credit: Option<Arc<Semaphore>>,
    /// Set by the first call that succeeds. It keeps the agent in `operator/consul-agents` until
    /// the connection is dropped.
    served: OnceLock<ServedConnection>,
}

impl Connection {
    pub fn new(
        port: Arc<Port>,
        peer: Arc<Peer>,
        send_credit: Option<Arc<Semaphore>>,
    ) -> Connection {
        Connection {
            port,
            peer,
            calls: TaskTracker::new(),
            send_credit,
            served: OnceLock::new(),
        }
    }

    fn note_success(&self) {
        // A connection that only fetches a certificate does not show that other calls work.
        if self.peer.purpose != Purpose::Certificate {
            let add = || {
                self.port
                    .handle
                    .api()
                    .membership
                    .lan
                    .served
                    .add(self.peer.address.ip())
            };
            self.served.get_or_init(add);
        }
    }
}

/// Serves a stream until the agent closes it.
pub(super) async fn serve_all(
    connection: &Connection,
    stream: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let mut calls = Calls::new(connection, stream);
    while calls.reader.has_more().await? {
        calls.serve_next().await?;
    }
    calls.writer.shutdown().await
}

/// Serves a connection that has one call and no yamux.
pub(super) async fn serve_one(
    port: &Arc<Port>,
    peer: &Arc<Peer>,
    stream: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let connection = Connection::new(port.clone(), peer.clone(), None);
    let mut calls = Calls::new(&connection, stream);
    calls.serve_next().await?;
    calls.writer.shutdown().await
}

struct Calls<'a, S> {
    connection: &'a Connection,
    reader: MessageReader<ReadHalf<S>>,
    writer: WriteHalf<S>,
}

impl<'a, S: AsyncRead + AsyncWrite> Calls<'a, S> {
    fn new(connection: &'a Connection, stream: S) -> Calls<'a, S> {
        let (input, writer) = tokio::io::split(stream);
        let budget = connection.port.handle.api().budgets.bodies.clone();
        Calls {
            connection,
            reader: MessageReader::new(input, budget, connection.peer.address),
            writer,
        }
    }

    async fn serve_next(&mut self) -> io::Result<()> {
        let Connection {
            port, peer, calls, ..
        } = self.connection;
        let _call = calls.token();
        let header = self
            .reader
            .value(HEADER_BYTES_MAX)
            .await?
            .map_err(invalid)?;
        let header: Header = msgpack::decode(&header).map_err(invalid)?;
        let bytes_max = if peer.purpose == Purpose::Certificate {
            BODY_BYTES_FREE
        } else {
            ARGUMENTS_BYTES_MAX
        };
        let arguments = match self.reader.value(bytes_max).await {
            // The start of the next call cannot be found, so the stream ends.
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let failed = Err(msgpack::CodecError::Invalid(error.to_string()).into());
                send(self.connection, &mut self.writer, header, failed).await?;
                return Err(error);
            }
            arguments => arguments?,
        };
        let request = arguments.and_then(|bytes| Request::new(&header.service_method, bytes, peer));
        let is_blocking = request.as_ref().is_ok_and(Request::is_blocking);
        let mut answering = pin!(async {
            let began = Instant::now();
            let result = match request {
                Ok(request) => request.answer(port.handle.api(), peer).await,
                Err(error) => Err(error),
            };
            if result.is_ok() {
                self.connection.note_success();
            }
            report(
                self.connection,
                &header.service_method,
                result.as_ref().err(),
                began,
            );
            send(self.connection, &mut self.writer, header, result).await
        });
        tokio::select! {
            biased;
            sent = &mut answering => sent,
            closed = self.reader.closed() => match closed {
                Ok(()) if !is_blocking => answering.await,
                closed => closed,
            },
        }
    }
}

/// Logs a call, and counts it if it has failed before the server could.
fn report(connection: &Connection, method: &str, error: Option<&RpcError>, began: Instant) {
    let Connection { port, peer, .. } = connection;
    let from = peer.address;
    let text = error.map(tracing::field::display);
    tracing::debug!(method, %from, error = text, latency = ?began.elapsed(), "call finished");
    let (warning, problem) = match error {
        Some(RpcError::UnknownMethod(_) | RpcError::UnknownService(_)) => (
            Warning::UnknownMethod,
            "which Tribune does not serve, so the feature that needs it fails on that agent",
        ),
        Some(RpcError::Codec(_)) => (
            Warning::Arguments,
            "with arguments that this server cannot read",
        ),
        Some(RpcError::TooLarge { .. }) => {
            (Warning::Arguments, "with arguments that are too large")
        }
        Some(RpcError::Uncertified(why)) => {
            let refused = &port.handle.api().membership.lan.refused;
            if peer.purpose == Purpose::Certificate {
                refused.note_uncertified(from.ip());
            } else {
                refused.note_unrenewed(from.ip());
            }
            let why = why.replace(char::is_control, " ");
            let text = format!("refused to sign a certificate for a Consul agent: {why:.512}");
            return port.warn(Warning::Uncertified, from.ip(), &text);
        }
        _ => return,
    };
    port.server.count_unreadable_request();
    port.warn(
        warning,
        from.ip(),
        &format!("a Consul agent called {method:?}, {problem}"),
    );
}

async fn send(
    connection: &Connection,
    writer: &mut (impl AsyncWrite + Unpin),
    mut header: Header,
    result: Result<Reply, RpcError>,
) -> io::Result<()> {
    let budget = &connection.port.answers;
    let address = connection.peer.address;
    let (reply, transfer) = match result.and_then(|reply| count_reply(budget, address, reply)) {
        Ok(reserved) => reserved,
        Err(error) => {
            header.error = error.to_string();
            (Reply::empty(), None)
        }
    };
    let Reply {
        start, mut rest, ..
    } = reply;
    let time_max = REPLY_TIME_MAX + Duration::from_secs(rest.len() as u64 / SPEED_BYTES_MIN);
    let mut first = Vec::with_capacity(HEADER_BYTES_MAX + rest.len().min(FRAME_BYTES_MAX));
    msgpack::append(&mut first, &header).map_err(invalid)?;
    first.extend_from_slice(&start);
    let room = FRAME_BYTES_MAX.saturating_sub(first.len()).min(rest.len());
    first.extend_from_slice(rest.get(..room).unwrap_or_default());
    rest.advance(room);
    let write = async {
        for frame in first
            .chunks(FRAME_BYTES_MAX)
            .chain(rest.chunks(FRAME_BYTES_MAX))
        {
            match &connection.send_credit {
                Some(credit) => write_with_credit(writer, frame, credit).await?,
                None => writer.write_all(frame).await?,
            }
            transfer
                .iter()
                .for_each(|transfer| transfer.moved(frame.len()));
        }
        writer.flush().await
    };
    match &transfer {
        None => timeout(time_max, write).await?,
        Some(transfer) => tokio::select! {
            written = timeout(time_max, write) => written?,
            () = transfer.gives_way() => Err(io::Error::other("the agent reads too slowly")),
        },
    }
}

/// Queues bytes once the connection has room for them. A stream whose own window is full holds no
/// credit while it waits, so that it keeps no other stream waiting.
async fn write_with_credit(
    writer: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
    credit: &Semaphore,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = u32::try_from(bytes.len()).map_err(invalid)?;
        let mut permits = Some(credit.acquire_many(count).await.map_err(invalid)?);
        let attempt = poll_fn(|context| {
            // The window has opened since the first poll: the next attempt needs credit again.
            let Some(mut permits) = permits.take() else {
                return Poll::Ready(Ok(0));
            };
            let written = ready!(Pin::new(&mut *writer).poll_write(context, bytes))?;
            permits
                .split(written)
                .into_iter()
                .for_each(SemaphorePermit::forget);
            Poll::Ready(io::Result::Ok(written))
        });
        let written = attempt.await?;
        bytes.advance(written);
    }
    Ok(())
}
