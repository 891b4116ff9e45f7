//! One connection to a mesh proxy: checks its requests against the intentions, and routes them.
//!
//! The agent sends the proxy a plan, which is its configuration. For each listener, the plan has
//! virtual hosts, each with the routes and intentions of one destination. An `Intention` says what
//! one caller may do there, and a `Decision` tells the balancer what to do with one request.
//! `route` handles each new request. `enforce_intentions` checks the open ones (exchanges) again.
//!
//! Invariant: the newest plan decides on each new request, and also on each request that is still
//! open. A new plan ends only the requests and the connections that it denies.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Version};
use tokio::sync::watch;
use tribune_balancer::proxy::router::{
    Addresses, ClientAddress, Decision, Dispatch, Exchange, Forward, Handler, MaybePending,
    ProxyMode, TcpHandler,
};
use tribune_balancer::proxy::{Failure, Refusal, Reply, Tally};
use tribune_mesh_model::identity::ServiceIdentity;
use tribune_mesh_model::plan::{Role, SourceKind};
use tribune_mesh_rules::intention::{Call, Decision as Intention};
use tribune_outcomes::Cause;

use crate::backends::{Planned, UNREADABLE_TEXT};
use crate::serving::access_log::Access;
use crate::serving::headers::{HeaderChanges, Sender};
use crate::serving::listener::{Listener, VirtualHost, VirtualHosts};
use crate::serving::normalizer::remove_identity;
use crate::serving::routing::{SelectedTarget, check_slashes, choose, find_route, with_request};
use crate::traffic::counters::Counters;
use crate::traffic::monitor::{Monitor, role_name};
use crate::traffic::outcome::{CallOutcome, has_grpc_error};

pub(crate) struct Connection {
    monitor: Arc<Monitor>,
    /// Receives the listener's virtual hosts whenever the plan changes.
    plan_changes: RefCell<watch::Receiver<Arc<VirtualHosts>>>,
    current: RefCell<Current>,
    /// The kind of listener (such as inbound or ingress) that accepted the connection.
    role: Role,
    is_http: bool,
    addresses: Addresses,
    /// The service in the client's certificate; empty without one.
    pub caller: String,
    /// The identity in the client's certificate as a header value, `URI=<SPIFFE id>`.
    caller_header: Option<HeaderValue>,
    counters: Arc<Counters>,
    /// True once the intentions have allowed this connection, or a request on it.
    was_allowed: Cell<bool>,
    /// The requests that are in progress, so that a change of the intentions can end them. It may
    /// also hold finished ones.
    open_exchanges: RefCell<Vec<Weak<OpenExchange>>>,
    /// The number of the request that is being routed, for the debug log. It is `None` for a TCP
    /// connection, and while that log is off.
    request_number: Cell<Option<u64>>,
    /// Counts this connection towards the listener's limit until it is dropped.
    _counted: Arc<()>,
}

/// The virtual host and the intention that apply to a connection under the proxy's newest
/// configuration.
struct Current {
    virtual_host: Arc<VirtualHost>,
    intention: Arc<Intention>,
    /// False if `virtual_host` has been removed from the proxy's configuration, for example along
    /// with a service subset. Requests in progress may still finish if `intention` allows them.
    accepts_new_requests: bool,
}

/// Whether an open connection may stay open after the intentions have changed.
#[derive(PartialEq, Eq)]
enum KeepOrClose {
    Keep,
    Close,
}

/// The other end of a connection.
pub(crate) struct Peer {
    pub addresses: Addresses,
    /// The identity in the peer's certificate, or `None` if it has presented none.
    pub identity: Option<ServiceIdentity>,
}

