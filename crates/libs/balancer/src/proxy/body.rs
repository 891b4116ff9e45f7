//! The body of a response, which is streamed through the balancer to the client.
//!
//! `pass_on` wraps the response of an instance (a backend server) in a `ResponseBody`. That body
//! holds a `Lease`, which says who may reuse the instance's connection once the body is complete.
//! `WatchedBody` reports a body's progress to the request's `Exchange` and to its `Tally`.
//!
//! A gRPC response must end with a status in its trailers, so the balancer supplies one if the
//! instance does not.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use hyper::{Response, StatusCode, Version};

use super::encoding::{BodyEncoder, EncodedBody};
use super::head::headers::{add_upgrade, prepare_response};
use super::http1::Http1Error;
use super::instance::errors::BoxError;
use super::instance::login::Logins;
use super::instance::upstream::{InstanceBody, Upstreams};
use super::progress::ServedResponse;
use super::refusal::{Failure, REVOKED_TEXT, Refusal};
use super::router::Exchange;
use super::services::Service;
use super::tally::{Fault, FaultKind};
use super::upload::RequestBody;
use crate::target::OpenRequest;

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The gRPC status codes with which the balancer ends a call that has failed.
///
/// Source: gRPC documentation, "Status codes and their use in gRPC".
pub const GRPC_UNAVAILABLE: &str = "14";
const GRPC_DEADLINE_EXCEEDED: &str = "4";
const GRPC_PERMISSION_DENIED: &str = "7";

/// The body of a response to a client.
pub enum ResponseBody {
    /// A body that the balancer has produced itself. `None` if it is empty or has been sent.
    Text(Option<Bytes>),
    /// A body that is streamed from an instance.
    Instance {
        body: InstanceBody,
        lease: Lease,
        /// True if this is a gRPC call whose client has not received a status yet.
        needs_status: bool,
    },
    /// A body from an instance that passes through an encoder.
    Encoded(Box<EncodedBody<ResponseBody>>),
    /// The body has failed, and the next poll returns this error.
    Failed(BoxError),
}

/// The resources that a proxied request holds until the body of its response is complete. For
/// example, it keeps the request counted in the load of the service instance that serves it.
pub struct Lease {
    pub owner: Owner,
    pub is_grpc: bool,
    /// The request's body, if the instance has responded with a status other than 2xx. An upload
    /// that is still unfinished at the end of such a response is aborted. `None` after a 2xx
    /// response, because the instance may then still want the whole body.
    pub refused: Option<RequestBody>,
    /// Counts the request as in progress at its instance until this struct is dropped.
    pub open: OpenRequest,
}

/// Says which clients may reuse an HTTP/1.1 connection to an instance after its response: all of
/// them, one, or none. Reuse is restricted because some authentication schemes log in the whole
/// connection, and not just one request.
pub enum Owner {
    /// Any client may reuse the connection to the instance. After the response, the connection goes
    /// back to this thread's pool of idle connections.
    Everybody(Rc<Upstreams>),
    /// The connection has carried one client's NTLM or Negotiate credentials, which authenticate
    /// the whole connection. Only that client may reuse it.
    Client(Rc<Logins>, Arc<Service>),
    /// Nobody may reuse the connection, so it is closed after the response.
    Nobody,
}

impl ResponseBody {
    pub fn text(text: impl Into<Bytes>) -> ResponseBody {
        let text: Bytes = text.into();
        if text.is_empty() {
            ResponseBody::Text(None)
        } else {
            ResponseBody::Text(Some(text))
        }
    }

    /// Stops counting the request against its instance's `max_requests`.
    pub fn mark_as_long_lived(&mut self) {
        if let ResponseBody::Instance { lease, .. } = self {
            lease.open.mark_as_long_lived();
        }
    }

    /// Passes the rest of this body through `encoder`.
    #[cold]
    pub fn encode(&mut self, encoder: Box<dyn BodyEncoder>) {
        let inner = std::mem::take(self);
        *self = ResponseBody::Encoded(Box::new(EncodedBody::new(inner, encoder)));
    }

