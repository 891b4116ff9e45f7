//! Serves a connection that is multiplexed with yamux. The agent opens a stream for each call in
//! progress, and keeps some streams open for later calls. Each stream has a task of its own.
//!
//! Source: the specification of yamux.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::AsyncWriteExt as _;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::boxed;
use tribune_consul_wire::socket::Socket;
use tribune_consul_wire::streams::{ADDRESS_STREAMS_MAX, StreamPermit};
use tribune_consul_wire::warnings::Warning;
use tribune_rpc::Stream;

use super::Port;
use super::calls::{self, Connection};
use crate::Peer;

/// A connection is closed if nothing arrives during a whole interval of this length. A live agent
/// sends a ping every 30 seconds.
const SILENCE_INTERVAL: Duration = Duration::from_secs(45);
/// A stopping server answers `No cluster leader` for this long before it closes a connection. That
/// error makes an agent switch servers, whereas a closed connection would fail a client's request.
const FAREWELL_TIME: Duration = Duration::from_millis(250);

pub(super) async fn serve(port: Arc<Port>, peer: Arc<Peer>, stream: Stream) -> io::Result<()> {
    let socket = Socket::new(stream);
    let send_credit = Some(socket.send_credit.clone());
    let has_received = socket.has_received.clone();
    let connection = Arc::new(Connection::new(port, peer, send_credit));
    // Nothing is ever sent on this channel. Dropping the sender tells `carry_frames` to close.
    let (keep_open, closing) = oneshot::channel();
    // Handle yamux's frames in a task of their own. Otherwise each frame would wake this task,
    // which would needlessly poll the timeout and the shutdown signal in the `select!` below.
    let frames = tokio::spawn(boxed(carry_frames(connection.clone(), socket, closing)));
    let mut frames = AbortOnDropHandle::new(frames);
    tokio::select! {
        ended = &mut frames => return ended?,
        () = silence(&has_received) => return Err(io::Error::other("the agent does not answer")),
        () = drained(&connection) => drop(keep_open),
    }
    frames.await?
}

/// Returns once the server is stopping and all calls on the connection have been answered.
async fn drained(Connection { port, calls, .. }: &Connection) {
    port.ending.cancelled().await;
    sleep(FAREWELL_TIME).await;
    calls.close();
    calls.wait().await;
}

/// Returns once the Consul agent has sent nothing on its connection for a whole `SILENCE_INTERVAL`.
/// The caller then treats the agent as dead, and closes the connection.
async fn silence(has_received: &AtomicBool) {
    sleep(SILENCE_INTERVAL).await;
    while has_received.swap(false, Ordering::Relaxed) {
        sleep(SILENCE_INTERVAL).await;
    }
}

/// Runs yamux and starts the task of each stream, until the sender of `closing` is dropped.
async fn carry_frames(
    connection: Arc<Connection>,
    socket: Socket,
    mut closing: oneshot::Receiver<Infallible>,
) -> io::Result<()> {
    let Connection { port, peer, .. } = &*connection;
    let mut session = yamux::Connection::new(socket, yamux_settings(), yamux::Mode::Server);
    let mut stream_tasks = JoinSet::new();
    let limits = port.streams.of_connection(peer.address.ip());
    loop {
        // `biased` lets yamux handle its pending frames before the connection is closed.
        let next = tokio::select! {
            biased;
            next = poll_fn(|context| session.poll_next_inbound(context)) => next,
            _ = &mut closing => break,
        };
        let Some(stream) = next.transpose().map_err(io::Error::other)? else {
            return Ok(());
        };
        // Discard the results of finished tasks, so that the set does not keep growing.
        while stream_tasks.try_join_next().is_some() {}
        match limits.admit() {
            Ok(permit) => {
                stream_tasks.spawn(boxed(serve_stream(connection.clone(), stream, permit)));
            }
            // Dropping the refused stream resets it. The connection's other streams are unaffected.
            Err(error) => {
                let text = format!("refused a call of a Consul agent: {error}");
                port.warn(Warning::Streams, peer.address.ip(), &text);
            }
        }
    }
    poll_fn(|context| session.poll_close(context))
        .await
        .map_err(io::Error::other)
}

async fn serve_stream(
    connection: Arc<Connection>,
    mut stream: yamux::Stream,
    _permit: StreamPermit,
) {
    // yamux acknowledges a stream only with the first frame sent on it, which for a blocking call
    // can take minutes. Go's yamux opens no further stream while 256 are unacknowledged, so an
    // empty frame is sent right away.
    let ended = match stream.write(&[]).await {
        Ok(_) => calls::serve_all(&connection, stream.compat()).await,
        Err(error) => Err(error),
    };
    if let Err(error) = ended {
        let address = connection.peer.address;
        tracing::debug!(%address, %error, "closed a stream of a Consul agent");
    }
}

fn yamux_settings() -> yamux::Config {
    // When yamux reaches its stream limit, it closes the whole connection. Its limit is therefore
    // higher than Tribune's own, which refuses only the new stream.
    let streams_max = 2 * ADDRESS_STREAMS_MAX;
    // yamux grows a stream's receive window only if the connection's window is larger than the
    // initial windows of all possible streams together. RPC requests are short and need no larger
    // windows, so make the connection's window exactly that sum.
    let window_bytes = streams_max.saturating_mul(yamux::DEFAULT_CREDIT as usize);
    let mut settings = yamux::Config::default();
    settings
        .set_max_connection_receive_window(Some(window_bytes))
        .set_max_num_streams(streams_max);
    settings
}
