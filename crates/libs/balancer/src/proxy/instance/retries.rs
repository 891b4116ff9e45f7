//! Tries one instance after another, until there is a response for the client.
//!
//! A *safe* retry cannot do harm, since the instance has not processed the request or its method is
//! idempotent. Any other retry happens only if the route's retry *policy* asks for it. The two
//! kinds are counted separately, and both draw on the service's retry *budget*.
//!
//! A retry takes two decisions. `claim_retry` allows it and pays for it. Then `select` must find an
//! instance, or else the delivery ends with the result of the previous attempt.
//!
//! Invariant: a retry goes to an instance that has not been tried yet, as long as there is one.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use hyper::{HeaderMap, Request, Response, Version};
use tokio::time::sleep;

use super::attempt::{Attempt, AttemptError, Cause};
use super::login::{self, Logins};
use super::upstream::{Connection, InstanceBody, Upstreams};
use crate::LoadBalancer;
use crate::proxy::body::{GRPC_STATUS, GRPC_UNAVAILABLE, Lease, Owner, is_grpc_unavailable};
use crate::proxy::connection::Interim;
use crate::proxy::head::lookup::has_header;
use crate::proxy::head::prepare::{InstanceHost, Route, is_grpc};
use crate::proxy::progress::Progress;
use crate::proxy::refusal::Refusal;
use crate::proxy::router::RetryPolicy;
use crate::proxy::router::requests::rewrite_host;
use crate::proxy::services::{self, random};
use crate::proxy::tally::Fault;
use crate::proxy::upload::{Deadline, RequestBody};
use crate::selection::{self, Selection};
use crate::target::{RequestResult, Target};

/// The bounds of the delay between retries, which are Envoy's defaults.
const BACK_OFF_MS_FIRST: u64 = 25;
const BACK_OFF_MS_MAX: u64 = 250;

/// One request with all its attempts.
pub struct Delivery<'a> {
    pub settings: &'a LoadBalancer,
    pub upstreams: &'a Rc<Upstreams>,
    pub route: &'a Route,
    /// The connections to instances that this client has authenticated with NTLM or Negotiate.
    pub logins: &'a Rc<Logins>,
    /// Passes interim (1xx) responses on to the client.
    pub interim: &'a Interim<'a>,
    pub deadline: Option<&'a Deadline>,
    /// The progress of the client's request.
    pub(in crate::proxy) progress: &'a Progress,
}

/// The result of sending a request to one service instance. The `Lease` holds the request's
/// resources until the body of the response ends.
type AttemptResult = Result<(Response<InstanceBody>, Lease), AttemptError>;

/// What has been tried for one request, at all of its backends.
#[derive(Default)]
pub struct Attempts {
    /// The ids of the current backend's instances that have been tried.
    tried: Vec<String>,
    /// The address of the last instance that has sent no response.
    failed_address: String,
    safe_retries: u32,
    retries_by_policy: u32,
}

/// A request that one backend has not answered.
pub struct Undelivered {
    /// What the client gets, unless another backend answers.
    pub refusal: Refusal,
    /// True if the backend has no instance left, and another backend may safely get the request.
    pub may_fall_back: bool,
}

