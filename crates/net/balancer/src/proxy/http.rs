//! Passes requests of HTTP/1.1 and HTTP/2 on to instances.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Body as _;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::Shared;
use super::body::{AnswerBody, Lease};
use super::connection::{Client, Clients, Decider, Interim, Way};
use super::head::headers::{has_other_coding, prepare_answer};
use super::head::hops::answer_as_last;
use super::head::prepare::{Route, prepare};
use super::instance::retries::Delivery;
use super::instance::upstream::{InstanceBody, Upstreams};
use super::refusal::{Failure, Refusal};
use super::router::metered::MeteredClient;
use super::router::{Addresses, Backend, Dispatch, Exchange, Family, director, requests};
use super::rules::Rules;
use super::upload::{Deadline, RequestBody};

/// One thread's part of a balancer.
pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub clients: Clients,
    /// Client connections, also with another protocol. All are to end as usual.
    pub connections: TaskTracker,
    changes: RefCell<watch::Receiver<Arc<Rules>>>,
    current: RefCell<Rc<Current>>,
    /// For the families of a router's backends, by their addresses in memory.
    routed: RefCell<BTreeMap<usize, Routed>>,
}

/// The rules in force, and this thread's connections for them.
struct Current {
    rules: Arc<Rules>,
    upstreams: Rc<Upstreams>,
}

type Routed = (Weak<Family>, Rc<Current>);

/// One client's connections to the backends with a preamble. They end with the client's.
pub(super) struct OwnUpstreams {
    addresses: Addresses,
    routed: RefCell<BTreeMap<usize, Routed>>,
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
    /// True if the instance has cancelled the request. A client with HTTP/2 gets the same.
    pub is_cancelled: bool,
}

impl Answer {
    fn new(response: Response<AnswerBody>) -> Answer {
        Answer {
            response,
            exchange: None,
            deadline: None,
            ends_connection: false,
            is_cancelled: false,
        }
    }

    pub fn of(refusal: Refusal) -> Answer {
        let is_cancelled = refusal.is_cancelled;
        Answer { is_cancelled, ..Answer::new(refusal.into_response().map(AnswerBody::text)) }
    }
}

impl Current {
    fn new(rules: Arc<Rules>) -> Rc<Current> {
        let upstreams = Rc::new(Upstreams::new(rules.dialer()));
        Rc::new(Current { rules, upstreams })
    }

    /// Forgets unused services, and closes the idle connections to instances that are gone.
    fn close_unused(&self, family: Option<&Family>) {
        self.rules.services.forget_unused();
        let addresses = self.rules.services.addresses();
        self.upstreams.retain(|address| {
            addresses.contains(address) || family.is_some_and(|family| family.has_address(address))
        });
    }
}

impl OwnUpstreams {
    pub fn new(addresses: Addresses) -> OwnUpstreams {
        OwnUpstreams { addresses, routed: RefCell::default() }
    }

    pub fn close_unused(&self) {
        close_unused_of(&mut self.routed.borrow_mut());
    }
}

