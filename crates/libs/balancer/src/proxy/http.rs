//! Forwards HTTP/1.1 and HTTP/2 requests to instances.
//!
//! Each thread of the balancer has a `Worker`, whose `answer` handles one request. It runs
//! `forward`, which yields an instance's response, the proxy's own `Reply`, or a `Refusal`: an
//! error response, whose cause is a `Failure`. Each of the three becomes an `Answer`.
//!
//! - An exchange is an observer that is told how a request progresses, and that may revoke the
//!   request's access. Routing supplies it, so it lives in a cell that starts empty.
//! - An interim response is a 1xx response, such as `100 Continue`, before the final one.
//! - A lease is the state that an instance's response holds until its body is complete.

use std::cell::{OnceCell, RefCell};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode, Version};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::Shared;
use super::body::{Lease, ResponseBody, Watchers, pass_on as stream_to_client};
use super::connection::{Client, Clients, Interim, InterimChannel};
use super::head::prepare::{Route, empty_head};
use super::instance::retries::{Attempts, Delivery};
use super::instance::routed::{RoutedUpstreams, RulesAndPools};
use super::instance::upstream::InstanceBody;
use super::progress::Progress;
use super::refusal::{Failure, Refusal};
use super::reply::Reply;
use super::router::Exchange;
use super::router::context::RequestContext;
use super::router::handler::Hooks;
use super::router::metered::MeteredClient;
use super::router::requests::{self, Prepared};
use super::rules::Rules;
use super::task::spawn_boxed;
use super::upload::{Deadline, RequestBody};

/// How long an idle connection to an instance that is gone may stay open.
const CLOSE_UNUSED_INTERVAL: Duration = Duration::from_secs(5);

/// The state of one of the balancer's threads.
pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub clients: Clients,
    /// Tracks all client connections, including upgraded ones, so that shutdown can wait for them.
    pub connections: TaskTracker,
    /// Receives the balancer's new configuration after each reload.
    changes: RefCell<watch::Receiver<Arc<Rules>>>,
    /// The balancer configuration that this thread currently uses, and the connection pools that
    /// were created for that configuration.
    current: RefCell<Rc<RulesAndPools>>,
    /// This thread's connection pools for the backends that a `Handler` routes requests to.
    routed: RoutedUpstreams,
}

/// The response to a request, with what the client's connection needs to know to deliver it.
pub(super) struct Answer {
    pub response: Response<ResponseBody>,
    pub watchers: Watchers,
    /// When the response must be complete.
    pub deadline: Option<Box<Deadline>>,
    /// True if an HTTP/1 client's connection must close after this response. That is necessary if
    /// the request's body has not arrived in full and might never arrive, because the proxy could
    /// not tell where the next request begins.
    pub ends_connection: bool,
    /// True if the instance has cancelled the request. An HTTP/2 client's stream is cancelled too.
    pub is_cancelled: bool,
}

/// Who has produced a response: an instance, or the proxy itself, as for a redirect. The proxy's
/// error responses use the type `Refusal` instead.
enum ResponseSource {
    Instance(Response<ResponseBody>),
    Proxy(Reply),
}

impl Answer {
    fn new(response: Response<ResponseBody>) -> Answer {
        Answer {
            response,
            watchers: Watchers::default(),
            deadline: None,
            ends_connection: false,
            is_cancelled: false,
        }
    }

    #[cold]
    pub fn of(refusal: Refusal) -> Answer {
        let is_cancelled = refusal.is_cancelled;
        Answer {
            is_cancelled,
            ..Answer::new(refusal.into_response().map(ResponseBody::text))
        }
    }
}

impl Worker {
    pub fn new(shared: Arc<Shared>, connections: TaskTracker) -> Worker {
        let mut changes = shared.rules.subscribe();
        let current = RefCell::new(RulesAndPools::new(changes.borrow_and_update().clone()));
        let clients = Clients::default();
        let changes = RefCell::new(changes);
        Worker {
            shared,
            clients,
            connections,
            changes,
            current,
            routed: RoutedUpstreams::default(),
        }
    }

