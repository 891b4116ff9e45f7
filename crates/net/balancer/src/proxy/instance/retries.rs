//! Sends a request to one instance after the other, until there is an answer for the client.
//!
//! Invariant: a retry goes to an instance that has not had the request, as long as there is one.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use hyper::{Request, Response, Version};
use tokio::time::sleep;

use super::attempt::{Attempt, Cause, Failed};
use super::login::{self, Logins};
use super::upstream::{Connection, InstanceBody, Upstreams};
use crate::LoadBalancer;
use crate::proxy::body::{GRPC_STATUS, GRPC_UNAVAILABLE, Lease, Owner};
use crate::proxy::connection::Interim;
use crate::proxy::head::prepare::{InstanceHost, Route, is_grpc};
use crate::proxy::refusal::Refusal;
use crate::proxy::router::RetryPolicy;
use crate::proxy::router::requests::rewrite_host;
use crate::proxy::services::{self, random};
use crate::proxy::upload::{Deadline, RequestBody};
use crate::selection::{self, Selection};
use crate::target::{RequestResult, Target};

/// One request with all its attempts.
pub struct Delivery<'a> {
    pub settings: &'a LoadBalancer,
    pub upstreams: &'a Rc<Upstreams>,
    pub route: &'a Route,
    pub logins: &'a Rc<Logins>,
    pub interim: &'a Interim<'a>,
    pub deadline: Option<&'a Deadline>,
}

type AttemptResult = Result<(Response<InstanceBody>, Lease), Failed>;

#[derive(Default)]
struct Attempts {
    /// The ids of their instances.
    tried: Vec<String>,
    safe_retries: u32,
    retries_by_policy: u32,
}

impl Delivery<'_> {
    /// # Errors
    /// If no instance has answered.
    pub async fn run(
        &self,
        request: &mut Request<RequestBody>,
    ) -> Result<(Response<InstanceBody>, Lease), Refusal> {
        let Route {
            service,
            retries: policy,
            ..
        } = self.route;
        let mut attempts = Attempts::default();
        let mut last = None::<Box<AttemptResult>>;
        let is_http1 = request.version() != Version::HTTP_2;
        let result = loop {
            let selection = service.selection().await;
            let login = self.logins.take(service, &selection);
            let (target, own) = match login.filter(|_| is_http1 && last.is_none()) {
                Some((target, own)) => (Some(target), Some(Connection::Http1(own))),
                None => (
                    self.select(&selection, &attempts.tried, last.as_deref()),
                    None,
                ),
            };
            let Some(target) = target else {
                let settings = self.settings;
                break *last
                    .ok_or_else(|| Refusal::no_instance(settings, &service.name, &selection))?;
            };
            if last.take().is_some() {
                request.body_mut().restart();
                if policy.is_some() && attempts.tried.contains(&target.instance.id) {
                    Box::pin(sleep(back_off(attempts.tried.len()))).await;
                }
            }
            // A response with HTTP/1 takes over the memory of the headers.
            let headers =
                (is_http1 && policy.is_some()).then(|| Box::new(request.headers().clone()));
            let result = self.attempt(request, target, own).await;
            if !self.wants_retry(&result, request, &mut attempts) {
                break result;
            }
            attempts.tried.push(target.instance.id.clone());
            if let Some(headers) = headers {
                *request.headers_mut() = *headers;
            }
            last = Some(result.into());
        };
        request.body().stop_keeping();
        result.map_err(|Failed { cause, reason, .. }| {
            let status = cause.status(self.route.is_mesh);
            let refusal =
                Refusal::new(status, format!("an instance of {}: {reason}", service.name));
            Refusal {
                is_cancelled: cause == Cause::Cancelled,
                failure: cause.failure(),
                ..refusal
            }
        })
    }

    fn select<'a>(
        &self,
        selection: &'a Selection,
        tried: &[String],
        last: Option<&AttemptResult>,
    ) -> Option<&'a Target> {
        let now = services::now();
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
        let may_return = self.route.retries.is_some() && last.is_some()
            || matches!(
                last,
                Some(Err(Failed {
                    cause: Cause::Refused,
                    ..
                }))
            );
        let any = || {
            may_return.then(|| {
                selection.select(&selection::Request {
                    tried: &[],
                    ..choice
                })
            })
        };
        selection.select(&choice).or_else(|| any().flatten())
    }

    async fn attempt(
        &self,
        request: &mut Request<RequestBody>,
        target: &Target,
        own: Option<Connection>,
    ) -> AttemptResult {
        let Delivery {
            settings,
            upstreams,
            interim,
            ..
        } = *self;
        let address = &*target.instance.address;
        let is_http2 = request.version() == Version::HTTP_2;
        let open = target.begin();
        let body = request.body().clone();
        let sent_at = services::now();
        let owner = match own.is_some() || login::has_credentials(request.headers()) {
            false => Owner::Everybody(upstreams.clone()),
            // The streams of one connection may belong to different users.
            true if self.interim.link().is_none() => Owner::Nobody,
            true => Owner::Client(self.logins.clone(), self.route.service.clone()),
        };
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
            interim,
        };
        let overdue = async {
            let Some(deadline) = self.deadline else {
                return pending().await;
            };
            Box::pin(deadline.reached()).await;
            Failed::late(&body, is_http2, deadline.time)
        };
        let sent = tokio::select! {
            biased;
            failed = overdue => Err(failed),
            sent = attempt.send(request, own) => sent,
        };
        learn(&self.route.service.name, (target, sent_at), is_http2, &sent);
        sent.map(|answer| {
            let refused = (!answer.status().is_success()).then_some(body);
            (
                answer,
                Lease {
                    owner,
                    is_grpc,
                    refused,
                    open,
                },
            )
        })
    }

    /// Counts the retry, if there is to be one.
    fn wants_retry(
        &self,
        result: &AttemptResult,
        request: &Request<RequestBody>,
        attempts: &mut Attempts,
    ) -> bool {
        let policy = self.route.retries.as_deref();
        let by_policy = policy.map_or(0, |policy| policy.count);
        let (count, count_max) = match result {
            Err(failed) if failed.cause.is_safe_to_repeat(request) => (
                &mut attempts.safe_retries,
                by_policy.max(self.settings.retries),
            ),
            _ if policy.is_some_and(|policy| asks_for_retry(policy, result)) => {
                (&mut attempts.retries_by_policy, by_policy)
            }
            _ => return false,
        };
        *count += 1;
        // A refused stream has cost its instance nothing.
        let is_free = matches!(
            result,
            Err(Failed {
                cause: Cause::Refused,
                ..
            })
        );
        *count <= count_max
            && request.body().can_restart()
            && (is_free || self.route.service.retries.spend())
    }
}