/// Closes the idle connections to instances that are gone, and forgets backends that are gone.
fn close_unused_of(routed: &mut BTreeMap<usize, Routed>) {
    routed.retain(|_, (family, current)| {
        let family = family.upgrade();
        current.close_unused(family.as_deref());
        family.is_some()
    });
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

    fn of_backend(&self, backend: &Backend, client: &Client) -> Rc<Current> {
        let (own, family) = (&client.own_upstreams, backend.family());
        let new = || {
            let upstreams = Rc::new(Upstreams::new(backend.dialer(own.addresses)));
            (Arc::downgrade(family), Rc::new(Current { rules: backend.rules.clone(), upstreams }))
        };
        let routed = if backend.preamble.is_some() { &own.routed } else { &self.routed };
        routed.borrow_mut().entry(Arc::as_ptr(family).addr()).or_insert_with(new).1.clone()
    }

    /// Closes the idle connections to instances that are gone, and forgets unused services.
    pub async fn close_unused(self: Rc<Self>) {
        loop {
            sleep(CLOSE_UNUSED_INTERVAL).await;
            self.current().close_unused(None);
            close_unused_of(&mut self.routed.borrow_mut());
            self.clients.close_unused();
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
        let (exchange, mut deadline) = (OnceCell::new(), None);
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
        let mut waiting = WaitingClient { exchange: &exchange, body: &body, is_answered: false };
        let forwarded = tokio::select! {
            biased;
            it = self.forward(request, client, &interim, &exchange, &mut deadline) => it,
            never = asks_for_body => never,
            never = waiting.note_half_close(&interim) => never,
        };
        waiting.is_answered = true;
        drop(waiting);
        let exchange = exchange.into_inner();
        let (mut answer, problem) = match forwarded {
            Ok(response) => {
                let ends_connection = interim.awaits_continue() && !body.has_begun();
                (Answer { deadline, ends_connection, ..Answer::new(response) }, String::new())
            }
            Err(refusal) => {
                let refusal = if body.is_too_long() { Refusal::body_too_long() } else { refusal };
                if let Some((exchange, failure)) = exchange.as_ref().zip(refusal.failure) {
                    exchange.fail(failure);
                }
                let problem = refusal.problem().to_owned();
                let ends_connection = is_connect || !body.is_complete();
                (Answer { ends_connection, ..Answer::of(refusal) }, problem)
            }
        };
        if let Some(exchange) = &exchange {
            exchange.answer(answer.response.status(), answer.response.headers_mut(), &problem);
        }
        Answer { exchange, ..answer }
    }

    async fn forward(
        &self,
        request: Request<RequestBody>,
        client: &Rc<Client>,
        interim: &Interim<'_>,
        exchange: &OnceCell<Rc<dyn Exchange>>,
        deadline: &mut Option<Box<Deadline>>,
    ) -> Result<Response<AnswerBody>, Refusal> {
        let (mut parts, body) = request.into_parts();
        let mut current = self.current();
        let route = match &client.decider {
            Decider::Rules => match answer_as_last(&mut parts) {
                Some(answer) => return Ok(answer.map(AnswerBody::text)),
                None => prepare(&current.rules, &mut parts, client)?,
            },
            Decider::Session(session) => {
                let settings = &current.rules.settings;
                let (backend, route) =
                    requests::prepare(session.clone(), settings, &mut parts, client)?;
                current = self.of_backend(&backend, client);
                route
            }
            Decider::Director(_, decides) => {
                let (settings, request) = (&current.rules.settings, (&mut parts, &body));
                let dispatch = Dispatch { worker: self, client, interim, exchange };
                let (backend, route) =
                    director::prepare(decides, settings, request, dispatch).await?;
                current = self.of_backend(&backend, client);
                route
            }
        };
        if let Some(routed) = &route.exchange {
            exchange.get_or_init(|| routed.clone());
            body.report_to(routed);
        }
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
            settings: &current.rules.settings,
            upstreams: &current.upstreams,
            route: &route,
            logins: &client.logins,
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

    /// Sends a request without a body on behalf of a client, and reads the whole response.
    pub async fn call(
        &self,
        (backend, route): (&Backend, &Route),
        head: Parts,
        (client, interim): (&Client, &Interim<'_>),
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, Refusal> {
        let current = self.of_backend(backend, client);
        route.service.retries.earn();
        let delivery = Delivery {
            settings: &current.rules.settings,
            upstreams: &current.upstreams,
            route,
            // A connection that it logs in ends with the call.
            logins: &Rc::default(),
            interim,
            deadline: None,
        };
        let mut request = Request::from_parts(head, RequestBody::default());
        let (answer, lease) = delivery.run(&mut request).await?;
        let broken = |text| Refusal::failed(StatusCode::BAD_GATEWAY, text, Failure::Broken);
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Err(broken("the instance switched protocols without being asked".to_owned()));
        }
        let (mut head, body) = pass_on(answer, lease)?.into_parts();
        let body = body.collect(body_bytes_max).await.map_err(|why| broken(why.to_string()))?;
        if body.is_none() {
            head.headers.remove(CONTENT_ENCODING);
        }
        Ok(Response::from_parts(head, body.unwrap_or_default()))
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
            return Err(Refusal::failed(StatusCode::BAD_GATEWAY, text, Failure::Broken));
        };
        let open = lease.open;
        self.connections.spawn_local(async move {
            let (revoked, probe) = (client.revoked(), client.probe.clone());
            if let Ok(client) = of_client.await {
                let (stream, exchange) = (TokioIo::new(client), exchange.as_deref());
                tokio::select! {
                    () = instance.tunnel((MeteredClient { stream, exchange }, probe)) => {}
                    () = revoked => {}
                }
            }
            drop((open, exchange));
        });
        Ok(Response::from_parts(head, AnswerBody::default()))
    }
}

/// Tells the exchange if the client leaves before its answer, which drops the future that has this.
struct WaitingClient<'a> {
    exchange: &'a OnceCell<Rc<dyn Exchange>>,
    body: &'a RequestBody,
    is_answered: bool,
}

impl WaitingClient<'_> {
    /// Never ends. It needs no waker, because the task that polls it also reads from the client.
    async fn note_half_close<T>(&self, interim: &Interim<'_>) -> T {
        let closed = poll_fn(|_| {
            let has_ended = || interim.link().is_some_and(|link| link.has_ended());
            self.exchange.get().filter(|_| has_ended()).map_or(Poll::Pending, Poll::Ready)
        });
        closed.await.note_departure(self.body.time_since_upload());
        pending().await
    }
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        if let Some(exchange) = self.exchange.get().filter(|_| !self.is_answered) {
            exchange.note_departure(self.body.time_since_upload());
        }
    }
}

/// The answer of an instance, for the client.
fn pass_on(
    mut answer: Response<InstanceBody>,
    lease: Lease,
) -> Result<Response<AnswerBody>, Refusal> {
    if has_other_coding(answer.headers(), &["chunked", "identity"]) {
        let text = "the instance's response uses a transfer coding other than chunked";
        return Err(Refusal::failed(StatusCode::BAD_GATEWAY, text.to_owned(), Failure::Broken));
    }
    prepare_answer(answer.headers_mut());
    // Clients with HTTP/2 would miss the body. Source: RFC 9110, section 8.6.
    if answer.status() == StatusCode::NO_CONTENT {
        answer.headers_mut().remove(CONTENT_LENGTH);
    }
    let (mut parts, body) = answer.into_parts();
    // An old instance makes no old client. hyper knows which clients need HTTP/1.0.
    parts.version = Version::HTTP_11;
    let body = AnswerBody::of_instance(body, &parts.headers, lease);
    Ok(Response::from_parts(parts, body))
}

/// How long an idle connection to an instance that is gone may stay open.
const CLOSE_UNUSED_INTERVAL: Duration = Duration::from_secs(5);
