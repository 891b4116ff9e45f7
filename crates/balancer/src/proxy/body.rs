//! The body of an answer, which passes the balancer piece by piece.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use super::upload::RequestBody;
use super::upstream::{Connection, Upstreams, cause_of};
use crate::target::OpenRequest;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The body of an answer to a client.
pub enum AnswerBody {
    /// Text of the balancer.
    Text(Option<Bytes>),
    /// It comes from an instance.
    Instance {
        body: Incoming,
        lease: Option<Lease>,
        /// True if the client of gRPC still waits for the status of its call.
        needs_status: bool,
    },
}

/// What an answer needs until its end.
pub struct Lease {
    pub upstreams: Rc<Upstreams>,
    pub address: String,
    pub connection: Connection,
    /// The request, if the instance has refused it. After a success it may still read the rest.
    pub refused: Option<RequestBody>,
    /// Counts as a request under way until this is dropped.
    pub _open: OpenRequest,
}

impl Lease {
    /// The answer is complete: its connection can carry the next request, unless the instance has
    /// refused a part of this one.
    fn end(self) {
        if self.refused.is_none_or(|request| request.is_complete()) {
            self.upstreams.keep(&self.address, self.connection);
        } else {
            self.connection.abort();
        }
    }
}

impl AnswerBody {
    pub fn text(text: impl Into<Bytes>) -> AnswerBody {
        AnswerBody::Text(Some(text.into()))
    }

    pub fn of_instance(body: Incoming, headers: &HeaderMap, lease: Lease) -> AnswerBody {
        let is_complete = body.is_end_stream();
        let is_grpc = matches!(lease.connection, Connection::Http2 { .. })
            && headers
                .get(CONTENT_TYPE)
                .is_none_or(|it| it.as_bytes().starts_with(b"application/grpc"));
        let needs_status = is_grpc && !is_complete && !headers.contains_key(GRPC_STATUS);
        let mut lease = Some(lease);
        if is_complete && let Some(lease) = lease.take() {
            lease.end();
        }
        AnswerBody::Instance { body, lease, needs_status }
    }
}

/// The end of a call whose instance is gone. Clients may repeat such a call elsewhere.
///
/// Source: gRPC documentation, "Status codes and their use in gRPC".
fn unavailable() -> Frame<Bytes> {
    let message = HeaderValue::from_static("the instance ended the call without a status");
    let status = HeaderValue::from_static("14");
    Frame::trailers(HeaderMap::from_iter([(GRPC_STATUS, status), (GRPC_MESSAGE, message)]))
}

/// True if the instance has ended only this call. The client gets the same reason.
fn is_reset(error: &hyper::Error) -> bool {
    cause_of(error).is_some_and(|cause| cause.is_reset() && cause.is_remote())
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            AnswerBody::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            AnswerBody::Instance { body, lease, needs_status } => {
                let frame = ready!(Pin::new(&mut *body).poll_frame(context));
                if (frame.is_none() || body.is_end_stream())
                    && let Some(lease) = lease.take()
                {
                    lease.end();
                }
                let is_broken = match &frame {
                    Some(Ok(frame)) => {
                        *needs_status &= !frame.is_trailers();
                        false
                    }
                    Some(Err(error)) => !is_reset(error),
                    None => true,
                };
                if is_broken && std::mem::take(needs_status) {
                    return Poll::Ready(Some(Ok(unavailable())));
                }
                Poll::Ready(frame)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            AnswerBody::Text(text) => text.is_none(),
            AnswerBody::Instance { body, needs_status, .. } => {
                body.is_end_stream() && !needs_status
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            AnswerBody::Text(text) => {
                SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64))
            }
            AnswerBody::Instance { body, .. } => body.size_hint(),
        }
    }
}
