//! Serves an HTTP/1.0 or HTTP/1.1 client, one request after another (ADR 15).
//!
//! `head` parses a request, and `response` encodes its response. `Transport` owns the socket, and
//! reads ahead into an `Input`, from which the heads and the bodies of the requests are taken.
//!
//! Invariant: the next request is read only if it is certain where the previous one has ended.

mod error;
mod half_close;
mod head;
pub(in crate::proxy) mod input;
mod response;
#[cfg(test)]
mod tests;
mod transport;
mod upgraded;

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Response;
use hyper::body::Body;
use hyper::http::request::Parts;
use tokio::task::coop::consume_budget;
use tokio::task::spawn_local;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::error::ConnectionError;
use self::head::RequestTerms;
pub use self::input::Http1Body;
use self::input::{InvalidRequest, SharedInput};
use self::response::{AfterResponse, Recipient};
use self::transport::{Next, Transport};
pub use self::upgraded::Upgraded;
use super::client::ClientRequest;
use super::{Client, Http1Link, InterimChannel, until_end};
use crate::proxy::body::{ResponseBody, WatchedBody, Watchers};
use crate::proxy::head::headers::clean_response_trailers;
use crate::proxy::head::prepare::empty_head;
use crate::proxy::http::{Answer, Worker};
use crate::proxy::http1::body_format::BodyFormat;
use crate::proxy::instance::errors::BoxError;
use crate::proxy::refusal::Refusal;
use crate::proxy::socket::Probe;
use crate::proxy::tls::ClientStream;
use crate::proxy::upload::{RequestBody, Source};

struct Connection {
    worker: Rc<Worker>,
    client: Rc<Client>,
    link: Rc<Http1Link>,
    input: SharedInput,
    /// Must be dropped before `transport`, which closes the socket.
    reset_on_drop: ResetOnDrop,
    transport: Transport,
    /// Receives the head of each request, until the worker takes it out. Between requests it is
    /// empty, and its header map has the memory of the last response's headers.
    request_head: Parts,
}

/// Makes a connection end with a TCP reset while it is armed. If nothing but the close marks the
/// end of a body, only a reset tells the client that the body is incomplete.
///
/// Source: RFC 9112, section 8.
struct ResetOnDrop {
    socket: Probe,
    is_armed: bool,
}

/// Serves one connection. `prefix` contains the bytes that have already been read from the client.
pub async fn serve(
    worker: &Rc<Worker>,
    client: &Rc<Client>,
    stream: ClientStream,
    prefix: &[u8],
) -> Result<(), BoxError> {
    let link = Rc::<Http1Link>::default();
    let input = SharedInput::new(prefix, &client.limits);
    let connection = Connection {
        worker: worker.clone(),
        client: client.clone(),
        link: link.clone(),
        input: input.clone(),
        reset_on_drop: ResetOnDrop {
            socket: client.probe.clone(),
            is_armed: false,
        },
        transport: Transport::new(stream, link.clone(), input.clone(), &client.limits),
        request_head: empty_head(),
    };
    // The requests get a task of their own. Otherwise, each of their wakeups would also poll
    // `until_end` and all its callers, which costs about 2 % of the CPU time.
    let requests = AbortOnDropHandle::new(spawn_local(connection.run()));
    let is_delivering = |_since_shutdown: Duration| link.is_delivering.get();
    // Do not close an idle HTTP/1 connection because of its age: the client might just be sending a
    // request that it cannot retry. Instead, the next response has `Connection: close`.
    let never_retired = pending();
    let ended = until_end(
        async { Ok::<_, BoxError>(requests.await??) },
        // `until_end` also sets `client.is_ending`, which the woken task sees.
        |_requests| link.wake_connection(),
        is_delivering,
        never_retired,
        worker,
        client,
    )
    .await;
    // Other tasks may still wait for the rest of a request's body, or for the socket.
    input.close();
    drop(link.take_socket_request());
    ended
}

impl Connection {
    async fn run(mut self) -> Result<(), ConnectionError> {
        self.link.set_connection_task().await;
        // Set while the last response was complete before the body of its request.
        let mut answered_early_at = None;
        loop {
            let is_ending = || self.client.is_ending.get();
            let next = self.transport.next_head(&mut self.request_head, is_ending);
            let after_response = match next.await? {
                Next::Request(terms) => self.answer(terms).await?,
                Next::Invalid(invalid) => Box::pin(self.refuse(invalid)).await?,
                Next::End => break,
            };

            if self.input.is_in_body() {
                answered_early_at = Some(Instant::now());
                self.transport.await_end_of_body().await?;
            }
            if self.input.has_lost_track() {
                break;
            }
            match (after_response, self.link.take_socket_request()) {
                (AfterResponse::NextRequest, _) => {}
                (AfterResponse::SwitchProtocols, Some(tunnel)) => {
                    // If the tunnel has already ended, this closes the socket.
                    let _ = tunnel.send(self.transport.upgrade().await?);
                    return Ok(());
                }
                _ => break,
            }
            answered_early_at = None;
            // Requests that have already arrived might otherwise keep the thread to themselves.
            consume_budget().await;
        }

        // The discard timeout counts from the response, so it includes any wait for the body.
        let answered_at = answered_early_at.unwrap_or_else(Instant::now);
        let discard_until = answered_at + self.client.limits.discard_timeout;
        // A body that ends with the connection is complete only once the kernel has sent it.
        let disarm_reset = || self.reset_on_drop.is_armed = false;
        Box::pin(self.transport.close(discard_until, disarm_reset)).await?;
        Ok(())
    }

