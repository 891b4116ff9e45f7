//! Serves an HTTP/2 client. The future `Streams` accepts the client's streams, and `serve_stream`
//! answers the request on each in a task of its own. An `Exchange` observes one request: it is told
//! of failures, and can withdraw the client's access.
//!
//! `serve` leaves the closing to `until_end`. That begins a graceful shutdown when the client is
//! idle, the connection's lifetime is over, or the proxy stops. In the first two cases, it closes
//! the connection once no request is open and `may_still_be_reading` is false. The client's `probe`
//! tells what has reached the client, by looking at the state of the socket.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, DATE, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use tokio::task::spawn_local;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::client::ClientRequest;
use super::{Client, ending, until_end};
use crate::proxy::body::{ResponseBody, WatchedBody, Watchers};
use crate::proxy::connection::InterimChannel;
use crate::proxy::head::headers::prepare_for_http2;
use crate::proxy::http::{Answer, Worker};
use crate::proxy::http2::{
    Inflow, PacedFrames, Peer, RESETS_MAX, is_too_large, send_body, with_limits,
};
use crate::proxy::instance::errors::BoxError;
use crate::proxy::limiter::PauseLimit;
use crate::proxy::refusal::Refusal;
use crate::proxy::router::ProxyMode;
use crate::proxy::task::spawn_boxed;
use crate::proxy::tls::ClientStream;
use crate::proxy::upload::{RequestBody, Source};

const PING_INTERVAL: Duration = Duration::from_secs(20);

/// Accepts streams until the connection ends.
struct Streams<'a> {
    connection: Connection<PacedFrames<ClientStream>, Bytes>,
    /// Facts about this connection that all of its streams need, such as whether writes to the
    /// socket are blocked because the client is not reading.
    peer: Arc<Peer>,
    has_had_request: &'a Cell<bool>,
    worker: &'a Rc<Worker>,
    client: &'a Rc<Client>,
}

/// Serves one connection. `prefix` contains the bytes that have already been read from the client.
pub async fn serve(
    worker: &Rc<Worker>,
    client: &Rc<Client>,
    socket: ClientStream,
    prefix: &[u8],
) -> Result<(), BoxError> {
    let mut builder = Builder::new();
    let frames = PacedFrames::of_client(socket, prefix);
    let peer = frames.peer();
    // h2 closes a connection once it has reset too many streams because of errors, counted over the
    // connection's whole life. Disable that limit between mesh proxies, where one connection
    // carries the requests of many clients.
    let is_inside_mesh = client.proxy_mode() == ProxyMode::Mesh;
    let error_resets_max = if is_inside_mesh {
        None
    } else {
        Some(RESETS_MAX)
    };
    with_limits!(builder, &client.limits)
        .max_concurrent_streams(client.limits.streams_max())
        .max_local_error_reset_streams(error_resets_max);
    let mut connection = tokio::select! {
        connection = builder.handshake(frames) => connection?,
        // Give up if the proxy stops, or the client is idle or loses its access.
        _ = ending(worker, client) => return Ok(()),
    };
    let _ping_task = connection
        .ping_pong()
        .map(|pings| AbortOnDropHandle::new(spawn_boxed(ping(pings))));

    let begin_shutdown =
        |mut streams: Pin<&mut Streams<'_>>| streams.connection.graceful_shutdown();
    let has_had_request = &Cell::new(false);
    let last_undelivered_at = Cell::new(Duration::ZERO);
    let is_delivering = |since_shutdown| {
        // A client that has never sent a request has no response to read.
        may_still_be_reading(client, since_shutdown, &last_undelivered_at) && has_had_request.get()
    };
    let streams = Streams {
        connection,
        peer,
        has_had_request,
        worker,
        client,
    };
    let end_of_lifetime = client.probe.clone().retired();
    Ok(until_end(
        streams,
        begin_shutdown,
        is_delivering,
        end_of_lifetime,
        worker,
        client,
    )
    .await?)
}

