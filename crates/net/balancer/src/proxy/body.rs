//! The body of an answer, which passes the balancer piece by piece.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Response, StatusCode, Version};

use super::head::headers::{has_other_coding, prepare_answer};
use super::instance::errors::BoxError;
use super::instance::login::Logins;
use super::instance::upstream::{InstanceBody, Upstreams};
use super::refusal::{Failure, REVOKED_TEXT, Refusal};
use super::router::Exchange;
use super::services::Service;
use super::upload::RequestBody;
use crate::target::OpenRequest;

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// Source: gRPC documentation, "Status codes and their use in gRPC".
pub const GRPC_UNAVAILABLE: &str = "14";
const GRPC_DEADLINE_EXCEEDED: &str = "4";
const GRPC_PERMISSION_DENIED: &str = "7";

/// The body of an answer to a client.
pub enum AnswerBody {
    /// Text of the balancer.
    Text(Option<Bytes>),
    /// It comes from an instance.
    Instance {
        body: InstanceBody,
        lease: Lease,
        /// True if the client of gRPC still waits for the status of its call.
        needs_status: bool,
    },
    /// The next poll reports this.
    Failed(BoxError),
}

/// What an answer needs until its end.
pub struct Lease {
    pub owner: Owner,
    pub is_grpc: bool,
    /// The request, if the instance has refused it. After a success it may still read the rest.
    pub refused: Option<RequestBody>,
    /// Counts as a request under way until this is dropped.
    pub open: OpenRequest,
}

/// Who gets a connection with HTTP/1.1 after its request.
pub enum Owner {
    Everybody(Rc<Upstreams>),
    /// The one that is logged in.
    Client(Rc<Logins>, Arc<Service>),
    Nobody,
}

impl AnswerBody {
    pub fn text(text: impl Into<Bytes>) -> AnswerBody {
        AnswerBody::Text(Some(text.into()).filter(|text| !text.is_empty()))
    }

    /// The whole body; none if it is longer than the limit.
    pub async fn collect(mut self, bytes_max: usize) -> Result<Option<Bytes>, BoxError> {
        let mut all = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut self).poll_frame(context)).await {
            all.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if all.len() > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(all.into()))
    }

    pub fn of_instance(body: InstanceBody, headers: &HeaderMap, lease: Lease) -> AnswerBody {
        let is_open = matches!(&body, InstanceBody::Http2(body) if !body.inflow.is_end_stream());
        let needs_status = is_open
            && lease.is_grpc
            && headers
                .get(CONTENT_TYPE)
                .is_none_or(|it| it.as_bytes().starts_with(b"application/grpc"))
            && !headers.contains_key(GRPC_STATUS);
        let mut body = AnswerBody::Instance {
            body,
            lease,
            needs_status,
        };
        if body.is_end_stream() {
            body.end();
        }
        body
    }

    /// The trailers for a call of gRPC whose time is over. None for any other answer.
    pub fn status_of_timeout(&self) -> Option<HeaderMap> {
        matches!(
            self,
            AnswerBody::Instance {
                needs_status: true,
                ..
            }
        )
        .then(|| grpc_status(GRPC_DEADLINE_EXCEEDED, "the request timeout has expired"))
    }

    /// The trailers for a call of gRPC that is no longer allowed. None for any other answer.
    pub fn status_of_denial(&self) -> Option<HeaderMap> {
        matches!(
            self,
            AnswerBody::Instance {
                needs_status: true,
                ..
            }
        )
        .then(|| grpc_status(GRPC_PERMISSION_DENIED, REVOKED_TEXT))
    }

    /// The answer is complete: its connection can carry the next request, unless the instance has
    /// refused a part of this one.
    fn end(&mut self) {
        let AnswerBody::Instance { body, lease, .. } = std::mem::take(self) else {
            return;
        };
        let is_cut = lease.refused.is_some_and(|request| !request.is_complete());
        match (body, lease.owner) {
            (InstanceBody::Http1(connection), _) if is_cut => connection.abort_upload(),
            (InstanceBody::Http1(connection), Owner::Everybody(pool)) => pool.keep(connection),
            (InstanceBody::Http1(connection), Owner::Client(logins, service)) => {
                logins.keep(service, connection);
            }
            (InstanceBody::Http2(body), _) if !is_cut => body.continue_upload(),
            _ => {}
        }
    }
}

impl Default for AnswerBody {
    fn default() -> AnswerBody {
        AnswerBody::Text(None)
    }
}

/// The body of an answer, which tells an exchange how it ends.
pub struct WatchedBody<'a> {
    pub body: &'a mut AnswerBody,
    pub exchange: Option<&'a dyn Exchange>,
    /// An instance may break off its answer to a client that has closed its side.
    pub has_client_closed: bool,
}