/// A request or TCP connection that is being forwarded. It is logged when this value is dropped.
struct OpenExchange {
    connection: Rc<Connection>,
    response_headers: Arc<HeaderChanges>,
    /// The head of the request, as it was when its route was chosen. It is kept only for the access
    /// log, or so that the request can be authorized again if the intentions change meanwhile.
    head: Option<Parts>,
    /// True once a change of the intentions has denied this request.
    is_revoked: Cell<bool>,
    /// Wakes the task that serves the request's HTTP/2 stream when a change of the intentions
    /// denies the request while it is in progress.
    waker: Cell<Option<Waker>>,
    began: Instant,
    /// The status of the response, or `None` until there is one.
    status: Cell<Option<StatusCode>>,
    /// Counts the call in the traffic statistics. Several events may report a result for the same
    /// call, such as a broken response and then the drop of this value. `CallOutcome` makes sure
    /// that the call is not counted twice.
    outcome: CallOutcome,
}

impl Connection {
    pub fn new(
        listener: &Listener,
        role: Role,
        virtual_host: &Arc<VirtualHost>,
        peer: Peer,
    ) -> Connection {
        let Peer {
            addresses,
            identity,
        } = peer;
        let caller_header = identity
            .as_ref()
            .and_then(|id| format!("URI={id}").into_bytes().try_into().ok());
        let caller = identity.unwrap_or_default().service;
        let mut plan_changes = listener.virtual_hosts.subscribe();
        // A new connection starts with a placeholder intention that denies everything. Mark the
        // channel as changed, so that the first `refresh` looks up the real intention.
        plan_changes.mark_changed();
        Connection {
            monitor: listener.monitor.clone(),
            plan_changes: plan_changes.into(),
            current: RefCell::new(Current {
                virtual_host: virtual_host.clone(),
                intention: deny_all(),
                accepts_new_requests: true,
            }),
            role,
            is_http: virtual_host.is_http,
            addresses,
            counters: listener
                .monitor
                .counters(role, &virtual_host.service, &caller),
            caller,
            caller_header,
            was_allowed: Cell::new(false),
            open_exchanges: RefCell::default(),
            request_number: Cell::new(None),
            _counted: listener.connections.clone(),
        }
    }

    /// Like `route`, for an HTTP request.
    #[inline]
    pub fn route_request(
        self: Rc<Self>,
        head: &mut Parts,
        origin: IpAddr,
        dispatch: Dispatch<'_>,
    ) -> Result<Decision, Refusal> {
        self.request_number.set(dispatch.request_number());
        self.route(Some(head), origin)
    }