    /// Returns the current rules with this thread's connection pools. New rules get new pools.
    pub fn current(&self) -> Rc<RulesAndPools> {
        let mut changes = self.changes.borrow_mut();
        if changes.has_changed().unwrap_or(false) {
            self.current
                .replace(RulesAndPools::new(changes.borrow_and_update().clone()));
        }
        self.current.borrow().clone()
    }

    /// Closes the idle connections to instances that are gone, and forgets unused services.
    pub async fn close_unused(self: Rc<Self>) {
        loop {
            sleep(CLOSE_UNUSED_INTERVAL).await;
            // `current()` has the connection pools for the services in the balancer's own
            // configuration, which belong to no `Family` (a group of backends that share
            // connections). The pools of the families are in `routed`.
            let no_family = None;
            self.current().close_unused(no_family);
            self.routed.close_unused();
            self.clients.close_unused();
        }
    }

    /// Closes idle client connections whenever other clients wait for the connection limit.
    pub async fn evict_idle(self: Rc<Self>) {
        loop {
            self.shared.limiter.wanted().await;
            self.clients.evict_idle();
        }
    }

    /// Forwards one request, and returns the instance's response or the balancer's own.
    ///
    /// Takes the request out of `head`, and leaves an empty head there. The reference avoids
    /// copying the large head at each level of calls.
    pub async fn answer(
        &self,
        head: &mut Parts,
        body: RequestBody,
        client: &Rc<Client>,
        channel: InterimChannel<'_>,
    ) -> Answer {
        let interim = Interim::new(channel, head);
        let is_connect = head.method == hyper::Method::CONNECT;
        let version = head.version;
        let is_http2 = version == Version::HTTP_2;
        // `forward` fills in these two variables. `hooks` receives an observer, which follows
        // the request's progress. It cannot be a return value, because it is needed while `forward`
        // is still running, and also if `forward` fails.
        let hooks = Hooks::default();
        let mut deadline = None;
        let progress = Progress::begin();
        if progress.is_logged() {
            log_arrival(&progress, head, client);
        }
        // A client that has sent `Expect: 100-continue` waits for the instance's permission to send
        // the body. If the instance does not respond in time, the proxy sends `100 Continue` to the
        // client itself.
        let send_continue = async {
            if interim.awaits_continue() {
                Box::pin(sleep(client.limits.continue_timeout)).await;
                if !body.has_begun() {
                    interim.pass_on(StatusCode::CONTINUE, HeaderMap::new());
                }
            }
            pending().await
        };
        let waiting = WaitingClient {
            exchange: &hooks.exchange,
            body: &body,
            progress: &progress,
            is_answered: false,
        };
        let context = RequestContext {
            routed: &self.routed,
            client,
            interim: &interim,
            hooks: &hooks,
            body: &body,
            progress: &progress,
        };
        // `forward` must be polled first: `revoked` and `note_half_close` need the observer that it
        // stores in `hooks`, and storing it wakes nobody. The last two branches never complete.
        let forwarded = tokio::select! {
            biased;
            result = self.forward(head, context, &mut deadline) => result,
            // Only HTTP/2 can abort a single request. An HTTP/1 client that loses its access loses
            // its whole connection, which `Client::revoked` watches for.
            () = revoked(&hooks.exchange), if is_http2 => Err(Refusal::revoked()),
            never = send_continue => never,
            never = waiting.note_half_close(&interim) => never,
        };
        waiting.end_as_answered();

        let exchange = hooks.exchange.into_inner();
        // A client that sent `Expect: 100-continue` and has no `100 Continue` yet may never send
        // its body. Its HTTP/1 connection must then close after the instance's response, because
        // the proxy could not tell where the next request begins. Any other unfinished body is no
        // reason to close, since the instance may go on reading it.
        let is_body_withheld = interim.awaits_continue() && !body.has_begun();
        // If the proxy responds by itself, nobody reads the rest of the body, or the tunnel data
        // after a `CONNECT`. An HTTP/1 connection must then close after the response.
        let has_unread_input = is_connect || !body.is_complete();
        let mut served = None;
        // `problem` explains a failure for the log, and is otherwise empty.
        let (mut answer, problem) = match forwarded {
            Ok(ResponseSource::Instance(response)) => {
                served = progress.end_with_head(&response, version);
                let answer = Answer {
                    deadline,
                    ends_connection: is_body_withheld,
                    ..Answer::new(response)
                };
                (answer, String::new())
            }
            Ok(ResponseSource::Proxy(reply)) => {
                progress.end_with_response(&reply.0, version);
                let answer = Answer {
                    ends_connection: has_unread_input,
                    ..Answer::new(reply.0.map(ResponseBody::text))
                };
                (answer, String::new())
            }
            Err(refusal) => {
                let mut refusal = report_refusal(refusal, &body, exchange.as_deref());
                progress.end_with_refusal(&refusal);
                tracing::debug!(
                    request = progress.number,
                    reason = refusal.text(),
                    "the load balancer refused the request"
                );
                let problem = refusal.problem().to_owned();
                if !client.may_see_error_details() {
                    refusal.hide_details();
                }
                let answer = Answer {
                    ends_connection: has_unread_input,
                    ..Answer::of(refusal)
                };
                (answer, problem)
            }
        };
        if let Some(substitutes) = hooks.substitutes.get()
            && let Some(substitute) = substitutes.substitute(answer.response.status())
        {
            let context = RequestContext {
                routed: &self.routed,
                client,
                interim: &interim,
                hooks: &Hooks::default(),
                body: &body,
                progress: &progress,
            };
            let original = answer.response.headers();
            let page = Box::pin(context.fetch_substitute(*substitute, original)).await;
            substitutes.note_substitution(page.as_ref().err());
            if let Ok(page) = page {
                answer = Answer {
                    ends_connection: has_unread_input,
                    ..Answer::new(page.0.map(ResponseBody::text))
                };
            }
        }
        if progress.is_logged() {
            log_response(&progress, answer.response.status());
        }
        if let Some(exchange) = &exchange {
            show_to_observer(&mut answer.response, &**exchange, &problem);
        }
        answer.watchers = Watchers { exchange, served };
        answer
    }