impl Body for WatchedBody<'_> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut *self.body).poll_frame(context);
        if let (Some(exchange), Poll::Ready(Some(frame))) = (self.exchange, &polled) {
            match frame
                .as_ref()
                .map(|frame| (frame.data_ref(), frame.trailers_ref()))
            {
                Ok((Some(data), _)) => exchange.note_sent(data.len()),
                _ if self.has_client_closed => {}
                Ok((_, Some(trailers))) => exchange.note_trailers(trailers),
                Err(error) if !is_cancellation(error) => exchange.fail(Failure::Broken),
                Ok(_) | Err(_) => {}
            }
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

/// The answer of an instance, for the client.
pub(super) fn pass_on(
    mut answer: Response<InstanceBody>,
    lease: Lease,
) -> Result<Response<AnswerBody>, Refusal> {
    if has_other_coding(answer.headers(), &["chunked", "identity"]) {
        let text = "the instance's response uses a transfer coding other than chunked";
        return Err(Refusal::failed(
            StatusCode::BAD_GATEWAY,
            text.to_owned(),
            Failure::Broken,
        ));
    }
    prepare_answer(answer.headers_mut());
    // Clients with HTTP/2 would miss the body. Source: RFC 9110, section 8.6.
    if answer.status() == StatusCode::NO_CONTENT {
        answer.headers_mut().remove(CONTENT_LENGTH);
    }
    let (mut parts, body) = answer.into_parts();
    // An old instance makes no old client. hyper knows which clients need HTTP/1.0.
    parts.version = Version::HTTP_11;
    let body = AnswerBody::of_instance(body, &parts.headers, lease);
    Ok(Response::from_parts(parts, body))
}

fn is_cancellation(error: &BoxError) -> bool {
    error
        .downcast_ref::<h2::Error>()
        .and_then(h2::Error::reason)
        == Some(h2::Reason::CANCEL)
}

fn grpc_status(code: &'static str, message: &'static str) -> HeaderMap {
    let [code, message] = [code, message].map(HeaderValue::from_static);
    HeaderMap::from_iter([(GRPC_STATUS, code), (GRPC_MESSAGE, message)])
}

/// True if the instance has ended only this call. The client gets the same reason.
fn is_reset(error: &BoxError) -> bool {
    error
        .downcast_ref::<h2::Error>()
        .is_some_and(|cause| cause.is_reset() && cause.is_remote())
}

/// Adds the status of a gRPC call that ends without one. Clients may repeat such a call elsewhere.
fn with_status(
    frame: Option<Result<Frame<Bytes>, BoxError>>,
    needs_status: &mut bool,
) -> Option<Result<Frame<Bytes>, BoxError>> {
    let is_broken = match &frame {
        Some(Ok(frame)) => {
            *needs_status &= !frame.is_trailers();
            false
        }
        Some(Err(error)) => !is_reset(error),
        None => true,
    };
    if !is_broken || !std::mem::take(needs_status) {
        return frame;
    }
    let status = grpc_status(
        GRPC_UNAVAILABLE,
        "the instance ended the call without a status",
    );
    Some(Ok(Frame::trailers(status)))
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = match &mut *self {
            AnswerBody::Text(text) => text.take().map(Frame::data).map(Ok),
            AnswerBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => {
                ready!(connection.poll_frame(context).map_err(Into::into))
            }
            AnswerBody::Instance {
                body: InstanceBody::Http2(body),
                needs_status,
                ..
            } => with_status(ready!(body.inflow.poll_frame(context)), needs_status),
            AnswerBody::Failed(error) => {
                return Poll::Ready(Some(Err(std::mem::replace(error, "it has failed".into()))));
            }
        };
        match frame.transpose() {
            Ok(frame) => {
                if frame.is_none() || self.is_end_stream() {
                    self.end();
                }
                Poll::Ready(frame.map(Ok))
            }
            // What is buffered for the client is dropped when a body fails. A pause lets that leave
            // first.
            Err(error) => {
                *self = AnswerBody::Failed(error);
                context.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            AnswerBody::Text(text) => text.is_none(),
            AnswerBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => connection.bytes_left() == Some(0),
            AnswerBody::Instance {
                body: InstanceBody::Http2(body),
                needs_status,
                ..
            } => body.inflow.is_end_stream() && !needs_status,
            AnswerBody::Failed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        let length = match self {
            AnswerBody::Text(text) => Some(text.as_ref().map_or(0, |text| text.len() as u64)),
            AnswerBody::Instance {
                body: InstanceBody::Http1(connection),
                ..
            } => connection.bytes_left(),
            AnswerBody::Instance {
                body: InstanceBody::Http2(body),
                ..
            } => body.inflow.bytes_left(),
            AnswerBody::Failed(_) => None,
        };
        length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
