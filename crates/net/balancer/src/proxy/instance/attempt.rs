//! Sends a request to one instance, and tells whether it may be sent again.
//!
//! That is so if the instance did not get it or has not begun with it, or if carrying it out twice
//! changes nothing. An instance that is only slow would carry it out twice, so a request is not
//! sent again after a timeout.
//! Source: RFC 9110, section 9.2.2; RFC 9112, section 9.3.1.

use std::time::Duration;

use hyper::{Request, Response, StatusCode, Version};
use tokio::task::yield_now;

use super::errors::{ConnectError, SendError};
use super::upstream::{Connection, InstanceBody, Upstreams};
use crate::proxy::connection::Interim;
use crate::proxy::refusal::Failure;
use crate::proxy::upload::RequestBody;
use crate::rounds;
use crate::settings::LoadBalancer;
use crate::target::RequestResult;

/// A request to an instance.
pub struct Attempt<'a> {
    pub upstreams: &'a Upstreams,
    pub settings: &'a LoadBalancer,
    pub address: &'a str,
    pub interim: &'a Interim<'a>,
}

/// Why an instance gave no answer.
pub struct Failed {
    pub cause: Cause,
    /// None if the instance is not to blame.
    pub result: Option<RequestResult>,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// There is no connection.
    Unreachable,
    /// The instance has accepted one, and then failed before it got the request.
    Unusable,
    /// The instance has not begun with the request, and may take it the next time.
    Refused,
    /// The instance has ended the request, and may have carried it out.
    Broken,
    /// The same, on purpose.
    Cancelled,
    /// Its response is not valid.
    Invalid,
    /// A timeout, or the client's fault.
    Final(StatusCode),
}

impl Attempt<'_> {
    /// Sends a request, and waits for the head of its answer. `own` is the client's connection.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(
        &self,
        request: &mut Request<RequestBody>,
        own: Option<Connection>,
    ) -> Result<Response<InstanceBody>, Failed> {
        let wants_http2 = request.version() == Version::HTTP_2;
        let is_safe = is_safe(request);
        let reuse = || self.upstreams.take(self.address, wants_http2);
        let mut open = own.or_else(reuse);
        loop {
            let was_open = open.is_some();
            let connection = match open {
                Some(connection) => connection,
                // Boxed, so that requests do not carry the memory of a TLS handshake.
                None => Box::pin(self.upstreams.connect(self.address, wants_http2)).await?,
            };
            if was_open && !wants_http2 {
                if is_safe {
                    rounds::before_write().await;
                } else {
                    // The instance may have closed it just now, and the request cannot be repeated.
                    yield_now().await;
                }
            }
            let body = request.body().clone();
            let time = self.settings.response_timeout.to_std();
            let error = tokio::select! {
                biased;
                sent = connection.send(request, self.interim) => match sent {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                },
                () = body.silence(time) => return Err(Failed::late(&body, wants_http2, time)),
            };
            open = match error {
                // The instance has only done as the client did.
                _ if self
                    .interim
                    .link()
                    .is_some_and(|link| link.has_half_closed()) =>
                {
                    return Err(SendError::Client("the client has closed its side".into()).into());
                }
                SendError::GoneAway(_) if body.can_restart() => reuse(),
                error if !was_open || !body.can_restart() => return Err(error.into()),
                SendError::NotSent => reuse(),
                // Other idle connections are probably closed too.
                SendError::Broken(_) if is_safe && self.settings.retries > 0 => None,
                error => return Err(error.into()),
            };
            request.body_mut().restart();
        }
    }
}

impl Failed {
    /// There was no answer in time.
    pub fn late(body: &RequestBody, wants_http2: bool, time: Duration) -> Failed {
        let is_client_slow = body.waits_for_client() && !body.is_complete();
        let status = match is_client_slow {
            // Clients of gRPC often keep their side open. They know only 504 as a timeout.
            true if !wants_http2 => StatusCode::REQUEST_TIMEOUT,
            _ => StatusCode::GATEWAY_TIMEOUT,
        };
        let (result, reason) = if is_client_slow {
            (None, format!("no request data received for {time:?}"))
        } else {
            (
                Some(RequestResult::Failed),
                format!("no answer within {time:?}"),
            )
        };
        Failed {
            cause: Cause::Final(status),
            result,
            reason,
        }
    }
}

impl From<ConnectError> for Failed {
    fn from(error: ConnectError) -> Failed {
        let (cause, result) = match error {
            ConnectError::Unreachable(_) => (Cause::Unreachable, Some(RequestResult::Unreachable)),
            ConnectError::Exhausted(_) => (Cause::Unreachable, None),
            ConnectError::NoHttp2(_) => (Cause::Unusable, Some(RequestResult::Failed)),
        };
        Failed {
            cause,
            result,
            reason: error.to_string(),
        }
    }
}

impl From<SendError> for Failed {
    fn from(error: SendError) -> Failed {
        let blamed = Some(RequestResult::Failed);
        let (cause, result, reason) = match error {
            SendError::NotSent => (Cause::Unusable, blamed, "it closed the connection".into()),
            SendError::GoneAway(why) | SendError::Refused(why) => (Cause::Refused, None, why),
            SendError::TooLarge => {
                let cause = Cause::Final(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
                (cause, None, "it does not accept such a long head".into())
            }
            SendError::Broken(why) => (Cause::Broken, blamed, why),
            SendError::Cancelled(why) => (Cause::Cancelled, None, why),
            SendError::Reset(why) => (Cause::Broken, None, why),
            SendError::Invalid(why) => (Cause::Invalid, blamed, why),
            SendError::Client(why) => (Cause::Final(StatusCode::BAD_REQUEST), None, why),
        };
        Failed {
            cause,
            result,
            reason: reason.to_string(),
        }
    }
}

impl Cause {
    /// In the mesh, routes name the statuses that Envoy gives.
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

    /// None if it is the client's doing, or the instance's own decision.
    pub fn failure(self) -> Option<Failure> {
        match self {
            Cause::Unreachable | Cause::Unusable | Cause::Refused => Some(Failure::Unreachable),
            Cause::Broken | Cause::Invalid => Some(Failure::Broken),
            Cause::Final(StatusCode::GATEWAY_TIMEOUT) => Some(Failure::Timeout),
            Cause::Cancelled | Cause::Final(_) => None,
        }
    }

    /// True if another attempt does no harm.
    pub fn is_safe_to_repeat(self, request: &Request<RequestBody>) -> bool {
        match self {
            Cause::Unreachable | Cause::Unusable | Cause::Refused => true,
            Cause::Broken | Cause::Invalid => is_safe(request),
            Cause::Cancelled | Cause::Final(_) => false,
        }
    }
}

/// True if carrying a request out twice changes nothing.
fn is_safe(request: &Request<RequestBody>) -> bool {
    request.method().is_idempotent()
}