    /// Routes a request and sends it to an instance. This also stores the request's observer in
    /// `context.hooks`, and the time limit for the response in `deadline`.
    async fn forward(
        &self,
        head: &mut Parts,
        context: RequestContext<'_>,
        deadline: &mut Option<Box<Deadline>>,
    ) -> Result<ResponseSource, Refusal> {
        let RequestContext { client, body, .. } = context;
        let mut parts = std::mem::replace(head, empty_head());
        let (mut pools, mut route) =
            match requests::prepare(self.current(), &mut parts, context).await? {
                Prepared::Forward(pools, route) => (pools, route),
                Prepared::Respond(reply) => return Ok(ResponseSource::Proxy(reply)),
            };
        if let Some(exchange) = &route.exchange {
            body.report_to(exchange);
        }
        // Every new request adds a little to the service's budget of retries.
        route.service.retries.earn();

        if lacks_length(parts.version, body) {
            Box::pin(add_length(&mut parts.headers, body)).await?;
        }

        let request_deadline =
            Deadline::new(pools.rules.settings.request_timeout.to_std(), body).map(Box::new);
        let mut request = Request::from_parts(parts, body.clone());
        let mut attempts = Attempts::default();
        // Each round tries the instances of one backend.
        let (response, lease) = loop {
            // `logins` are the connections that this client has authenticated with NTLM or
            // Negotiate.
            let delivery = Delivery {
                settings: &pools.rules.settings,
                upstreams: &pools.upstreams,
                route: &route,
                logins: &client.logins,
                interim: context.interim,
                deadline: request_deadline.as_deref(),
                progress: context.progress,
            };
            match delivery.run(&mut request, &mut attempts).await {
                Ok(delivered) => break delivered,
                Err(failed) if failed.may_fall_back => {
                    let next = requests::fall_back(route, &mut request, context);
                    (pools, route) = next.ok_or(failed.refusal)?;
                    // The new backend may use HTTP/1 although the first one used HTTP/2.
                    if lacks_length(request.version(), body) && !body.has_begun() {
                        Box::pin(add_length(request.headers_mut(), body)).await?;
                    }
                }
                Err(failed) => return Err(failed.refusal),
            }
        };
        body.stop_buffering();
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let response = self.switch_protocols(response, route, context, lease)?;
            return Ok(ResponseSource::Instance(response));
        }
        // The deadline also covers the response's body. A tunnel, above, runs without one.
        *deadline = request_deadline;
        let mut streamed = stream_to_client(response, lease);
        if let Ok(response) = &mut streamed
            && !route.is_mesh
            && is_event_stream(response)
        {
            response.body_mut().mark_as_long_lived();
        }
        streamed.map(ResponseSource::Instance)
    }

    /// Handles `101 Switching Protocols` by starting a tunnel between the client and the instance.
    #[cold]
    fn switch_protocols(
        &self,
        response: Response<InstanceBody>,
        Route {
            service,
            is_upgrade,
            exchange,
            is_mesh,
            ..
        }: Route,
        context: RequestContext<'_>,
        lease: Lease,
    ) -> Result<Response<ResponseBody>, Refusal> {
        let (head, body) = response.into_parts();
        let link = context.interim.link();
        let (true, Some(link), InstanceBody::Http1(mut instance)) = (is_upgrade, link, body) else {
            let text = format!(
                "an instance of {} switched protocols without being asked",
                service.name
            );
            return Err(Refusal::failed(
                StatusCode::BAD_GATEWAY,
                text,
                Failure::Broken,
            ));
        };
        let mut open_tunnel = lease.open;
        // In the mesh, a tunnel keeps counting against the instance's limit, as it does in Envoy.
        if !is_mesh {
            open_tunnel.mark_as_long_lived();
        }
        let client = context.client.clone();
        let client_socket = link.request_socket();
        let tunnel = async move {
            let revoked = client.revoked();
            let probe = client.probe.clone();
            if let Ok(stream) = client_socket.await {
                let exchange = exchange.as_deref();
                tokio::select! {
                    () = instance.tunnel((MeteredClient { stream, exchange }, probe)) => {}
                    () = revoked => {}
                }
            }
            // Hold these until the tunnel has closed: `open_tunnel` counts the tunnel in the
            // instance's load, and `exchange` observes the tunnel's traffic.
            drop((open_tunnel, exchange));
        };
        spawn_boxed(self.connections.track_future(tunnel));
        Ok(Response::from_parts(head, ResponseBody::default()))
    }
}