    /// Checks a request against the intentions, and decides whether to forward, answer or refuse
    /// it. If `request` is `None`, the decision applies to the whole TCP connection. `origin` is
    /// the client's address or, behind a trusted proxy, the address that the trusted proxy reports.
    ///
    /// A request's path is normalized if the `mesh` configuration entry asks for that, if the
    /// intention has HTTP rules, or if the request enters at an ingress gateway. That happens
    /// before a route is chosen, so routing and the access log see the normalized path.
    pub fn route(
        self: Rc<Self>,
        mut request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Decision, Refusal> {
        if self.role == Role::Metrics {
            let page = self.monitor.metrics() + "\n";
            return Ok(Decision::Respond(Reply::text(StatusCode::OK, page)));
        }
        self.refresh();
        let Current {
            virtual_host,
            intention,
            accepts_new_requests,
        } = &*self.current.borrow();
        // Normalize a request from the mesh as the `mesh` configuration entry specifies. That may
        // answer a path with escaped slashes with a redirect.
        if let Some(head) = request.as_deref_mut()
            && let Some(caller) = &self.caller_header
            && let Some(redirect) = virtual_host.normalizer.apply(head, caller)?
        {
            return Ok(Decision::Respond(redirect));
        }
        self.authorize(virtual_host, intention, request.as_deref_mut())?;
        if !accepts_new_requests {
            let text = "the gateway no longer serves this subset of the service";
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }

        let is_from_outside_mesh = self.role != Role::Inbound && self.role != Role::Upstream;
        if is_from_outside_mesh && let Some(head) = request.as_deref_mut() {
            self.clean_outside_request(virtual_host, head)?;
        }
        self.route_allowed(virtual_host, request, origin)
    }

    /// Chooses the route and the target of a request or TCP connection that the intentions allow.
    fn route_allowed(
        self: &Rc<Self>,
        virtual_host: &VirtualHost,
        request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Decision, Refusal> {
        let keeps_head = self.role == Role::Inbound || virtual_host.access_log.is_some();
        let kept_head = if keeps_head {
            request.as_deref().cloned()
        } else {
            None
        };
        let began = Instant::now();
        let Some((position, route)) = find_route(&virtual_host.routes, request.as_deref()) else {
            self.log(kept_head.as_ref(), Some(StatusCode::NOT_FOUND), began);
            let text = "no route matches this host and path";
            return Err(Refusal::new(StatusCode::NOT_FOUND, text));
        };
        if route.is_probe {
            self.log(kept_head.as_ref(), Some(StatusCode::OK), began);
            return Ok(Decision::Respond(Reply::text(StatusCode::OK, "LIVE\n")));
        }
        let sender = Sender {
            addresses: self.addresses,
            origin,
        };
        let selected = choose(route, request, sender);
        let SelectedTarget {
            planned,
            key,
            retries,
            response_headers,
        } = selected
            .inspect_err(|refusal| self.log(kept_head.as_ref(), Some(refusal.status), began))?;

        tracing::debug!(
            request = self.request_number.get(),
            client = %self.addresses.client,
            route = position + 1,
            target = planned.service(),
            datacenter = planned.target.source.datacenter,
            filter = planned.target.source.filter,
            instances = planned.backend.selection().targets().count(),
            uses_tls = planned.tls.is_some(),
            "the proxy chose a route and a target"
        );

        let is_for_application = planned.target.source.kind == SourceKind::Address;
        let exchange = Rc::new(OpenExchange {
            connection: self.clone(),
            response_headers,
            head: kept_head,
            is_revoked: Cell::new(false),
            waker: Cell::new(None),
            began,
            status: Cell::new(None),
            outcome: CallOutcome::new(planned.sent.clone(), is_for_application),
        });
        if let Some(failure) = planned.lookup_failure() {
            return Err(exchange.refuse_unreadable(planned, &failure));
        }
        self.remember(&exchange);
        let mut forward = Forward::to(planned.backend.clone());
        forward.key = key;
        forward.retries = retries;
        forward.exchange = Some(exchange);
        forward.tally = self.tally_for(planned);
        Ok(Decision::Forward(forward))
    }

    /// Returns the tally for a call to `planned`, or `None` if it is not a call between services.
    fn tally_for(&self, planned: &Planned) -> Option<Arc<Tally>> {
        match &planned.sent {
            Some(sent) => Some(sent.outcomes.tally.clone()),
            None if self.role == Role::Inbound => Some(self.counters.outcomes.tally.clone()),
            None => None,
        }
    }

    /// Removes any identity that a request from outside the mesh claims. At an ingress gateway,
    /// also normalizes and checks the request's path.
    fn clean_outside_request(
        &self,
        virtual_host: &VirtualHost,
        head: &mut Parts,
    ) -> Result<(), Refusal> {
        remove_identity(&mut head.headers);
        if self.role.is_ingress() {
            virtual_host.normalizer.normalize_path(head)?;
            check_slashes(&virtual_host.routes, head)?;
        }
        Ok(())
    }

    /// Remembers an open request, so that a change of the intentions can end it.
    fn remember(&self, exchange: &Rc<OpenExchange>) {
        let mut open = self.open_exchanges.borrow_mut();
        // Remove finished requests only when the vector is about to reallocate. A connection may
        // have a thousand open requests, so scanning them for each new one would be slow.
        if open.len() == open.capacity() {
            open.retain(|earlier| earlier.strong_count() > 0);
        }
        open.push(Rc::downgrade(exchange));
    }

    /// Returns a future that completes when the intentions change so that this connection must be
    /// closed.
    pub fn until_revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        if self.role != Role::Inbound {
            return Box::pin(pending());
        }
        let mut plan_changes = self.plan_changes.borrow().clone();
        Box::pin(async move {
            while self.enforce_intentions() == KeepOrClose::Keep {
                // An error means that the listener has been dropped, so no new intentions can
                // arrive. The connection then stays allowed, and this future must never complete.
                if plan_changes.changed().await.is_err() {
                    pending::<()>().await;
                }
            }
        })
    }

    /// Looks up the connection's virtual host and intention again, if the proxy's configuration has
    /// changed since the last call.
    fn refresh(&self) {
        let mut plan_changes = self.plan_changes.borrow_mut();
        if plan_changes.has_changed().unwrap_or(false) {
            let next = self.current_under(&plan_changes.borrow_and_update());
            self.current.replace(next);
        }
    }

    /// Returns the virtual host and the intention that apply to this connection under a new plan's
    /// `virtual_hosts`. If the listener no longer serves the connection's destination service, the
    /// result denies all calls.
    fn current_under(&self, virtual_hosts: &VirtualHosts) -> Current {
        let earlier = self.current.borrow().virtual_host.clone();
        let denied = Current {
            virtual_host: earlier.clone(),
            intention: deny_all(),
            accepts_new_requests: false,
        };
        if virtual_hosts.role != self.role {
            return denied;
        }
        // The new plan may give the connection's TLS server name to another service. An inbound
        // connection must not switch to that service, because its caller has verified the
        // certificate of the original one.
        let may_serve = |virtual_host: &&Arc<VirtualHost>| {
            self.role != Role::Inbound || virtual_host.service == earlier.service
        };
        if let Some(virtual_host) = virtual_hosts.find(&earlier.server_name).filter(may_serve) {
            let intention = virtual_host.policy.of(&self.caller);
            return Current {
                virtual_host: virtual_host.clone(),
                intention,
                accepts_new_requests: true,
            };
        }
        // The connection's virtual host has been removed from the proxy's configuration. A gateway
        // may have another virtual host for the same service, for example one that serves a
        // different subset. Use that host's intentions, so that running requests are not cut off.
        match virtual_hosts.of_service(&earlier.service) {
            Some(other) => Current {
                virtual_host: earlier,
                intention: other.policy.of(&self.caller),
                accepts_new_requests: false,
            },
            None => denied,
        }
    }

    /// Applies the newest intentions to this open connection. If an HTTP/2 request is denied, only
    /// its stream is ended. If an HTTP/1 request or the connection itself is denied, this returns
    /// `KeepOrClose::Close`.
    fn enforce_intentions(&self) -> KeepOrClose {
        self.refresh();
        let Current {
            virtual_host,
            intention,
            ..
        } = &*self.current.borrow();
        let log_closing = || {
            self.monitor.denied(
                "closed a connection",
                self.call(virtual_host),
                &intention.name,
            )
        };
        // A connection that the intentions have never allowed need not be closed here. Nothing has
        // been forwarded for it yet, and `authorize` checks the intentions before anything is.
        if self.was_allowed.get() && !intention.allows_connection(self.is_http) {
            log_closing();
            return KeepOrClose::Close;
        }
        // Only an intention with HTTP rules can deny single requests on an allowed connection.
        if !intention.reads_requests() {
            return KeepOrClose::Keep;
        }
        for exchange in self
            .open_exchanges
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
        {
            let Some(head) = &exchange.head else { continue };
            if exchange.is_revoked.get() || allows(intention, head) {
                continue;
            }
            if head.version != Version::HTTP_2 {
                log_closing();
                return KeepOrClose::Close;
            }
            self.monitor
                .denied("ended a request", self.call(virtual_host), &intention.name);
            exchange.revoke();
        }
        KeepOrClose::Keep
    }

    /// Checks a request against the intentions, or the whole connection if `head` is `None`. Counts
    /// the result, and logs a denial.
    fn authorize(
        &self,
        virtual_host: &VirtualHost,
        intention: &Intention,
        mut head: Option<&mut Parts>,
    ) -> Result<(), Refusal> {
        let is_allowed = match head.as_deref_mut() {
            Some(head) if intention.reads_requests() => {
                virtual_host.normalizer.normalize_path(head)?;
                allows(intention, head)
            }
            _ => {
                // No request is matched against HTTP rules here: either the intention has none, or
                // this is a TCP connection. So the intention must allow the connection as a whole.
                let can_check_each_request = false;
                intention.allows_connection(can_check_each_request)
            }
        };
        if self.role == Role::Inbound {
            tracing::debug!(
                request = self.request_number.get(),
                client = %self.addresses.client,
                source = self.caller,
                destination = virtual_host.service,
                intention = intention.name,
                is_allowed,
                "the proxy checked the intention"
            );
        }
        self.counters.add_request(is_allowed);
        if is_allowed {
            self.was_allowed.set(true);
            return Ok(());
        }

        let what = if self.is_http {
            "denied a request"
        } else {
            "denied a connection"
        };
        self.monitor
            .denied(what, self.call(virtual_host), &intention.name);
        self.log(head.as_deref(), Some(StatusCode::FORBIDDEN), Instant::now());
        let Call {
            source,
            destination,
        } = self.call(virtual_host);
        Err(Refusal::new(
            StatusCode::FORBIDDEN,
            format!("RBAC: access denied; see `tribune why connection {source} {destination}`"),
        ))
    }

    fn call<'a>(&'a self, virtual_host: &'a VirtualHost) -> Call<'a> {
        Call {
            source: &self.caller,
            destination: &virtual_host.service,
        }
    }

    /// Writes a line to the access log, if the connection's virtual host has one.
    fn log(&self, head: Option<&Parts>, status: Option<StatusCode>, began: Instant) {
        let Current {
            virtual_host,
            intention,
            ..
        } = &*self.current.borrow();
        let Some(log) = &virtual_host.access_log else {
            return;
        };
        log.write(Access {
            proxy: &self.monitor.proxy,
            listener: role_name(self.role),
            client: self.addresses.client,
            source: &self.caller,
            destination: &virtual_host.service,
            intention: &intention.name,
            method: head.map(|head| head.method.as_str()),
            path: head.map(|head| head.uri.path()),
            status: status.map(|status| status.as_u16()),
            duration_ms: tribune_base::clock::whole_ms(began.elapsed()),
        });
    }
}

/// Returns an intention that denies every connection and request.
fn deny_all() -> Arc<Intention> {
    Arc::default()
}

/// Returns what a client is told if the agent cannot read the instances of its target. Only the
/// application behind this proxy learns whether the proxy's token is the cause.
fn unreadable_text(role: Role, cause: &Cause) -> &'static str {
    match (role, cause) {
        (Role::Upstream, Cause::TokenNotFound { .. } | Cause::PermissionDenied { .. }) => {
            "the token of this proxy is refused, or may not read the service's instances. An \
             upstream in another datacenter needs a global token. See `tribune why connection`"
        }
        _ => UNREADABLE_TEXT,
    }
}

