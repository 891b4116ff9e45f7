//! Passes requests of HTTP/1.1 and HTTP/2 on to instances.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::Shared;
use super::attempt::Attempt;
use super::body::{AnswerBody, Lease};
use super::client_io::InterimAnswers;
use super::connection::{Client, Clients};
use super::forwarded::{ClientInfo, origin};
use super::headers::{has_other_coding, prepare_answer, prepare_request};
use super::hops::answer_as_last;
use super::refusal::Refusal;
use super::router::{Backend, Exchange, requests};
use super::rules::Rules;
use super::services::{self, Service, random};
use super::upload::{RequestBody, head_of};
use super::upstream::{InstanceBody, Upstreams};
use crate::selection::{self, Policy, Selection};
use crate::target::{OpenRequest, RequestResult, Target};

/// One thread's part of a balancer.
pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub clients: Clients,
    /// Those of clients, also with another protocol. All are to end as usual.
    pub connections: TaskTracker,
    changes: RefCell<watch::Receiver<Arc<Rules>>>,
    current: RefCell<Rc<Current>>,
    /// For the backends of a router, by their addresses in memory.
    routed: RefCell<BTreeMap<usize, Routed>>,
}

/// The rules in force, and this thread's connections for them.
struct Current {
    rules: Arc<Rules>,
    upstreams: Rc<Upstreams>,
}

type Routed = (Weak<Backend>, Rc<Current>);

/// Where a request goes.
#[derive(Clone)]
pub(super) struct Route {
    pub service: Arc<Service>,
    /// Requests with the same one go to the same instance.
    pub key: u64,
    /// Set if the client wants another protocol.
    pub upgrade: Option<OnUpgrade>,
    /// None without a router.
    pub exchange: Option<Rc<dyn Exchange>>,
    pub rewrites_host: bool,
}

impl Current {
    fn new(rules: Arc<Rules>) -> Rc<Current> {
        let upstreams = Rc::new(Upstreams::new(rules.instance_tls.clone()));
        Rc::new(Current { rules, upstreams })
    }
}

impl Worker {
    pub fn new(shared: Arc<Shared>, connections: TaskTracker) -> Worker {
        let mut changes = shared.rules.subscribe();
        let current = RefCell::new(Current::new(changes.borrow_and_update().clone()));
        let (clients, changes) = (Clients::default(), RefCell::new(changes));
        Worker { shared, clients, connections, changes, current, routed: RefCell::default() }
    }

    fn current(&self) -> Rc<Current> {
        let mut changes = self.changes.borrow_mut();
        if changes.has_changed().unwrap_or(false) {
            self.current.replace(Current::new(changes.borrow_and_update().clone()));
        }
        self.current.borrow().clone()
    }

    fn of_backend(&self, backend: &Arc<Backend>) -> Rc<Current> {
        let new = || (Arc::downgrade(backend), Current::new(backend.rules.clone()));
        self.routed.borrow_mut().entry(Arc::as_ptr(backend).addr()).or_insert_with(new).1.clone()
    }

    /// Closes the idle connections to instances that are gone, and forgets unused services.
    pub async fn close_unused(self: Rc<Self>) {
        loop {
            sleep(CLOSE_UNUSED_INTERVAL).await;
            let current = self.current();
            current.rules.services.forget_unused();
            current.upstreams.retain(&current.rules.services.addresses());
            self.routed.borrow_mut().retain(|_, (backend, current)| {
                current.upstreams.retain(&current.rules.services.addresses());
                backend.strong_count() > 0
            });
        }
    }

    /// Closes idle connections of clients while others wait.
    pub async fn give_way(self: Rc<Self>) {
        loop {
            self.shared.room.wanted().await;
            self.clients.give_way();
        }
    }