/// Lets the request's observer edit the headers of its response, and encode the body.
fn show_to_observer(response: &mut Response<ResponseBody>, exchange: &dyn Exchange, problem: &str) {
    let status = response.status();
    exchange.answer(status, response.headers_mut(), problem);
    if matches!(response.body(), ResponseBody::Instance { .. }) {
        let body_bytes = response.body().size_hint().exact();
        if let Some(encoder) = exchange.encoder(status, response.headers_mut(), body_bytes) {
            response.body_mut().encode(encoder);
        }
    }
}

/// True if a response carries server-sent events. Source: the HTML standard, section 9.2.
fn is_event_stream(response: &Response<ResponseBody>) -> bool {
    const MEDIA_TYPE: &[u8] = b"text/event-stream";

    // Most responses have a known length and so are not event streams. Skip the header lookup for
    // them.
    if response.body().size_hint().exact().is_some() {
        return false;
    }
    let content_type = response.headers().get(CONTENT_TYPE);
    let start = content_type.and_then(|value| value.as_bytes().get(..MEDIA_TYPE.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(MEDIA_TYPE))
}

/// True if a body of unknown length is about to be sent over HTTP/1.
fn lacks_length(version: Version, body: &RequestBody) -> bool {
    version != Version::HTTP_2 && body.size_hint().exact().is_none()
}

/// Waits briefly for the whole body to arrive, so that its length can be sent. Some HTTP/1 servers
/// require `Content-Length`.
async fn add_length(headers: &mut HeaderMap, body: &RequestBody) -> Result<(), Refusal> {
    let gathered = body.gather().await;
    gathered.map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    // Set `Content-Length` even if it is 0. The client sent a request with a body, and without the
    // header, the backend would see a request that has no body at all.
    if let Some(length) = body.size_hint().exact() {
        headers.append(CONTENT_LENGTH, length.into());
    }
    Ok(())
}

/// Logs a new request. Its query is left out, because it may contain a secret.
#[cold]
fn log_arrival(progress: &Progress, head: &Parts, client: &Client) {
    let host_header = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    tracing::debug!(
        request = progress.number,
        listener = %client.private_upstreams.addresses().local,
        client = %client.address,
        method = %head.method,
        host = head.uri.host().or(host_header),
        path = head.uri.path(),
        "a load balancer received a request"
    );
}

#[cold]
fn log_response(progress: &Progress, status: StatusCode) {
    tracing::debug!(
        request = progress.number,
        status = status.as_u16(),
        "sending the response to the client"
    );
}

/// Reports a failure to the request's observer, and returns the refusal that the client gets. A
/// body that is too long takes precedence over the given `refusal`.
#[cold]
fn report_refusal(
    refusal: Refusal,
    body: &RequestBody,
    exchange: Option<&dyn Exchange>,
) -> Refusal {
    let refusal = if body.is_too_long() {
        Refusal::body_too_long()
    } else {
        refusal
    };
    if let Some(exchange) = exchange
        && let Some(failure) = refusal.failure
    {
        exchange.fail(failure);
    }
    refusal
}

/// Completes when the `Exchange`, the hook that follows one request, asks the proxy to abort that
/// request, for example because the client has lost its permission to call the service.
///
/// While the cell `exchange` is empty, this future registers no waker. It needs none, because the
/// cell is filled by the same task that polls this future.
async fn revoked(exchange: &OnceCell<Rc<dyn Exchange>>) {
    poll_fn(|context| match exchange.get() {
        Some(exchange) => exchange.poll_revoked(context),
        None => Poll::Pending,
    })
    .await;
}

/// A guard that notifies the request's observer if the client departs before it has a response.
///
/// There are two signs of that: a half-close, and a disconnect, which drops the request's future
/// and this guard with it. Each is reported, so the observer may be notified twice.
struct WaitingClient<'a> {
    exchange: &'a OnceCell<Rc<dyn Exchange>>,
    body: &'a RequestBody,
    progress: &'a Progress,
    is_answered: bool,
}