/// Returns true if the client of a closing connection may still be reading a response, and has not
/// paused for longer than its `pause_limit` allows.
///
/// Both times count from the start of the connection's shutdown. `last_undelivered_at`
/// remembers between calls when data was last seen that had not reached the client yet.
fn may_still_be_reading(
    client: &Client,
    since_shutdown: Duration,
    last_undelivered_at: &Cell<Duration>,
) -> bool {
    if let Some(pause) = client.probe.pause() {
        // Some data has not reached the client yet.
        last_undelivered_at.set(since_shutdown);
        return !client.pause_limit.is_over(pause);
    }
    // All data has reached the client's kernel, but the client program may not have read it yet, so
    // the proxy normally delays closing the connection. At `max_connections` it does not wait,
    // because new clients need the room.
    let is_at_max_connections = client.pause_limit.limiter.is_full();
    if is_at_max_connections {
        return false;
    }
    // The proxy cannot see when the client program reads from its socket. So assume that the client
    // stopped reading at the last moment when data was still on its way. Keep the connection open
    // until that pause exceeds `pause_limit`.
    let assumed_pause = since_shutdown - last_undelivered_at.get();
    !client.pause_limit.is_over(assumed_pause)
}

/// Sends pings, so that intermediate proxies keep a quiet connection open. A late acknowledgement
/// is not an error, because a ping queues behind all the data that a slow client has yet to read.
async fn ping(mut pings: PingPong) {
    loop {
        sleep(PING_INTERVAL).await;
        let Ok(_) = pings.ping(Ping::opaque()).await else {
            return;
        };
    }
}

impl Future for Streams<'_> {
    type Output = Result<(), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        while let Some(accepted) = ready!(self.connection.poll_accept(context)) {
            let (request, mut responder) = accepted?;
            let Some(permit) = self.worker.shared.limiter.try_acquire() else {
                // The proxy has reached `max_connections`, which also counts HTTP/2 requests. The
                // stream is reset, because even an error response would take memory.
                responder.send_reset(Reason::REFUSED_STREAM);
                continue;
            };
            let worker = self.worker.clone();
            let open_request = ClientRequest::begin(self.client);
            let peer = self.peer.clone();
            self.has_had_request.set(true);
            spawn_local(async move {
                let client = &open_request.0;
                serve_stream(&worker, client, &peer, request, responder).await;
                drop((open_request, permit));
            });
        }
        Poll::Ready(Ok(()))
    }
}

/// Gets the response to one request, and sends it. Gives up if the client resets the stream.
async fn serve_stream(
    worker: &Worker,
    client: &Rc<Client>,
    peer: &Peer,
    request: Request<RecvStream>,
    responder: SendResponse<Bytes>,
) {
    let limits = &client.limits;
    let responder = RefCell::new(responder);
    let (mut head, body) = request.into_parts();
    let inflow = Inflow::new(body, &head.headers, limits.max_header_bytes);
    let wants_response_body = head.method != Method::HEAD;
    let body = RequestBody::new(Source::Http2(inflow), limits, &client.last_at);
    let answering = async {
        if is_too_large(&head.headers, limits.max_header_bytes) {
            return Answer::of(head_too_large());
        }
        worker
            .answer(&mut head, body, client, InterimChannel::Http2(&responder))
            .await
    };
    let Answer {
        response,
        deadline,
        watchers,
        is_cancelled,
        ..
    } = tokio::select! {
        biased;
        _ = poll_fn(|context| responder.borrow_mut().poll_reset(context)) => return,
        answer = answering => answer,
    };

    // gRPC servers cancel the stream when a call's deadline expires. Pass the cancellation on to
    // the client. An error status would wrongly tell the client that the instance has failed.
    if is_cancelled {
        return responder.borrow_mut().send_reset(Reason::CANCEL);
    }
    let (head, mut body) = split(response);
    let ends_with_head = !wants_response_body || body.is_end_stream();
    let mut responder = responder.into_inner();
    let Ok(mut stream) = responder.send_response(head, ends_with_head) else {
        return responder.send_reset(Reason::INTERNAL_ERROR);
    };
    if ends_with_head {
        return;
    }

    // Send the response's body, until the deadline passes or the client loses its permission.
    let overdue = async {
        let Some(deadline) = &deadline else {
            return pending().await;
        };
        deadline.reached().await;
    };
    let is_from_instance = matches!(
        body,
        ResponseBody::Instance { .. } | ResponseBody::Encoded(_)
    );
    let until_stalled = || stalled(&client.pause_limit, peer);
    let mut watched = WatchedBody {
        body: &mut body,
        watchers: &watchers,
        // The proxy tracks a half-close only for HTTP/1 clients.
        has_client_closed: false,
    };
    let revoked = poll_fn(|context| match &watchers.exchange {
        Some(exchange) => exchange.poll_revoked(context),
        None => Poll::Pending,
    });
    tokio::select! {
        () = send_body(&mut stream, peer, &mut watched, until_stalled) => {}
        () = overdue => end_overdue(&mut stream, &mut body, &watchers),
        // If the client loses its access to the service, abort the instance's response. A response
        // from the proxy itself must finish, because it may be the 403 that tells the client about
        // the denial.
        () = revoked, if is_from_instance => end_early(&mut stream, body.status_of_denial()),
    }
}

