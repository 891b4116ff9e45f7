//! The types through which a handler observes a request or a connection, and asks for retries.
//! A handler is the code that decides where the proxy sends each request or connection.

use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::{HeaderMap, StatusCode};

use crate::Instance;
use crate::proxy::encoding::BodyEncoder;
use crate::proxy::refusal::Failure;

/// An observer that the proxy notifies of the progress of one request or TCP connection. The proxy
/// drops the observer when the request or connection has finished.
pub trait Exchange {
    /// Called with the response that the client is about to receive. For a TCP connection, the
    /// status is 200 if an instance was reached. `problem` explains a failure for the log, and is
    /// otherwise empty.
    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str);

    /// Called after `answer`, if the response has a body from an instance. `body_bytes` is the
    /// body's length, if that is known. An observer that returns an encoder must make the headers
    /// describe the encoded body.
    fn encoder(
        &self,
        _status: StatusCode,
        _headers: &mut HeaderMap,
        _body_bytes: Option<u64>,
    ) -> Option<Box<dyn BodyEncoder>> {
        None
    }

    /// Called when the service's instances have failed to serve the request. If the balancer sends
    /// its own error response, this call comes before `answer`. If an instance cuts the body of its
    /// response short, this call comes after `answer`.
    fn fail(&self, _failure: Failure) {}

    /// Called if the client disconnects while waiting for the response. Also called if the client
    /// closes only its sending side, in which case it may still read the response.
    ///
    /// `_since_upload` is the time since the client finished sending the request's body. The time
    /// is zero if the upload was still in progress, and `None` if the request has no body.
    fn note_departure(&self, _since_upload: Option<Duration>) {}

    fn note_trailers(&self, _trailers: &HeaderMap) {}

    /// Called at the start of each attempt to reach an instance.
    fn note_instance(&self, _instance: &Instance) {}

    /// Called when a part of the request's body, or of a tunnel's data, arrives from the client.
    fn note_received(&self, _bytes: usize) {}

    /// Called when a part of the response's body, or of a tunnel's data, is sent to the client.
    fn note_sent(&self, _bytes: usize) {}

    /// Called for a forwarded TCP connection, once it is known whether the service instance has
    /// accepted it. A successful connect does not show that, because an instance can still reject
    /// the client after the TLS handshake.
    ///
    /// The connection counts as accepted if the instance sends data or closes it in an orderly way.
    /// It counts as rejected if the instance resets it, sends a TLS alert, or closes a TLS
    /// connection without sending `close_notify` first.
    fn note_acceptance(&self, _is_accepted: bool) {}

    /// Returns `Ready` to make the proxy abort this request while it is in progress, for example
    /// because the client has lost its permission. This applies only to HTTP/2 clients. The other
    /// streams of the client's connection continue.
    fn poll_revoked(&self, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    pub client: SocketAddr,
    pub local: SocketAddr,
}

/// Says when the proxy should retry the requests of a route. Even without a policy, the proxy may
/// retry if that can do no harm: if the instance has not processed the request, or if the method is
/// idempotent.
#[derive(Debug)]
pub struct RetryPolicy {
    /// The maximum number of retries of one request.
    pub count: u32,
    /// The HTTP statuses and gRPC codes that trigger a retry. The gRPC codes are those below 100.
    pub statuses: Vec<u64>,
    /// True to retry any request that an instance has ended without a response.
    pub on_reset: bool,
}