    /// Reads the whole body into memory. Returns `None` if it is longer than `bytes_max`.
    pub async fn collect(mut self, bytes_max: usize) -> Result<Option<Bytes>, BoxError> {
        let mut collected = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut self).poll_frame(context)).await {
            collected.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if collected.len() > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(collected.into()))
    }

    pub fn of_instance(body: InstanceBody, headers: &HeaderMap, lease: Lease) -> ResponseBody {
        let can_have_trailers =
            matches!(&body, InstanceBody::Http2(body) if !body.inflow.is_end_stream());
        let needs_status = can_have_trailers && lease.is_grpc && awaits_grpc_status(headers);
        let mut body = ResponseBody::Instance {
            body,
            lease,
            needs_status,
        };
        if body.is_end_stream() {
            body.end();
        }
        body
    }

    /// Returns the trailers that end a gRPC call at its deadline, or `None` if this response does
    /// not need a gRPC status.
    pub fn status_of_timeout(&self) -> Option<HeaderMap> {
        if !self.needs_grpc_status() {
            return None;
        }
        Some(grpc_status(
            GRPC_DEADLINE_EXCEEDED,
            "the request timeout has expired",
        ))
    }

    /// Returns the trailers that end a gRPC call whose permission was revoked, or `None` if this
    /// response does not need a gRPC status.
    pub fn status_of_denial(&self) -> Option<HeaderMap> {
        if !self.needs_grpc_status() {
            return None;
        }
        Some(grpc_status(GRPC_PERMISSION_DENIED, REVOKED_TEXT))
    }

    fn needs_grpc_status(&self) -> bool {
        match self {
            ResponseBody::Instance { needs_status, .. } => *needs_status,
            ResponseBody::Text(_) | ResponseBody::Encoded(_) | ResponseBody::Failed(_) => false,
        }
    }

    /// Releases the connection to the instance once the response is complete, and aborts an
    /// unfinished upload that the instance has refused. An HTTP/1 connection cannot be reused after
    /// such an abort, because it has carried only part of a request.
    fn end(&mut self) {
        let ResponseBody::Instance { body, lease, .. } = std::mem::take(self) else {
            return;
        };
        let aborts_upload = lease.refused.is_some_and(|upload| !upload.is_complete());
        match (body, lease.owner) {
            (InstanceBody::Http1(connection), _) if aborts_upload => connection.abort_upload(),
            (InstanceBody::Http1(connection), Owner::Everybody(pool)) => pool.keep(connection),
            (InstanceBody::Http1(connection), Owner::Client(logins, service)) => {
                logins.keep(service, connection);
            }
            (InstanceBody::Http2(body), _) if !aborts_upload => body.continue_upload(),
            // Dropping `body` aborts a refused HTTP/2 upload, or closes an HTTP/1 connection that
            // nobody may reuse.
            _ => {}
        }
    }
}

impl Default for ResponseBody {
    fn default() -> ResponseBody {
        ResponseBody::Text(None)
    }
}

/// The parties that learn what happens to a response after its head.
#[derive(Clone, Default)]
pub struct Watchers {
    /// The request's observer, which must be kept alive until the response has ended.
    pub exchange: Option<Rc<dyn Exchange>>,
    /// Allows the response to be counted as failed if its body breaks off. `None` if the request is
    /// not counted in a `Tally`, or has already been counted as failed.
    pub served: Option<ServedResponse>,
}

impl Watchers {
    /// Reports that the instance has not completed the response by its deadline.
    #[cold]
    pub fn note_overdue(&self) {
        if let Some(exchange) = &self.exchange {
            exchange.fail(Failure::Timeout);
        }
        if let Some(served) = &self.served {
            let text = "the response did not end in time";
            served.note_fault(Fault::new(FaultKind::TimedOut, text));
        }
    }

    #[cold]
    fn note_break(&self, error: &BoxError) {
        if let Some(exchange) = &self.exchange {
            exchange.fail(Failure::Broken);
        }
        // The response also breaks off if the client's own upload fails. That does not count as a
        // failure of the service.
        let is_clients_fault = matches!(error.downcast_ref(), Some(Http1Error::RequestBody));
        if let Some(served) = &self.served
            && !is_clients_fault
        {
            let text = format!("the response broke off: {error}");
            served.note_fault(Fault::new(FaultKind::ConnectionLost, text));
        }
    }

    fn note_trailers(&self, trailers: &HeaderMap) {
        if let Some(exchange) = &self.exchange {
            exchange.note_trailers(trailers);
        }
        if let Some(served) = &self.served
            && is_grpc_unavailable(trailers)
        {
            served.note_fault(Fault::grpc_unavailable());
        }
    }
}

/// Wraps a response body, and reports its size, its trailers and its failure.
pub struct WatchedBody<'a> {
    pub body: &'a mut ResponseBody,
    pub watchers: &'a Watchers,
    /// True if the client has half-closed its connection. The instance may then abort its response,
    /// which does not count as a failure.
    pub has_client_closed: bool,
}

impl WatchedBody<'_> {
    #[inline]
    fn report(&self, frame: &Result<Frame<Bytes>, BoxError>) {
        match frame {
            Ok(frame) => {
                if let Some(data) = frame.data_ref() {
                    if let Some(exchange) = &self.watchers.exchange {
                        exchange.note_sent(data.len());
                    }
                } else if let Some(trailers) = frame.trailers_ref()
                    && !self.has_client_closed
                {
                    self.watchers.note_trailers(trailers);
                }
            }
            Err(error) if self.has_client_closed || is_cancellation(error) => {}
            Err(error) => self.watchers.note_break(error),
        }
    }
}