    /// Answers a request of a client.
    pub async fn answer(
        &self,
        request: Request<Incoming>,
        client: &Rc<Client>,
    ) -> (Response<AnswerBody>, Option<Rc<dyn Exchange>>) {
        let (parts, body) = request.into_parts();
        let has_streams = parts.version == Version::HTTP_2;
        let body = RequestBody::new(body);
        let (mut exchange, mut problem) = (None, String::new());
        let mut answer = match self.forward(parts, body.clone(), client, &mut exchange).await {
            Ok(answer) => answer,
            Err(refusal) => {
                problem.clone_from(&refusal.text);
                let mut answer = refusal.into_response();
                if !has_streams && !body.is_complete() {
                    // The client may wait for `100 Continue`, and never send the rest.
                    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                answer
            }
        };
        if let Some(exchange) = &exchange {
            exchange.answer(answer.status(), answer.headers_mut(), &problem);
        }
        (answer, exchange)
    }

    async fn forward(
        &self,
        mut parts: Parts,
        body: RequestBody,
        client: &Rc<Client>,
        exchange: &mut Option<Rc<dyn Exchange>>,
    ) -> Result<Response<AnswerBody>, Refusal> {
        if client.session.is_none()
            && let Some(answer) = answer_as_last(&mut parts)
        {
            return Ok(answer);
        }
        // Older clients take the first answer for the last.
        let interim = (parts.version == Version::HTTP_11).then_some(&*client.interim);
        let (route, current) = match client.session.clone() {
            Some(session) => {
                let (backend, route) = requests::prepare(session, &mut parts, client)?;
                (route, self.of_backend(&backend))
            }
            None => {
                let current = self.current();
                (prepare(&current.rules, &mut parts, client)?, current)
            }
        };
        exchange.clone_from(&route.exchange);
        route.service.retries.earn();
        if parts.version != Version::HTTP_2 && body.size_hint().exact().is_none() {
            let invalid =
                |error: hyper::Error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string());
            Box::pin(body.gather()).await.map_err(invalid)?;
            // Even an empty body is announced.
            parts
                .headers
                .extend(body.size_hint().exact().map(|length| (CONTENT_LENGTH, length.into())));
        }
        let mut request = Request::from_parts(parts, body);
        if exchange.as_ref().is_some_and(|it| it.may_retry()) {
            return Box::pin(self.exchange_with_retries(&current, route, request, client)).await;
        }
        self.exchange(&current, route, &mut request, (client, interim)).await
    }

    /// Sends a request again while its router asks for that, and its body is at hand.
    async fn exchange_with_retries(
        &self,
        current: &Current,
        route: Route,
        mut request: Request<RequestBody>,
        client: &Rc<Client>,
    ) -> Result<Response<AnswerBody>, Refusal> {
        let mut count = 0;
        loop {
            let (head, body) = (head_of(&request), request.body().clone());
            let result = self.exchange(current, route.clone(), &mut request, (client, None)).await;
            let is_wanted = route.exchange.as_ref().is_some_and(|it| match &result {
                Ok(answer) => it.retries(answer.status(), answer.headers(), count),
                Err(refusal) => it.retries(refusal.status, &HeaderMap::new(), count),
            });
            let may_repeat = is_wanted && body.is_complete() && route.service.retries.spend();
            let Some(body) = may_repeat.then(|| body.again()).flatten() else { return result };
            (request, count) = (head.map(|()| body), count + 1);
        }
    }

