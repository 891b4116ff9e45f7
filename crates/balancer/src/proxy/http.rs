//! Passes requests of HTTP/1.1 and HTTP/2 on to instances.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::Shared;
use super::body::{AnswerBody, Lease};
use super::connection::{Client, Clients};
use super::forwarded::{ClientInfo, origin};
use super::headers::{has_other_coding, prepare_answer, prepare_request};
use super::hops::answer_as_last;
use super::interim::{Interim, Way};
use super::refusal::Refusal;
use super::retries::{Delivery, RetryPolicy};
use super::router::{Backend, Exchange, requests};
use super::rules::Rules;
use super::services::Service;
use super::upload::{Deadline, RequestBody};
use super::upstream::{InstanceBody, Upstreams};
use crate::selection::Policy;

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
pub(super) struct Current {
    pub rules: Arc<Rules>,
    pub upstreams: Rc<Upstreams>,
}

type Routed = (Weak<Backend>, Rc<Current>);

/// Where a request goes.
pub(super) struct Route {
    pub service: Arc<Service>,
    /// Requests with the same one go to the same instance.
    pub key: u64,
    /// Set if the client wants another protocol.
    pub upgrade: Option<OnUpgrade>,
    /// None without a router.
    pub exchange: Option<Rc<dyn Exchange>>,
    pub retries: Option<Arc<RetryPolicy>>,
    pub rewrites_host: bool,
}

/// What a client gets for a request.
pub(super) struct Answer {
    pub response: Response<AnswerBody>,
    /// It lasts until the end of the response.
    pub exchange: Option<Rc<dyn Exchange>>,
    /// When the response must be complete.
    pub deadline: Option<Box<Deadline>>,
    /// True if the client may never send the rest of its request, so that no other can follow.
    pub ends_connection: bool,
}

impl Answer {
    pub fn of(refusal: Refusal) -> Answer {
        let response = refusal.into_response();
        Answer { response, exchange: None, deadline: None, ends_connection: false }
    }
}

impl Current {
    fn new(rules: Arc<Rules>) -> Rc<Current> {
        let upstreams = Rc::new(Upstreams::new(rules.dialer()));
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
        request: Request<RequestBody>,
        client: &Rc<Client>,
        way: Way<'_>,
    ) -> Answer {
        let (mut parts, body) = request.into_parts();
        let (interim, is_connect) =
            (Interim::new(way, &mut parts), parts.method == hyper::Method::CONNECT);
        let (mut exchange, mut deadline) = (None, None);
        let request = Request::from_parts(parts, body.clone());
        let asks_for_body = async {
            if interim.awaits_continue() {
                Box::pin(sleep(client.limits.continue_timeout)).await;
                if !body.has_begun() {
                    interim.pass_on(StatusCode::CONTINUE, HeaderMap::new());
                }
            }
            pending().await
        };
        let forwarded = tokio::select! {
            biased;
            forwarded = self.forward(request, (client, &interim), &mut exchange, &mut deadline) => forwarded,
            never = asks_for_body => never,
        };
        let (mut response, problem, ends_connection) = match forwarded {
            Ok(response) => {
                (response, String::new(), interim.awaits_continue() && !body.has_begun())
            }
            Err(refusal) => {
                let problem = refusal.text.clone();
                (refusal.into_response(), problem, is_connect || !body.is_complete())
            }
        };
        if let Some(exchange) = &exchange {
            exchange.answer(response.status(), response.headers_mut(), &problem);
        }
        Answer { response, exchange, deadline, ends_connection }
    }

    async fn forward(
        &self,
        request: Request<RequestBody>,
        (client, interim): (&Rc<Client>, &Interim<'_>),
        exchange: &mut Option<Rc<dyn Exchange>>,
        deadline: &mut Option<Box<Deadline>>,
    ) -> Result<Response<AnswerBody>, Refusal> {
        let (mut parts, body) = request.into_parts();
        let mut current = self.current();
        let route = match client.session.clone() {
            Some(session) => {
                let (backend, route) =
                    requests::prepare(session, &current.rules.settings, &mut parts, client)?;
                current = self.of_backend(&backend);
                route
            }
            None => match answer_as_last(&mut parts) {
                Some(answer) => return Ok(answer),
                None => prepare(&current.rules, &mut parts, client)?,
            },
        };
        exchange.clone_from(&route.exchange);
        route.service.retries.earn();
        if parts.version != Version::HTTP_2 && body.size_hint().exact().is_none() {
            let gathered = Box::pin(body.gather()).await;
            gathered.map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
            // Even an empty body is announced.
            let length = body.size_hint().exact();
            parts.headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
        }
        let limit =
            Deadline::new(current.rules.settings.request_timeout.to_std(), &body).map(Box::new);
        let mut request = Request::from_parts(parts, body);
        let delivery = Delivery {
            current: &current,
            route: &route,
            client,
            interim,
            deadline: limit.as_deref(),
        };
        let (answer, lease) = delivery.run(&mut request).await?;
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            return self.switch(answer, route, client.clone(), lease);
        }
        *deadline = limit;
        pass_on(answer, lease)
    }

    /// Connects a client to an instance for another protocol.
    fn switch(
        &self,
        answer: Response<InstanceBody>,
        Route { service, upgrade, exchange, .. }: Route,
        client: Rc<Client>,
        lease: Lease,
    ) -> Result<Response<AnswerBody>, Refusal> {
        let (head, body) = answer.into_parts();
        let (Some(of_client), InstanceBody::Http1(mut instance)) = (upgrade, body) else {
            let text =
                format!("an instance of {} switched protocols without being asked", service.name);
            return Err(Refusal::new(StatusCode::BAD_GATEWAY, text));
        };
        let open = (lease.open, exchange);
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
    let info = ClientInfo::of(client, settings);
    let upgrade = prepare_head(parts, Some(&info))?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok().map(str::to_owned);
    let key = match settings.policy {
        Policy::Hash => {
            let origin = origin(&parts.headers, info.address, |proxy| settings.trusts(proxy));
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
    parts.version = Version::HTTP_11;
    if version == Version::HTTP_2 && is_grpc(&parts.headers) {
        prepare_http2(parts, rules.instance_tls.is_some())?;
    }
    Ok(Route { service, key, upgrade, exchange: None, retries: None, rewrites_host: false })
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