impl Delivery<'_> {
    /// Sends the request, with retries, and returns the response of the last attempt.
    ///
    /// # Errors
    /// Fails if no instance is available, or the last attempt produces no response.
    pub async fn run(
        &self,
        request: &mut Request<RequestBody>,
        attempts: &mut Attempts,
    ) -> Result<(Response<InstanceBody>, Lease), Undelivered> {
        let service = &self.route.service;
        // Forget which instances were tried at the previous backend. This backend may have
        // instances with the same ids, for example at another port.
        attempts.tried.clear();
        // The result of the previous attempt. The client gets it if no instance is left for a
        // retry.
        let mut last_result: Option<Box<AttemptResult>> = None;
        // This is the HTTP version towards the instance, which may differ from the client's.
        let is_http1 = request.version() != Version::HTTP_2;
        let mut has_untried_instances = false;
        let result = loop {
            let selection = service.selection().await;
            let is_retry = last_result.is_some();
            let mut now = services::now();
            // NTLM and Negotiate authenticate a whole connection, so use the one on which this
            // client has logged in.
            let (target, login_connection) = match self.logins.take(service, &selection) {
                Some((target, connection)) if is_http1 && !is_retry => {
                    (Some(target), Some(Connection::Http1(connection)))
                }
                unusable => {
                    // If the client has logged in to an instance with NTLM or Negotiate, close the
                    // connection that was kept for that login. That connection uses HTTP/1, so an
                    // HTTP/2 request cannot use it, and a retry should go to another instance.
                    drop(unusable);
                    let last = last_result.as_deref();
                    (self.select(&selection, &attempts.tried, last, now), None)
                }
            };
            let Some(target) = target else {
                if let Some(result) = last_result {
                    break *result;
                }
                return Err(Undelivered {
                    refusal: Refusal::no_instance(self.settings, &service.name, &selection),
                    may_fall_back: true,
                });
            };

            if is_retry {
                // Release the previous attempt's response before the next attempt starts.
                drop(last_result.take());
                request.body_mut().restart();
                if self.needs_back_off(target, attempts) {
                    Box::pin(sleep(back_off(attempts.tried.len()))).await;
                    now = services::now();
                }
            }
            if self.progress.is_logged() {
                self.log_sending(target, is_retry);
            }
            let saved_headers = self.save_headers(request, is_http1);
            let result = self.attempt(request, target, login_connection, now).await;
            let will_retry = self.claim_retry(&result, request, attempts);
            if self.progress.is_logged() {
                self.log_attempt(target, &result, will_retry);
            }
            if result.is_err() {
                let tried_count = attempts.tried.len() + 1;
                has_untried_instances = !will_retry && selection.targets().count() > tried_count;
                attempts.failed_address.clone_from(&target.instance.address);
            }
            if !will_retry {
                break result;
            }
            attempts.tried.push(target.instance.id.clone());
            if let Some(headers) = saved_headers {
                *request.headers_mut() = *headers;
            }
            last_result = Some(Box::new(result));
        };
        result.map_err(|error| {
            let may_fall_back = !has_untried_instances
                && error.cause.is_safe_to_repeat(request)
                && attempts.safe_retries <= self.settings.retries
                && request.body().can_restart();
            Undelivered {
                refusal: self.error_for_client(error, &attempts.failed_address),
                may_fall_back,
            }
        })
    }

    #[cold]
    fn log_sending(&self, target: &Target, is_retry: bool) {
        tracing::debug!(
            request = self.progress.number,
            service = self.route.service.name,
            instance = target.instance.id,
            address = target.instance.address,
            is_retry,
            "sending the request to an instance"
        );
    }

    #[cold]
    fn log_attempt(&self, target: &Target, result: &AttemptResult, will_retry: bool) {
        let request = self.progress.number;
        let instance = &*target.instance.id;
        match result {
            Ok((response, _)) => {
                let status = response.status().as_u16();
                tracing::debug!(
                    request,
                    instance,
                    status,
                    will_retry,
                    "the instance responded"
                );
            }
            Err(AttemptError { reason, .. }) => {
                tracing::debug!(request, instance, reason, will_retry, "the attempt failed");
            }
        }
    }

    /// Returns true if a retry goes to an instance that was already tried, and the route has a
    /// retry policy. Without one, an instance is tried again only after it has turned an HTTP/2
    /// stream away, and there is no delay.
    #[cold]
    fn needs_back_off(&self, target: &Target, attempts: &Attempts) -> bool {
        self.policy().is_some() && attempts.tried.contains(&target.instance.id)
    }

    fn policy(&self) -> Option<&RetryPolicy> {
        self.route.retries.as_deref()
    }

    /// Copies the request's headers if a retry could otherwise find them gone.
    ///
    /// Parsing an HTTP/1 response empties the request's header map, to reuse its memory. Only a
    /// retry policy resends a request after a response.
    fn save_headers(
        &self,
        request: &Request<RequestBody>,
        is_http1: bool,
    ) -> Option<Box<HeaderMap>> {
        let needs_copy = is_http1 && self.policy().is_some();
        needs_copy.then(|| Box::new(request.headers().clone()))
    }

    /// Converts the error of the last attempt to the error that the client gets.
    #[cold]
    fn error_for_client(&self, error: AttemptError, address: &str) -> Refusal {
        let AttemptError {
            cause,
            reason,
            kind,
            ..
        } = error;
        let status = cause.status(self.route.is_mesh);
        let text = format!("an instance of {}: {reason}", self.route.service.name);
        let refusal = Refusal::new(status, text);
        let failure = cause.failure();
        let fault = || Fault::new(kind, format!("the instance at {address}: {reason}"));
        Refusal {
            is_cancelled: cause == Cause::Cancelled,
            names_service: true,
            failure,
            fault: failure.map(|_| Box::new(fault())),
            ..refusal
        }
    }

    /// Selects the instance for the next attempt. `last` is the result of the previous attempt.
    fn select<'a>(
        &self,
        selection: &'a Selection,
        tried: &[String],
        last: Option<&AttemptResult>,
        now: Duration,
    ) -> Option<&'a Target> {
        let key = self.route.key;
        let choice = selection::Request {
            now,
            random: random(),
            key,
            tried,
        };
        if let Some(pinned) = self
            .route
            .pin
            .and_then(|pin| selection.select_pinned(pin, &choice))
        {
            return Some(pinned);
        }
        if let Some(target) = selection.select(&choice) {
            return Some(target);
        }

        // No untried instance is left. An instance may be tried again if the route has a retry
        // policy. That is also allowed if the last instance turned the HTTP/2 stream away, because
        // it has then not processed the request.
        let last = last?;
        if self.policy().is_none() && !is_stream_turned_away(last) {
            return None;
        }
        selection.select(&selection::Request {
            tried: &[],
            ..choice
        })
    }

    /// Sends the request to one instance, and records the outcome in the statistics of that
    /// instance.
    async fn attempt(
        &self,
        request: &mut Request<RequestBody>,
        target: &Target,
        login_connection: Option<Connection>,
        sent_at: Duration,
    ) -> AttemptResult {
        let Delivery {
            settings,
            upstreams,
            interim,
            ..
        } = *self;
        let address = &*target.instance.address;
        let is_http2 = request.version() == Version::HTTP_2;
        let open_request = target.begin();
        let body = request.body().clone();
        self.progress.wait_for(target, sent_at);
        let is_authenticated =
            login_connection.is_some() || login::has_credentials(request.headers());
        let owner = self.connection_owner(is_authenticated);
        let is_grpc = is_http2 && is_grpc(request.headers());
        if self.route.host != InstanceHost::OfRequest {
            rewrite_host(request, self.route.host, address);
        }
        if let Some(exchange) = &self.route.exchange {
            exchange.note_instance(&target.instance);
        }

        let attempt = Attempt {
            upstreams,
            settings,
            address,
            began_at: services::instant_of(sent_at),
            interim,
        };
        let sent = {
            let sending = pin!(attempt.send(request, login_connection));
            match self.deadline {
                None => sending.await,
                Some(deadline) => tokio::select! {
                    biased;
                    () = Box::pin(deadline.reached()) => {
                        Err(AttemptError::timeout(&body, is_http2, deadline.time))
                    }
                    sent = sending => sent,
                },
            }
        };
        record_outcome(&self.route.service.name, target, sent_at, is_http2, &sent);

        let response = sent?;
        // If the instance responds with a status other than 2xx, it is assumed not to want the rest
        // of the request's body. Keep a handle to that body, so that an unfinished upload can be
        // aborted when the response ends.
        let rejected_upload = if response.status().is_success() {
            None
        } else {
            Some(body)
        };
        let lease = Lease {
            owner,
            is_grpc,
            refused: rejected_upload,
            open: open_request,
        };
        Ok((response, lease))
    }

    /// Decides who may reuse the connection to the instance after the response.
    fn connection_owner(&self, is_authenticated: bool) -> Owner {
        if !is_authenticated {
            return Owner::Everybody(self.upstreams.clone());
        }
        // NTLM and Negotiate credentials authenticate the whole connection to the instance. The
        // streams of an HTTP/2 client may belong to different users, so none of them may reuse that
        // connection. Only an HTTP/1 client has a `link`.
        let is_http2_client = self.interim.link().is_none();
        if is_http2_client {
            Owner::Nobody
        } else {
            Owner::Client(self.logins.clone(), self.route.service.clone())
        }
    }

    /// Decides whether to retry after this result. A retry is counted in `attempts`, and charged to
    /// the service's retry budget.
    fn claim_retry(
        &self,
        result: &AttemptResult,
        request: &Request<RequestBody>,
        attempts: &mut Attempts,
    ) -> bool {
        let policy = self.policy();
        let policy_retries_max = policy.map_or(0, |policy| policy.count);
        let safe_retries_max = policy_retries_max.max(self.settings.retries);
        let (count, count_max) = match result {
            Err(failed) if failed.cause.is_safe_to_repeat(request) => {
                (&mut attempts.safe_retries, safe_retries_max)
            }
            _ if policy.is_some_and(|policy| asks_for_retry(policy, result)) => {
                (&mut attempts.retries_by_policy, policy_retries_max)
            }
            _ => return false,
        };
        *count += 1;
        if *count > count_max || !request.body().can_restart() {
            return false;
        }
        // The retry budget protects instances from extra load. If the instance turned the HTTP/2
        // stream away, it did no work, so this retry does not count against the budget.
        let budget = &self.route.service.retries;
        is_stream_turned_away(result) || budget.spend()
    }
}