    /// Sends a request to one instance after the other, until there is an answer.
    async fn exchange(
        &self,
        current: &Current,
        route: Route,
        request: &mut Request<RequestBody>,
        (client, interim): (&Rc<Client>, Option<&InterimAnswers>),
    ) -> Result<Response<AnswerBody>, Refusal> {
        let Route { service, key, upgrade, exchange, rewrites_host } = route;
        let Current { rules, upstreams } = current;
        let (mut tried, mut last) = (Vec::new(), None::<(Refusal, bool)>);
        loop {
            let selection = service.selection().await;
            let now = services::now();
            let choice = selection::Request { now, random: random(), key, tried: &tried };
            let Some(target) = select(&selection, &choice, last.as_ref()) else {
                let none = || Refusal::no_instance(&rules.settings, &service.name, &selection);
                return Err(last.map_or_else(none, |(refusal, _)| refusal));
            };
            let (open, body) = (target.begin(), request.body().clone());
            let (address, times) = (&*target.instance.address, rules.settings.times());
            let attempt = Attempt { upstreams, address, times, interim };
            if rewrites_host {
                requests::rewrite_host(request, address);
            }
            let failed = match attempt.send(request).await {
                Ok(answer) => {
                    let result = match answer.status().as_u16() {
                        502..=504 => RequestResult::Failed,
                        _ => RequestResult::Good,
                    };
                    learn(&service.name, (target, now), result, answer.status().as_str());
                    let upgrade = upgrade.map(|upgrade| (upgrade, client.clone()));
                    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
                        return self.switch(answer, upgrade, target, (open, exchange));
                    }

                    let refused = (!answer.status().is_success()).then_some(body);
                    let lease = Lease { upstreams: upstreams.clone(), refused, _open: open };
                    return pass_on(answer, lease);
                }
                Err(failed) => failed,
            };
            if let Some(result) = failed.result {
                learn(&service.name, (target, now), result, &failed.reason);
            }
            tried.push(target.instance.id.clone());
            let text = format!("an instance of {}: {}", service.name, failed.reason);
            let refusal = Refusal::new(failed.status, text);
            // A refused stream has cost its instance nothing.
            let has_budget = || failed.is_refused || service.retries.spend();
            let may_repeat = |_: &_| tried.len() <= rules.settings.retries as usize && has_budget();
            match failed.again.filter(may_repeat) {
                Some(body) => *request.body_mut() = body,
                None => return Err(refusal),
            }
            // A router has its own rules for retries on the same instance.
            last = Some((refusal, failed.is_refused || failed.was_idle && exchange.is_none()));
        }
    }

    /// Connects a client to an instance for another protocol.
    fn switch(
        &self,
        answer: Response<InstanceBody>,
        upgrade: Option<(OnUpgrade, Rc<Client>)>,
        target: &Target,
        open: (OpenRequest, Option<Rc<dyn Exchange>>),
    ) -> Result<Response<AnswerBody>, Refusal> {
        let (head, body) = answer.into_parts();
        let (Some((of_client, client)), InstanceBody::Http1(mut instance)) = (upgrade, body) else {
            let text = format!("{}: it switched protocols without being asked", target.instance.id);
            return Err(Refusal::new(StatusCode::BAD_GATEWAY, text));
        };

        self.connections.spawn_local(async move {
            let revoked = client.revoked();
            if let Ok(client) = of_client.await {
                // Either side may end the connection at any time.
                tokio::select! {
                    _ = instance.tunnel(TokioIo::new(client)) => {}
                    () = revoked => {}
                }
            }
            drop(open);
        });
        Ok(Response::from_parts(head, AnswerBody::default()))
    }
}

/// Finds out where a request goes, and makes it ready for an instance.
fn prepare(rules: &Rules, parts: &mut Parts, client: &Client) -> Result<Route, Refusal> {
    let (settings, version) = (&rules.settings, parts.version);
    let address = client.address.ip().to_canonical();
    let info = ClientInfo {
        address,
        is_trusted: settings.trusts(address),
        has_tls: client.has_tls,
        last: &client.forwarded,
    };
    let upgrade = prepare_head(parts, Some(&info))?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok().map(str::to_owned);
    let key = match settings.policy {
        Policy::Hash => {
            let origin = origin(&parts.headers, address, |proxy| settings.trusts(proxy));
            settings.hash_on.hash(origin, header)
        }
        _ => 0,
    };
    let service = rules.service_of(parts)?;
    if !service.via.add(&mut parts.headers, version) {
        let text = format!(
            "request loop detected: an instance of {} sent it back, \
                            or is this load balancer",
            service.name
        );
        return Err(Refusal::new(StatusCode::LOOP_DETECTED, text));
    }
    if parts.headers.get(HOST).is_some_and(HeaderValue::is_empty) {
        // An old client. Some servers refuse an empty name.
        if let Ok(name) = HeaderValue::try_from(&service.name) {
            parts.headers.insert(HOST, name);
        }
    }
    if version == Version::HTTP_2 && is_grpc(&parts.headers) {
        prepare_http2(parts, rules.instance_tls.is_some())?;
    }
    Ok(Route { service, key, upgrade, exchange: None, rewrites_host: false })
}

