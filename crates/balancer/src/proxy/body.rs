//! The body of an answer, which passes the balancer piece by piece.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use super::upload::RequestBody;
use super::upstream::{BoxError, InstanceBody, Upstreams, cause_of};
use crate::target::OpenRequest;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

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
}

/// What an answer needs until its end.
pub struct Lease {
    pub upstreams: Rc<Upstreams>,

    /// The request, if the instance has refused it. After a success it may still read the rest.
    pub refused: Option<RequestBody>,
    /// Counts as a request under way until this is dropped.
    pub _open: OpenRequest,
}

impl AnswerBody {
    pub fn text(text: impl Into<Bytes>) -> AnswerBody {
        AnswerBody::Text(Some(text.into()))
    }

    pub fn of_instance(body: InstanceBody, headers: &HeaderMap, lease: Lease) -> AnswerBody {
        let is_open = matches!(&body, InstanceBody::Http2 { body, .. } if !body.is_end_stream());
        let needs_status = is_open
            && headers
                .get(CONTENT_TYPE)
                .is_none_or(|it| it.as_bytes().starts_with(b"application/grpc"))
            && !headers.contains_key(GRPC_STATUS);
        let mut body = AnswerBody::Instance { body, lease, needs_status };
        if body.is_end_stream() {
            body.end();
        }
        body
    }

    /// The answer is complete: its connection can carry the next request, unless the instance has
    /// refused a part of this one.
    fn end(&mut self) {
        let AnswerBody::Instance { body: InstanceBody::Http1(connection), lease, .. } =
            std::mem::take(self)
        else {
            return;
        };
        if lease.refused.is_none_or(|request| request.is_complete()) {
            lease.upstreams.keep(connection);
        } else {
            connection.abort_upload();
        }
    }
}

impl Default for AnswerBody {
    fn default() -> AnswerBody {
        AnswerBody::Text(None)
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

/// Adds the status of a gRPC call that ends without one.
fn with_status(
    frame: Option<hyper::Result<Frame<Bytes>>>,
    needs_status: &mut bool,
) -> Option<hyper::Result<Frame<Bytes>>> {
    let is_broken = match &frame {
        Some(Ok(frame)) => {
            *needs_status &= !frame.is_trailers();
            false
        }
        Some(Err(error)) => !is_reset(error),
        None => true,
    };
    if is_broken && std::mem::take(needs_status) { Some(Ok(unavailable())) } else { frame }
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = match &mut *self {
            AnswerBody::Text(text) => text.take().map(Frame::data),
            AnswerBody::Instance { body: InstanceBody::Http1(connection), .. } => {
                ready!(connection.poll_frame(context)).transpose()?
            }
            AnswerBody::Instance {
                body: InstanceBody::Http2 { body, .. }, needs_status, ..
            } => {
                with_status(ready!(Pin::new(body).poll_frame(context)), needs_status).transpose()?
            }
        };
        if frame.is_none() || self.is_end_stream() {
            self.end();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            AnswerBody::Text(text) => text.is_none(),
            AnswerBody::Instance { body: InstanceBody::Http1(connection), .. } => {
                connection.bytes_left() == Some(0)
            }
            AnswerBody::Instance {
                body: InstanceBody::Http2 { body, .. }, needs_status, ..
            } => body.is_end_stream() && !needs_status,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            AnswerBody::Text(text) => {
                SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64))
            }
            AnswerBody::Instance { body: InstanceBody::Http1(connection), .. } => {
                connection.bytes_left().map_or_else(SizeHint::default, SizeHint::with_exact)
            }
            AnswerBody::Instance { body: InstanceBody::Http2 { body, .. }, .. } => body.size_hint(),
        }
    }
}