/// Returns true if the instance has turned the HTTP/2 stream away without processing it.
fn is_stream_turned_away(result: &AttemptResult) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.cause == Cause::Refused)
}

/// Returns true if a route's retry policy covers the result of an attempt.
///
/// Source: Envoy 1.39 documentation, "Router", the header `x-envoy-retry-on`.
fn asks_for_retry(policy: &RetryPolicy, result: &AttemptResult) -> bool {
    match result {
        Ok((response, lease)) => {
            let status = response.status().as_u16();
            let sent_code = response
                .headers()
                .get(GRPC_STATUS)
                .and_then(|code| code.to_str().ok());
            if let Some(code) = sent_code {
                return lists_grpc_code(policy, code);
            }
            // A gRPC client interprets these statuses of a proxy as `UNAVAILABLE`.
            let implies_unavailable = lease.is_grpc && (502..=504).contains(&status);
            if implies_unavailable && lists_grpc_code(policy, GRPC_UNAVAILABLE) {
                return true;
            }
            policy.statuses.contains(&status.into())
        }
        Err(AttemptError {
            cause: Cause::Final(_),
            ..
        }) => false,
        // A policy that lists all of 502 to 504 also covers a missing response, as Envoy's `5xx`
        // and `gateway-error` do. An individual status only matches actual responses.
        Err(_) => policy.on_reset || (502..=504).all(|status| policy.statuses.contains(&status)),
    }
}

