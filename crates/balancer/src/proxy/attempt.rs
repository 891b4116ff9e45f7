//! Sends a request to one instance, and decides whether it may be sent again.
//!
//! That is so if the instance did not get it or has not begun with it, or if it is short and
//! carrying it out twice changes nothing. An instance that is only slow would carry it out twice,
//! so a request is not sent again after a timeout.
//! Source: RFC 9110, section 9.2.2.

use std::time::Duration;

use hyper::{Method, Request, Response, StatusCode, Version};
use tokio::task::yield_now;

use super::client_io::InterimAnswers;
use super::upload::RequestBody;
use super::upstream::{ConnectError, Connection, InstanceBody, SendError, Upstreams, is_go_away};
use crate::target::RequestResult;

/// A request to an instance.
pub struct Attempt<'a> {
    pub upstreams: &'a Upstreams,
    pub address: &'a str,
    /// How long it may take to connect, and to answer.
    pub times: (Duration, Duration),
    pub interim: Option<&'a InterimAnswers>,
}

/// Why an instance gave no answer.
pub struct Failed {
    /// None if the instance is not to blame.
    pub result: Option<RequestResult>,
    pub reason: String,
    pub status: StatusCode,
    /// The body from its start, if the request may be sent again.
    pub again: Option<RequestBody>,
    /// True if the same instance may take it the next time.
    pub is_refused: bool,
    /// True if its connection had been idle, so the instance may have closed it just then.
    pub was_idle: bool,
}

impl Attempt<'_> {
    /// Sends a request, and waits for the head of its answer.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(
        &self,
        request: &mut Request<RequestBody>,
    ) -> Result<Response<InstanceBody>, Failed> {
        let wants_http2 = request.version() == Version::HTTP_2;
        loop {
            let body = request.body().clone();
            let (connection, was_idle) = match self.connect(wants_http2, is_safe(request)).await {
                Ok(connection) => connection,
                Err(ConnectError { reason, is_own }) => {
                    let result = (!is_own).then_some(RequestResult::Unreachable);
                    let (status, again) = (StatusCode::BAD_GATEWAY, Some(body));
                    return Err(Failed {
                        result,
                        reason,
                        status,
                        again,
                        is_refused: false,
                        was_idle: false,
                    });
                }
            };
            let sent = tokio::select! {
                biased;
                sent = connection.send(request, self.interim) => sent,
                () = body.silence(self.times.1) => return Err(self.late(&body, wants_http2)),
            };
            match sent {
                Ok(response) => return Ok(response),
                // The instance has closed the idle connection: take another one.
                Err(SendError::NotSent) if was_idle => {}
                Err(SendError::Refused(error)) if was_idle && is_go_away(&error) => {
                    match body.again() {
                        Some(body) => *request.body_mut() = body,
                        None => return Err(failed(SendError::Refused(error), request)),
                    }
                }
                Err(error) => return Err(Failed { was_idle, ..failed(error, request) }),
            }
        }
    }

    /// A connection, and whether it was idle before.
    async fn connect(
        &self,
        wants_http2: bool,
        is_safe: bool,
    ) -> Result<(Connection, bool), ConnectError> {
        if let Some(idle) = self.upstreams.take(self.address, wants_http2) {
            // The instance may have closed it just now. Nobody could say whether it got the
            // request.
            if !is_safe {
                yield_now().await;
            }
            return Ok((idle, true));
        }
        // Boxed, so that requests do not carry the memory of a TLS handshake.
        let connected =
            Box::pin(self.upstreams.connect(self.address, wants_http2, self.times.0)).await;
        connected.map(|connection| (connection, false))
    }

    /// There was no answer in time.
    fn late(&self, body: &RequestBody, wants_http2: bool) -> Failed {
        let time = self.times.1;
        let is_client_slow = body.waits_for_client();
        let status = match is_client_slow {
            // Clients of gRPC often keep their side open. They know only 504 as a timeout.
            true if !wants_http2 => StatusCode::REQUEST_TIMEOUT,
            _ => StatusCode::GATEWAY_TIMEOUT,
        };
        let (result, reason) = match is_client_slow {
            true => (None, format!("no request data received for {time:?}")),
            false => (Some(RequestResult::Failed), format!("no answer within {time:?}")),
        };
        Failed { result, reason, status, again: None, is_refused: false, was_idle: false }
    }
}

/// True if carrying a request out twice changes nothing.
fn is_safe(request: &Request<RequestBody>) -> bool {
    request.method().is_idempotent() && request.method() != Method::CONNECT
}

fn failed(error: SendError, request: &Request<RequestBody>) -> Failed {
    let (body, wants_http2) = (request.body(), request.version() == Version::HTTP_2);
    let bad = |reason, again| {
        let (result, status) = (Some(RequestResult::Failed), StatusCode::BAD_GATEWAY);
        Failed { result, reason, status, again, is_refused: false, was_idle: false }
    };
    match error {
        SendError::NotSent => bad("it closed the connection".to_owned(), Some(body.clone())),
        SendError::Refused(error) => {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            let failed = bad(error.to_string(), body.again());
            Failed { result: None, status, is_refused: true, ..failed }
        }
        SendError::Client(error) => {
            let status = StatusCode::BAD_REQUEST;
            Failed { result: None, status, ..bad(error.to_string(), None) }
        }
        SendError::Unclear(error) => {
            let again = is_safe(request).then(|| body.again()).flatten();
            let failed = bad(error.to_string(), again);
            // The client chose HTTP/2, which the instance may not speak.
            Failed { result: failed.result.filter(|_| !wants_http2), ..failed }
        }
    }
}