impl WaitingClient<'_> {
    /// Drops this guard once the client's response is ready. A plain drop would tell `exchange`
    /// that the client has disconnected while it was waiting.
    fn end_as_answered(mut self) {
        self.is_answered = true;
    }

    /// Tells the request's observer when the client closes its sending side. This future never
    /// completes, so that it can run in a `select!` without ending the request.
    ///
    /// It registers no waker, because the same task reads from the client's socket and is woken
    /// anyway.
    async fn note_half_close<T>(&self, interim: &Interim<'_>) -> T {
        // Only an HTTP/1 connection is watched for a client that closes its sending side, so this
        // is `None` for HTTP/2. An HTTP/2 client that gives up resets its stream.
        let http1_connection = interim.link();
        let closed = poll_fn(|_| {
            // A request that is still being routed may get its observer later.
            let is_watched = || self.exchange.get().is_some() || self.progress.awaits_counting();
            if http1_connection.is_some_and(|connection| connection.has_client_closed())
                && is_watched()
            {
                return Poll::Ready(());
            }
            Poll::Pending
        });
        closed.await;
        self.note_departure();
        pending().await
    }

    fn note_departure(&self) {
        let since_upload = self.body.time_since_upload();
        self.progress.note_departure(since_upload);
        if let Some(exchange) = self.exchange.get() {
            exchange.note_departure(since_upload);
        }
    }
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            self.note_departure();
        }
    }
}