/// `policy.statuses` holds both HTTP statuses and gRPC codes. They cannot collide, because the gRPC
/// codes are below 100.
fn lists_grpc_code(policy: &RetryPolicy, code: &str) -> bool {
    code.parse()
        .is_ok_and(|code| policy.statuses.contains(&code))
}

/// Returns a random, exponentially growing delay before the same instance is tried again.
fn back_off(attempts: usize) -> Duration {
    let doublings = attempts.min(8) - 1;
    let ms_max = (BACK_OFF_MS_FIRST << doublings).min(BACK_OFF_MS_MAX);
    Duration::from_millis(random() % ms_max)
}

/// Updates an instance's statistics with the outcome of an attempt, which may eject the instance.
fn record_outcome(
    service: &str,
    target: &Target,
    sent_at: Duration,
    is_http2: bool,
    sent: &Result<Response<InstanceBody>, AttemptError>,
) {
    let status;
    let (verdict, reason) = match sent {
        Ok(response) => {
            status = response.status();
            if (502..=504).contains(&status.as_u16()) {
                (RequestResult::Failed, status.as_str())
            } else if is_http2 && is_grpc_unavailable(response.headers()) {
                (RequestResult::Failed, "UNAVAILABLE")
            } else {
                (RequestResult::Good, "")
            }
        }
        Err(AttemptError {
            result: Some(verdict),
            reason,
            ..
        }) => (*verdict, &**reason),
        // The instance is not to blame for this error, so its statistics stay as they are.
        Err(_) => return,
    };
    let now = services::now();
    // A failure over an HTTP version that the instance does not support is not counted. Otherwise,
    // one client could eject it for everyone by asking for gRPC or for an upgrade.
    if matches!(verdict, RequestResult::Failed) && target.lacks_protocol(is_http2) {
        return;
    }
    if matches!(verdict, RequestResult::Good) && sent.as_ref().is_ok_and(proves_protocol) {
        target.add_protocol(is_http2);
    }
    if verdict == RequestResult::Good {
        target.readmit(sent_at);
    }
    target.add_latency(now.saturating_sub(sent_at), now);
    if let Some(ejection_time) = target.learn(verdict, now) {
        target.set_reason(reason);
        let instance = &*target.instance.id;
        let address = &*target.instance.address;
        tracing::warn!(
            service,
            instance,
            address,
            reason,
            time = ?ejection_time,
            "an instance is failing and will get no requests for a while"
        );
    }
}

/// Returns true if a response reports success, both in its HTTP status and in any gRPC status.
///
/// Only such a response proves that an instance supports an HTTP version. An error response may
/// come from a sidecar proxy that did not reach the instance.
fn proves_protocol(response: &Response<InstanceBody>) -> bool {
    let headers = response.headers();
    // The header is usually absent, and `has_header` finds that out faster than `get`.
    let has_grpc_error = has_header(headers, &GRPC_STATUS)
        && headers.get(GRPC_STATUS).is_some_and(|code| code != "0");
    response.status().as_u16() < 400 && !has_grpc_error
}