fn allows(intention: &Intention, head: &Parts) -> bool {
    with_request(head, |request| intention.allows_request(request))
}

impl Handler for Connection {
    fn mode(&self) -> ProxyMode {
        if self.role.is_ingress() {
            ProxyMode::MeshIngress
        } else {
            ProxyMode::Mesh
        }
    }

    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        dispatch: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let origin = client.resolve(&head.headers);
        MaybePending::Ready(self.route_request(head, origin, dispatch))
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        self.until_revoked()
    }
}

impl TcpHandler for Connection {
    fn decide(self: Rc<Self>, client: IpAddr) -> Option<Forward> {
        let address = self.addresses.client;
        match self.route(None, client) {
            Ok(Decision::Forward(forward)) => Some(forward),
            Ok(Decision::Respond(_)) => None,
            Err(refusal) => {
                let reason = refusal.text();
                tracing::debug!(client = %address, reason, "the proxy closed a connection");
                None
            }
        }
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        self.until_revoked()
    }
}

impl OpenExchange {
    /// Refuses a call whose target has no instance because the agent cannot read them. The balancer
    /// would claim that the catalog has none, whereas `failure` has the true reason. That reason
    /// goes to the logs and the reports, and not to the client.
    #[cold]
    fn refuse_unreadable(&self, planned: &Planned, failure: &tribune_outcomes::Failure) -> Refusal {
        let connection_counters = &self.connection.counters;
        let sent = planned.sent.as_ref();
        sent.map_or(&connection_counters.outcomes, |sent| &sent.outcomes)
            .fail_lookup(failure);
        let status = StatusCode::SERVICE_UNAVAILABLE;
        self.fail(Failure::NoInstance);
        self.answer(status, &mut HeaderMap::new(), &failure.error);
        let text = unreadable_text(self.connection.role, &failure.cause);
        Refusal::new(status, text)
    }