    /// Gets the response to one request, and sends it.
    async fn answer(&mut self, terms: RequestTerms) -> Result<AfterResponse, ConnectionError> {
        // The request counts as open until this guard is dropped.
        let open_request = ClientRequest::begin(&self.client);
        let client = &open_request.0;
        let RequestTerms {
            framing,
            mut recipient,
        } = terms;
        let body = match self.input.begin_body(framing) {
            // Each arriving part of the body updates `last_at`, from which the idle timeout counts.
            Some(body) => RequestBody::new(Source::Http1(body), &client.limits, &client.last_at),
            None => RequestBody::default(),
        };
        let Answer {
            response,
            watchers,
            deadline,
            ends_connection,
            ..
        } = {
            let channel = InterimChannel::Http1(&self.link);
            let head = &mut self.request_head;
            let mut answering = pin!(self.worker.answer(head, body, client, channel));
            self.transport
                .wait_for(|context| answering.as_mut().poll(context))
                .await?
        };
        if ends_connection || self.should_close() {
            recipient.keeps_alive = false;
        }

        let sending = self.send(response, recipient, &watchers);
        let Some(deadline) = deadline else {
            return sending.await;
        };
        tokio::select! {
            biased;
            sent = sending => sent,
            () = deadline.reached() => {
                // The timeout counts as a failure of the instance, unless the response is late
                // because the client reads slowly.
                if !client.probe.is_backed_up() {
                    watchers.note_overdue();
                }
                Err(ConnectionError::Overdue)
            }
        }
    }

    /// Returns true if the connection should not carry another request.
    fn should_close(&self) -> bool {
        self.client.is_ending.get()
            || self.input.has_lost_track()
            || self.client.probe.is_retired()
            || self.worker.shared.stop.is_cancelled()
    }

    /// Responds to bytes that are not a valid request.
    async fn refuse(&mut self, invalid: InvalidRequest) -> Result<AfterResponse, ConnectionError> {
        let client = self.client.address;
        let reason = invalid.reason;
        tracing::debug!(%client, %reason, "a client sent an invalid request");
        let refusal = Refusal::new(reason.status(), reason.to_string());
        let _open_request = ClientRequest::begin(&self.client);
        let response = Answer::of(refusal).response;
        let recipient = Recipient {
            wants_only_head: invalid.wants_only_head,
            ..Recipient::default()
        };
        self.send(response, recipient, &Watchers::default()).await
    }

    /// Sends a response, and reports the progress of its body to `watchers`.
    async fn send(
        &mut self,
        response: Response<ResponseBody>,
        recipient: Recipient,
        watchers: &Watchers,
    ) -> Result<AfterResponse, ConnectionError> {
        let (mut head, mut body) = response.into_parts();
        let length = if body.is_end_stream() {
            Some(0)
        } else {
            body.size_hint().exact()
        };
        let (format, after_response) =
            response::put_head(&head, length, recipient, &mut self.transport.output());
        head.headers.clear();
        self.request_head.headers = head.headers;
        self.reset_on_drop.is_armed = matches!(format, BodyFormat::UntilClose);
        self.send_body(&mut body, format, watchers).await?;
        Ok(after_response)
    }

    /// Sends the buffered head of a response, and then its body as that arrives.
    async fn send_body(
        &mut self,
        body: &mut ResponseBody,
        mut format: BodyFormat,
        watchers: &Watchers,
    ) -> Result<(), ConnectionError> {
        let transport = &mut self.transport;
        let mut trailers = None;
        while !format.is_complete() {
            let mut poll_frame = |context: &mut Context<'_>| {
                let mut watched = WatchedBody {
                    body,
                    watchers,
                    has_client_closed: self.link.has_client_closed(),
                };
                Pin::new(&mut watched).poll_frame(context)
            };
            // Frames that are ready go out together. If none is ready, the client first gets the
            // data so far.
            let polled_once = poll_fn(|context| Poll::Ready(poll_frame(context))).await;
            let frame = match polled_once {
                Poll::Ready(frame) => frame,
                Poll::Pending => {
                    transport.flush().await?;
                    transport.wait_for(poll_frame).await?
                }
            };
            let Some(frame) = frame else { break };
            let data = match frame.map_err(ConnectionError::BrokenResponse)?.into_data() {
                Ok(data) => data,
                // `into_data` hands the frame back if it holds trailers, which end the body.
                Err(frame) => {
                    trailers = frame.into_trailers().ok().map(clean_response_trailers);
                    break;
                }
            };

            let suffix = format.begin_data(data.len(), &mut transport.output())?;
            transport.buffer_or_send(&data).await?;
            transport.output().extend_from_slice(suffix);
        }
        format.put_end(trailers, &mut transport.output())?;
        transport.end_response().await?;
        Ok(())
    }
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        if self.is_armed {
            self.socket.reset_on_close();
        }
    }
}