/// Source: Envoy 1.39 documentation, "Router", the header `x-envoy-retry-on`.
fn asks_for_retry(policy: &RetryPolicy, result: &AttemptResult) -> bool {
    match result {
        Ok((answer, lease)) => {
            let status = answer.status().as_u16();
            // A client of gRPC takes these statuses of a proxy for UNAVAILABLE.
            let implied =
                (lease.is_grpc && (502..=504).contains(&status)).then_some(GRPC_UNAVAILABLE);
            let sent = answer
                .headers()
                .get(GRPC_STATUS)
                .and_then(|code| code.to_str().ok());
            let of_grpc = sent.or(implied).and_then(|code| code.parse().ok());
            let of_http = sent.is_none().then_some(status.into());
            [of_grpc, of_http]
                .iter()
                .flatten()
                .any(|status| policy.statuses.contains(status))
        }
        Err(Failed {
            cause: Cause::Final(_),
            ..
        }) => false,
        // As `5xx` and `gateway-error` do. A single status stands only for responses.
        Err(_) => policy.on_reset || (502..=504).all(|status| policy.statuses.contains(&status)),
    }
}

/// The pause before an instance gets a request again.
fn back_off(attempts: usize) -> Duration {
    let ms_max = (BACK_OFF_MS_FIRST << (attempts.min(8) - 1)).min(BACK_OFF_MS_MAX);
    Duration::from_millis(random() % ms_max)
}

/// Learns from a request that an instance got at this time.
fn learn(
    service: &str,
    (target, sent_at): (&Target, Duration),
    is_http2: bool,
    sent: &Result<Response<InstanceBody>, Failed>,
) {
    let status;
    let (result, reason) = match sent {
        Ok(answer) => {
            status = answer.status();
            let of_grpc = is_http2
                .then(|| answer.headers().get(GRPC_STATUS))
                .flatten();
            match status.as_u16() {
                502..=504 => (RequestResult::Failed, status.as_str()),
                _ if of_grpc.is_some_and(|code| code == GRPC_UNAVAILABLE) => {
                    (RequestResult::Failed, "UNAVAILABLE")
                }
                _ => (RequestResult::Good, ""),
            }
        }
        Err(Failed {
            result: Some(result),
            reason,
            ..
        }) => (*result, &**reason),
        Err(_) => return,
    };
    match result {
        RequestResult::Good if sent.as_ref().is_ok_and(is_success) => target.add_protocol(is_http2),
        // Otherwise a client could eject it for all others, by asking for gRPC or for an upgrade.
        RequestResult::Failed if target.lacks_protocol(is_http2) => return,
        _ => {}
    }
    let now = services::now();
    target.add_latency(now.saturating_sub(sent_at), now);
    if let Some(time) = target.learn(result, now) {
        target.set_reason(reason);
        let instance = &*target.instance.id;
        let address = &*target.instance.address;
        tracing::warn!(
            service,
            instance,
            address,
            reason,
            ?time,
            "an instance is failing and will get no requests for a while"
        );
    }
}

/// A refusal may be that of a sidecar, and then says nothing about the application's protocols.
fn is_success(answer: &Response<InstanceBody>) -> bool {
    answer.status().as_u16() < 400 && answer.headers().get(GRPC_STATUS).is_none_or(|it| it == "0")
}

/// Envoy's defaults.
const BACK_OFF_MS_FIRST: u64 = 25;
const BACK_OFF_MS_MAX: u64 = 250;