impl Body for WatchedBody<'_> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut *self.body).poll_frame(context);
        if let Poll::Ready(Some(frame)) = &polled {
            self.report(frame);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Converts an instance's response into the response for the client.
pub(super) fn pass_on(
    mut answer: Response<InstanceBody>,
    lease: Lease,
) -> Result<Response<ResponseBody>, Refusal> {
    // `Upgrade` applies to one connection, but a 426 response must name the protocol that it wants.
    // Source: RFC 9110, section 15.5.22.
    let required_protocol = match answer.status() {
        StatusCode::UPGRADE_REQUIRED => answer.headers().get(UPGRADE).cloned(),
        _ => None,
    };
    prepare_response(answer.headers_mut())?;
    if let Some(protocol) = required_protocol {
        add_upgrade(answer.headers_mut(), protocol);
    }
    // An HTTP/2 client would wait for the body that a `Content-Length` in a 204 response announces.
    // Source: RFC 9110, section 8.6.
    if answer.status() == StatusCode::NO_CONTENT {
        answer.headers_mut().remove(CONTENT_LENGTH);
    }
    let (mut parts, body) = answer.into_parts();
    // An instance that uses HTTP/1.0 must not downgrade the client's connection.
    parts.version = Version::HTTP_11;
    let body = ResponseBody::of_instance(body, &parts.headers, lease);
    Ok(Response::from_parts(parts, body))
}

/// Returns true if these response headers may belong to a gRPC response whose `grpc-status` is
/// still to come in the trailers.
fn awaits_grpc_status(headers: &HeaderMap) -> bool {
    let may_be_grpc = headers
        .get(CONTENT_TYPE)
        .is_none_or(|content_type| content_type.as_bytes().starts_with(b"application/grpc"));
    may_be_grpc && !headers.contains_key(GRPC_STATUS)
}

pub(super) fn is_grpc_unavailable(headers: &HeaderMap) -> bool {
    headers
        .get(GRPC_STATUS)
        .is_some_and(|code| code == GRPC_UNAVAILABLE)
}

fn is_cancellation(error: &BoxError) -> bool {
    error
        .downcast_ref::<h2::Error>()
        .and_then(h2::Error::reason)
        == Some(h2::Reason::CANCEL)
}

fn grpc_status(code: &'static str, message: &'static str) -> HeaderMap {
    HeaderMap::from_iter([
        (GRPC_STATUS, HeaderValue::from_static(code)),
        (GRPC_MESSAGE, HeaderValue::from_static(message)),
    ])
}

/// Returns true if the instance has reset only this HTTP/2 stream. The client's stream is then
/// reset with the same reason.
fn is_reset_by_instance(error: &BoxError) -> bool {
    error
        .downcast_ref::<h2::Error>()
        .is_some_and(|cause| cause.is_reset() && cause.is_remote())
}

/// Passes on a frame of a response body. If a gRPC response ends or breaks off before its status
/// trailers, returns trailers with the status `UNAVAILABLE` instead. That status tells the client
/// that it may retry the call.
fn ensure_grpc_status(
    frame: Option<Result<Frame<Bytes>, BoxError>>,
    needs_status: &mut bool,
) -> Option<Result<Frame<Bytes>, BoxError>> {
    if matches!(&frame, Some(Ok(frame)) if frame.is_trailers()) {
        *needs_status = false;
    }
    let ends_without_trailers = match &frame {
        Some(Ok(_)) => false,
        // A stream reset from the instance needs no gRPC status. The reset is passed on, and
        // already tells the client why the call has failed.
        Some(Err(error)) => !is_reset_by_instance(error),
        None => true,
    };
    if !ends_without_trailers || !*needs_status {
        return frame;
    }
    *needs_status = false;
    let status = grpc_status(
        GRPC_UNAVAILABLE,
        "the instance ended the call without a status",
    );
    Some(Ok(Frame::trailers(status)))
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = match &mut *self {
            ResponseBody::Text(text) => text.take().map(Frame::data).map(Ok),
            ResponseBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => {
                ready!(connection.poll_frame(context).map_err(Into::into))
            }
            ResponseBody::Instance {
                body: InstanceBody::Http2(body),
                needs_status,
                ..
            } => ensure_grpc_status(ready!(body.inflow.poll_frame(context)), needs_status),
            ResponseBody::Encoded(body) => return body.poll_frame(context),
            ResponseBody::Failed(error) => {
                // The error cannot be cloned, so any later poll gets a placeholder.
                let error = std::mem::replace(error, "it has failed".into());
                return Poll::Ready(Some(Err(error)));
            }
        };
        match frame.transpose() {
            Ok(frame) => {
                if frame.is_none() || self.is_end_stream() {
                    self.end();
                }
                Poll::Ready(frame.map(Ok))
            }
            // Data that is buffered for the client is discarded when a body fails. Yielding once
            // before reporting the error lets that data be sent first.
            Err(error) => {
                *self = ResponseBody::Failed(error);
                context.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Text(text) => text.is_none(),
            ResponseBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => connection.bytes_left() == Some(0),
            ResponseBody::Instance {
                body: InstanceBody::Http2(body),
                needs_status,
                ..
            } => body.inflow.is_end_stream() && !needs_status,
            ResponseBody::Encoded(body) => body.is_end_stream(),
            ResponseBody::Failed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        let length = match self {
            ResponseBody::Text(text) => Some(text.as_ref().map_or(0, |text| text.len() as u64)),
            ResponseBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => connection.bytes_left(),
            ResponseBody::Instance {
                body: InstanceBody::Http2(body),
                ..
            } => body.inflow.bytes_left(),
            ResponseBody::Encoded(_) | ResponseBody::Failed(_) => None,
        };
        length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