fn head_too_large() -> Refusal {
    let text = "the head of the request is longer than max_header_bytes";
    Refusal::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text)
}

/// Aborts a response that has missed its deadline. A timeout is reported for the service instance
/// only if the proxy was waiting for its data. If data was ready to send, the delay came from a
/// client that reads slowly.
#[cold]
fn end_overdue(stream: &mut SendStream<Bytes>, body: &mut ResponseBody, watchers: &Watchers) {
    let status = body.status_of_timeout();
    let next_frame = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
    let is_instance_slow = next_frame.is_pending();
    if is_instance_slow {
        watchers.note_overdue();
    }
    end_early(stream, status);
}

/// Aborts an incomplete response: with the gRPC trailers in `status` if there are any, and
/// otherwise with a stream reset.
#[cold]
fn end_early(stream: &mut SendStream<Bytes>, status: Option<HeaderMap>) {
    if let Some(status) = status {
        let sent = stream.send_trailers(status);
        if sent.is_ok() {
            return;
        }
    }
    stream.send_reset(Reason::CANCEL);
}

/// Completes when the client has accepted no data on one HTTP/2 stream for longer than
/// `pause_limit` allows. It does not complete while the whole TCP connection is blocked, because
/// the socket has its own timeout for that case.
async fn stalled(pause_limit: &PauseLimit, peer: &Peer) {
    loop {
        peer.writable().await;
        pause_limit.end().await;
        // The time limit for this stream has passed. If the whole connection is blocked, the stream
        // is not to blame, so the loop restarts the timer once the connection is writable.
        if !peer.is_blocked() {
            return;
        }
    }
}

/// Splits a response into its head and its body, and adapts the head to HTTP/2.
fn split(response: Response<ResponseBody>) -> (Response<()>, ResponseBody) {
    let (mut head, body) = response.into_parts();
    prepare_for_http2(&mut head.headers);
    if !head.headers.contains_key(DATE) {
        let now = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now()));
        if let Ok(now) = now {
            head.headers.insert(DATE, now);
        }
    }
    if let ResponseBody::Text(Some(text)) = &body {
        head.headers.insert(CONTENT_LENGTH, text.len().into());
    }
    (Response::from_parts(head, ()), body)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn a_stream_is_not_stalled_while_it_waits_for_its_turn() {
        let pause_limit = PauseLimit {
            limiter: Arc::default(),
            send_timeout: Duration::from_millis(5),
        };
        let (stream, mut client) = duplex(1);
        let mut frames = PacedFrames::of_server(stream);
        let peer = frames.peer();
        let mut stalled = std::pin::pin!(stalled(&pause_limit, &peer));
        assert!(stalled.as_mut().now_or_never().is_none());
        assert!(frames.write_all(b"ab").now_or_never().is_none());
        tokio::time::timeout(pause_limit.send_timeout * 10, &mut stalled)
            .await
            .unwrap_err();
        client.read_u8().await.unwrap();
        frames.write_all(b"b").await.unwrap();
        stalled.await;
    }
}
