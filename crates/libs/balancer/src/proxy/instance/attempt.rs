//! Sends a request to one instance, and determines whether it is safe to retry after a failure.
//!
//! A retry is safe if the instance did not receive the request or has not started to process it, or
//! if the request is idempotent. A timeout is never retried, because a slow instance still
//! processes the request. Source: RFC 9110, section 9.2.2; RFC 9112, section 9.3.1.
//!
//! A `SendError` or `ConnectError` says what happened. Three verdicts are derived from it:
//! - `Cause`: may the request be retried, and which status does the client get?
//! - `RequestResult`: is the instance to blame?
//! - `Failure`: what is the request's observer told?

use std::time::{Duration, Instant};

use hyper::{Request, Response, StatusCode, Version};
use tokio::task::yield_now;

use super::errors::{ConnectError, SendError, fault_kind_of_break};
use super::upstream::{Connection, InstanceBody, Upstreams};
use crate::proxy::connection::Interim;
use crate::proxy::refusal::Failure;
use crate::proxy::tally::FaultKind;
use crate::proxy::upload::RequestBody;
use crate::settings::LoadBalancer;
use crate::target::RequestResult;

/// One attempt to send a request to a particular instance.
pub struct Attempt<'a> {
    pub upstreams: &'a Upstreams,
    pub settings: &'a LoadBalancer,
    pub address: &'a str,
    /// The caller has just read the clock, so the attempt need not read it again.
    pub began_at: Instant,
    /// Sends interim (1xx) responses to the client, and gives access to the client's connection.
    pub interim: &'a Interim<'a>,
}

/// Why an attempt has produced no response.
pub struct AttemptError {
    pub cause: Cause,
    /// What the failure says about the instance's health. `None` if the instance is not to blame.
    pub result: Option<RequestResult>,
    pub reason: String,
    /// The kind of failure that is reported to the operator if no later attempt succeeds.
    pub kind: FaultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No connection to the instance could be established.
    Unreachable,
    /// The instance accepted a connection, but the connection failed before the request was sent.
    Unusable,
    /// The instance has not started to process the request, and may accept it next time.
    Refused,
    /// The instance aborted the request, and may have processed it.
    Broken,
    /// The instance cancelled the request on purpose, and may have processed it.
    Cancelled,
    /// The instance's response is invalid.
    Invalid,
    /// The request timed out or the client is at fault. The client gets this status, with no retry.
    Final(StatusCode),
}

impl Attempt<'_> {
    /// Sends a request, and waits for the head of its response. `dedicated` is a connection that is
    /// reserved for this client, which is used in preference to the pool.
    ///
    /// The instance may have closed a connection while it was idle. If a reused connection fails,
    /// the request is therefore sent again on another one, where that is safe.
    ///
    /// # Errors
    /// Fails if no valid response head arrives in time.
    pub async fn send(
        &self,
        request: &mut Request<RequestBody>,
        dedicated: Option<Connection>,
    ) -> Result<Response<InstanceBody>, AttemptError> {
        let wants_http2 = request.version() == Version::HTTP_2;
        let is_idempotent = is_idempotent(request);
        let take_idle = |now| self.upstreams.take(self.address, wants_http2, now);
        let mut try_began_at = self.began_at;
        let mut idle_connection = dedicated.or_else(|| take_idle(try_began_at));
        loop {
            let is_reused = idle_connection.is_some();
            let connection = match idle_connection {
                Some(connection) => connection,
                None => {
                    // The future is boxed, so that only requests that connect need the memory for a
                    // TLS handshake.
                    let connecting = Box::pin(self.upstreams.connect(self.address, wants_http2));
                    let connection = connecting.await?;
                    try_began_at = Instant::now();
                    connection
                }
            };
            let is_reused_http1 = is_reused && !wants_http2;
            if is_reused_http1 && !is_idempotent {
                // Let the runtime notice if the instance has just closed the idle connection,
                // because this request could not be retried after it was sent.
                yield_now().await;
            }
            let body = request.body().clone();
            let response_timeout = self.settings.response_timeout.to_std();
            let timers = &self.upstreams.response_timers;
            let error = tokio::select! {
                biased;
                sent = connection.send(request, self.interim) => match sent {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                },
                // The timeout restarts whenever a part of the request's body is forwarded.
                () = body.silence(try_began_at.into(), response_timeout, timers) => {
                    return Err(AttemptError::timeout(&body, wants_http2, response_timeout));
                }
            };

            // If the client has half-closed its connection, the proxy has passed that on, and the
            // instance has probably closed in response. Blame the client, and do not retry.
            if self.has_client_half_closed() {
                return Err(SendError::Client("the client has closed its side".into()).into());
            }
            if !body.can_restart() {
                return Err(error.into());
            }

            try_began_at = Instant::now();
            // Choose the connection for the next try. `None` means that a new one is opened.
            let may_resend_if_broken = is_reused && is_idempotent && self.settings.retries > 0;
            idle_connection = match error {
                // The instance sent GOAWAY without processing this request. A limit on these
                // retries would fail a burst of requests to an instance that takes only a few on
                // each connection. They make progress, because `GoneAway` means that the instance
                // has accepted some request.
                SendError::GoneAway(_) => take_idle(try_began_at),
                SendError::NotSent if is_reused => take_idle(try_began_at),
                // The other idle connections are probably closed too, so open a new one.
                SendError::Broken(_) if may_resend_if_broken => None,
                error => return Err(error.into()),
            };
            request.body_mut().restart();
        }
    }

    fn has_client_half_closed(&self) -> bool {
        let client_connection = self.interim.link();
        client_connection.is_some_and(|connection| connection.should_forward_close())
    }
}