    fn revoke(&self) {
        self.is_revoked.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Exchange for OpenExchange {
    fn poll_revoked(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_revoked.get() {
            return Poll::Ready(());
        }
        self.waker.set(Some(context.waker().clone()));
        Poll::Pending
    }

    fn fail(&self, failure: Failure) {
        let has_response_head = self.status.get().is_some();
        self.outcome
            .fail(&self.connection.counters, failure, has_response_head);
    }

    /// Records that the client has disconnected while waiting for the response. If the client had
    /// waited for a long time, an outgoing call counts as a timeout.
    fn note_departure(&self, since_upload: Option<Duration>) {
        let waited = since_upload.unwrap_or_else(|| self.began.elapsed());
        self.outcome.leave(&self.connection.counters, waited);
    }

    fn note_trailers(&self, trailers: &HeaderMap) {
        if has_grpc_error(trailers) {
            self.outcome.count_error(&self.connection.counters);
        }
    }

    /// Called for a TCP connection, once it is known whether the instance has accepted it.
    fn note_acceptance(&self, is_accepted: bool) {
        let client = self.connection.addresses.client;
        tracing::debug!(%client, is_accepted, "the instance answered a TCP connection");
        if is_accepted {
            self.outcome.finish();
        } else {
            // The connection was closed before its first byte, which counts as an error.
            self.outcome.reject(&self.connection.counters);
        }
    }

    /// Called just before the response is sent to the client. Counts the call as an error if the
    /// response reports one, applies the route's changes to the response headers, and records the
    /// latency of an inbound HTTP call.
    ///
    /// If the proxy could not reach the service, `problem` says why, and is logged as a warning.
    /// Otherwise it is empty.
    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        let Connection {
            counters,
            is_http,
            role,
            ..
        } = &*self.connection;
        self.status.set(Some(status));
        if status.is_server_error() || has_grpc_error(headers) {
            self.outcome.count_error(counters);
        }
        self.response_headers.apply(headers);
        if *is_http && *role == Role::Inbound {
            counters.add_latency(self.began.elapsed());
        }
        if !problem.is_empty() {
            self.connection.monitor.warn(
                "cannot reach a service",
                &self.connection.current.borrow().virtual_host.service,
                problem,
            );
        }
    }
}

impl Drop for OpenExchange {
    fn drop(&mut self) {
        // An HTTP request without a response status counts as abandoned by its client.
        let is_unanswered = self.status.get().is_none();
        if self.connection.is_http && is_unanswered {
            let waited = self.began.elapsed();
            self.outcome.leave(&self.connection.counters, waited);
            // Abandoned requests count towards the latency too, because they tend to be the
            // slowest.
            if self.connection.role == Role::Inbound {
                self.connection.counters.add_latency(waited);
            }
        }
        if !self.connection.is_http {
            let client = self.connection.addresses.client;
            tracing::debug!(%client, duration = ?self.began.elapsed(), "a TCP connection ended");
        }
        // Count the call as answered, unless it has already been counted.
        self.outcome.finish();
        self.connection
            .log(self.head.as_ref(), self.status.get(), self.began);
    }
}