/// Cleans the head of a request. Returns its upgrade, if the client wants another protocol.
pub(super) fn prepare_head(
    parts: &mut Parts,
    client: Option<&ClientInfo<'_>>,
) -> Result<Option<OnUpgrade>, Refusal> {
    let upgrades = prepare_request(parts, client)
        .map_err(|reason| Refusal::new(StatusCode::BAD_REQUEST, reason))?;
    Ok(upgrades.then(|| {
        let mut request = Request::new(());
        *request.extensions_mut() = std::mem::take(&mut parts.extensions);
        hyper::upgrade::on(request)
    }))
}

/// Names the scheme and the host as HTTP/2 does.
///
/// Source: RFC 9113, section 8.3.1.
pub(super) fn prepare_http2(parts: &mut Parts, has_tls: bool) -> Result<(), Refusal> {
    let host = parts.headers.remove(HOST);
    let uri = Uri::builder()
        .scheme(if has_tls { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b""[..], HeaderValue::as_bytes))
        .path_and_query(parts.uri.path_and_query().map_or("/", |path| path.as_str()));
    let invalid = |_| Refusal::new(StatusCode::BAD_REQUEST, "the host of the request is invalid");
    parts.uri = uri.build().map_err(invalid)?;
    parts.version = Version::HTTP_2;
    Ok(())
}

/// True for gRPC, which needs HTTP/2. gRPC-Web is made for HTTP/1.1.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let (kind, rest) = kind.split_at_checked(GRPC.len()).unwrap_or_default();
    kind.eq_ignore_ascii_case(GRPC) && matches!(rest.first(), None | Some(b'+' | b';' | b' '))
}

/// An instance for a request. If there is no other, one that refused it or closed an idle
/// connection may get it again.
fn select<'a>(
    selection: &'a Selection,
    choice: &selection::Request<'_>,
    last: Option<&(Refusal, bool)>,
) -> Option<&'a Target> {
    let may_return = last.is_some_and(|(_, may_return)| *may_return);
    let any = selection::Request { tried: &[], ..*choice };
    selection.select(choice).or_else(|| selection.select(&any).filter(|_| may_return))
}

/// Learns from a request that an instance got at this time.
fn learn(
    service: &str,
    (target, sent_at): (&Target, Duration),
    result: RequestResult,
    reason: &str,
) {
    let now = services::now();
    target.add_latency(now.saturating_sub(sent_at), now);
    if let Some(time) = target.learn(result, now) {
        target.set_reason(reason);
        let (instance, address) = (&*target.instance.id, &*target.instance.address);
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

/// The answer of an instance, for the client.
fn pass_on(
    mut answer: Response<InstanceBody>,
    lease: Lease,
) -> Result<Response<AnswerBody>, Refusal> {
    if has_other_coding(answer.headers(), &["chunked", "identity"]) {
        let text = "the instance's response uses a transfer coding other than chunked";
        return Err(Refusal::new(StatusCode::BAD_GATEWAY, text));
    }
    prepare_answer(answer.headers_mut());
    let (mut parts, body) = answer.into_parts();
    // An old instance makes no old client. hyper knows which clients need HTTP/1.0.
    parts.version = Version::HTTP_11;
    let body = AnswerBody::of_instance(body, &parts.headers, lease);
    Ok(Response::from_parts(parts, body))
}

const GRPC: &[u8] = b"application/grpc";
/// How long an idle connection to an instance that is gone may stay open.
const CLOSE_UNUSED_INTERVAL: Duration = Duration::from_secs(5);