impl AttemptError {
    /// Describes a timeout, and blames it on the client if the instance was waiting for the body.
    #[cold]
    pub fn timeout(body: &RequestBody, wants_http2: bool, time: Duration) -> AttemptError {
        let is_client_slow = body.waits_for_client() && !body.is_complete();
        // A request over HTTP/2 gets 504 even if its client is slow, because it may be gRPC. A gRPC
        // client often keeps its request body open on purpose, and does not recognize 408 as a
        // timeout.
        let status = if is_client_slow && !wants_http2 {
            StatusCode::REQUEST_TIMEOUT
        } else {
            StatusCode::GATEWAY_TIMEOUT
        };
        let (blame, reason) = if is_client_slow {
            (None, format!("no request data received for {time:?}"))
        } else {
            (
                Some(RequestResult::Failed),
                format!("no answer within {time:?}"),
            )
        };
        AttemptError {
            cause: Cause::Final(status),
            result: blame,
            reason,
            kind: FaultKind::TimedOut,
        }
    }
}

impl From<ConnectError> for AttemptError {
    #[cold]
    fn from(error: ConnectError) -> AttemptError {
        let (cause, blame) = match error {
            ConnectError::Unreachable(..) => (Cause::Unreachable, Some(RequestResult::Unreachable)),
            ConnectError::Exhausted(..) => (Cause::Unreachable, None),
            ConnectError::NoHttp2(_) => (Cause::Unusable, Some(RequestResult::Failed)),
        };
        AttemptError {
            cause,
            result: blame,
            reason: error.to_string(),
            kind: error.kind(),
        }
    }
}

impl From<SendError> for AttemptError {
    #[cold]
    fn from(error: SendError) -> AttemptError {
        let blamed = Some(RequestResult::Failed);
        let not_blamed = None;
        let kind = match &error {
            SendError::Broken(source) => fault_kind_of_break(&**source),
            SendError::NotSent | SendError::Reset(_) => FaultKind::ConnectionLost,
            _ => FaultKind::Other,
        };
        let (cause, blame, reason) = match error {
            SendError::NotSent => (Cause::Unusable, blamed, "it closed the connection".into()),
            SendError::GoneAway(source) | SendError::Refused(source) => {
                (Cause::Refused, not_blamed, source)
            }
            SendError::TooLarge => {
                let cause = Cause::Final(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
                (
                    cause,
                    not_blamed,
                    "it does not accept such a long head".into(),
                )
            }
            SendError::Broken(source) => (Cause::Broken, blamed, source),
            SendError::Cancelled(source) => (Cause::Cancelled, not_blamed, source),
            // The instance has reset only this stream, and the request itself may be at fault.
            SendError::Reset(source) => (Cause::Broken, not_blamed, source),
            SendError::Invalid(source) => (Cause::Invalid, blamed, source),
            SendError::Client(source) => {
                (Cause::Final(StatusCode::BAD_REQUEST), not_blamed, source)
            }
        };
        AttemptError {
            cause,
            result: blame,
            reason: without_link(&reason.to_string()).to_owned(),
            kind,
        }
    }
}

/// Removes the link to its own manual that rustls appends to some errors, because clients and
/// operators see this text.
fn without_link(error: &str) -> &str {
    error
        .split_once(": https://")
        .map_or(error, |(text, _)| text)
}

impl Cause {
    /// Returns the HTTP status that the client gets for this failure. A mesh proxy uses the same
    /// statuses as Envoy, because the mesh's routing configuration refers to them, for example to
    /// decide which requests to retry.
    pub fn status(self, is_mesh: bool) -> StatusCode {
        match self {
            Cause::Unreachable | Cause::Refused => StatusCode::SERVICE_UNAVAILABLE,
            Cause::Unusable | Cause::Broken | Cause::Cancelled if is_mesh => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Cause::Unusable | Cause::Broken | Cause::Cancelled | Cause::Invalid => {
                StatusCode::BAD_GATEWAY
            }
            Cause::Final(status) => status,
        }
    }

    /// Returns the kind of instance failure to report to the request's observer (its `Exchange`).
    /// Returns `None` if the client is at fault, or if the instance has cancelled the request on
    /// purpose.
    pub fn failure(self) -> Option<Failure> {
        match self {
            // The instance never accepted the request, although that may not be its own fault.
            Cause::Unreachable | Cause::Unusable | Cause::Refused => Some(Failure::Unreachable),
            Cause::Broken | Cause::Invalid => Some(Failure::Broken),
            Cause::Final(StatusCode::GATEWAY_TIMEOUT) => Some(Failure::Timeout),
            Cause::Cancelled | Cause::Final(_) => None,
        }
    }

    /// Returns true if the request can be retried safely after a failure with this cause.
    pub fn is_safe_to_repeat(self, request: &Request<RequestBody>) -> bool {
        match self {
            Cause::Unreachable | Cause::Unusable | Cause::Refused => true,
            Cause::Broken | Cause::Invalid => is_idempotent(request),
            Cause::Cancelled | Cause::Final(_) => false,
        }
    }
}

/// Returns true if processing a request twice has the same effect as processing it once.
fn is_idempotent(request: &Request<RequestBody>) -> bool {
    request.method().is_idempotent()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_no_link_to_the_manual_of_a_library() {
        let error = SendError::Broken("no close_notify: https://example.org/manual#eof".into());
        assert_eq!(AttemptError::from(error).reason, "no close_notify");
    }
}
