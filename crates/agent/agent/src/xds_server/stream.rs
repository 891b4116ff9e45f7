//! Serves one stream of the aggregated discovery service (xDS), from which Envoy and gRPC programs
//! get their configuration.
//!
//! `Streams::open` reads the first request and checks the client's token. `Stream::run` then sends
//! whatever the client lacks, waits for a request, a change or a timer, and repeats. A stream
//! always ends with a gRPC `Status`, which is returned as an error even if its code is `Ok`.
//!
//! A `Stream` compares two things to decide what to send: its `Subject` holds the configuration
//! that the client should have, and its `Session` tracks what the client has so far.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tribune_base::task::{Task, boxed};
use tribune_http_api::api::xds::Presence;
use tribune_http_api::{Api, ApiHandle, access};
use tribune_http_endpoints::mesh::proxy;
use tribune_http_server::params::Params;
use tribune_mesh_control::updater::ProxyRequest;
use tribune_mesh_model::stream::XdsClient;
use tribune_metrics::Counter;
use tribune_ordering::CollectOrdered as _;
use tribune_state::Caller;
use tribune_xds::wire::{Protocol, Request};
use tribune_xds::{Reaction, Session};

use super::requests::{OPENING_BYTES_MAX, Requests};
use super::status::{Code, Status};
use super::subject::{SERVICES_MAX, Subject, until};

const STREAMS_MAX: usize = 8192;
/// How long a client may take to send its first request, to read a response, or to answer one.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// If an xDS client, such as Envoy, rejects a configuration, the agent sends it again after this
/// time.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// After Envoy accepts a configuration, the agent waits this long before it runs the proxy's health
/// check. Envoy needs a moment to open its listeners.
const LISTEN_DELAY: Duration = Duration::from_millis(300);
/// The minimum time between two warnings about refused clients, which keep retrying.
const REFUSAL_LOG_PAUSE: Duration = Duration::from_secs(10);

type Call = (hyper::Request<RecvStream>, SendResponse<Bytes>);

/// The limits and metrics that all xDS streams of an agent share.
pub(super) struct Streams {
    pub handle: Arc<ApiHandle>,
    /// Limits the number of open streams to `STREAMS_MAX`. A stream takes its permit only after its
    /// client's ACL token has been checked.
    stream_slots: Semaphore,
    /// Limits the memory that clients can occupy before their token has been checked. Until its
    /// first request is complete, a stream holds one permit for each byte that it has received.
    opening_bytes: Arc<Semaphore>,
    /// Limits how many service subscriptions all xDS clients together may have to `SERVICES_MAX`.
    /// Each subscription holds one permit.
    service_slots: Arc<Semaphore>,
    updates: Counter,
    rejections: Counter,
    /// When a refused client was last logged as a warning.
    last_refusal: Mutex<Option<Instant>>,
}

impl Streams {
    pub fn new(handle: Arc<ApiHandle>) -> Streams {
        let api = handle.api();
        let registry = api.monitoring.telemetry.registry();
        Streams {
            stream_slots: Semaphore::new(STREAMS_MAX),
            opening_bytes: Semaphore::new(OPENING_BYTES_MAX).into(),
            service_slots: Semaphore::new(SERVICES_MAX).into(),
            updates: registry.counter("xds.server.updates", Vec::new()),
            rejections: registry.counter("xds.server.rejections", Vec::new()),
            last_refusal: Mutex::default(),
            handle,
        }
    }

    /// Returns the task that serves one gRPC call, up to its final status.
    pub fn serve(self: Arc<Self>, (request, mut respond): Call, address: SocketAddr) -> Task {
        let (head, body) = request.into_parts();
        let protocol = Protocol::of_path(head.uri.path());
        let caller = access::caller(&Params::parse(""), &head.headers);
        boxed(async move {
            // The client's name for the log. It is empty until the first request has been read.
            let mut id = String::new();
            // Writes the response's body. It is `None` until the response's headers have been sent.
            let mut sender = None;
            // The block has no `Ok` result: even a normal end is a `Status`, with the code `Ok`.
            let Err(status) = async {
                let message = "this port serves only the aggregated discovery service of xDS v3";
                let protocol = protocol.ok_or_else(|| Status::new(Code::Unimplemented, message))?;
                let requests = Requests::new(protocol, body, caller.expose(), &self.opening_bytes)?;
                let mut stream = Box::pin(self.open(requests, caller, address, &mut id)).await?;
                let Ok(_slot) = self.stream_slots.try_acquire() else {
                    let message = format!("the agent already has {STREAMS_MAX} xDS streams");
                    return Err(Status::new(Code::ResourceExhausted, message));
                };
                let ends_stream = false;
                let body_sender = respond.send_response(response_head(), ends_stream)?;
                stream.run(sender.insert(body_sender)).await
            }
            .await;
            // Log why the stream has failed, unless the agent is shutting down.
            let has_failed =
                status.code != Code::Ok && !self.handle.api().lifecycle.ending.is_cancelled();
            if has_failed {
                self.report_refusal(address, &id, &status.message);
            }
            send_final_status(&status, sender, &mut respond);
        })
    }

    /// Logs that an xDS client was refused: as a warning at most once per `REFUSAL_LOG_PAUSE`, and
    /// otherwise at debug level.
    pub fn report_refusal(&self, address: SocketAddr, client: &str, why: &str) {
        let mut last = self
            .last_refusal
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|at| at.elapsed() < REFUSAL_LOG_PAUSE) {
            return tracing::debug!(client, %address, why, "refused an xDS client");
        }
        *last = Some(Instant::now());
        tracing::warn!(
            client, %address, why,
            "refused an xDS client: it keeps its last configuration"
        );
    }

    /// Reads the first request and checks the token. The client's name is stored in `id`, so that
    /// the caller can log it even if this fails.
    async fn open(
        &self,
        mut requests: Requests,
        caller: Caller,
        address: SocketAddr,
        id: &mut String,
    ) -> Result<Stream<'_>, Status> {
        let timed_out = |_| Status::new(Code::DeadlineExceeded, "the client has sent no request");
        let mut first_request = timeout(WAIT_MAX, requests.next())
            .await
            .map_err(timed_out)??;
        let api = self.handle.api();
        let node = first_request.node.take().unwrap_or_default();
        id.clone_from(&node.id);

        // Use the token in the headers, else the one in the request, else the agent's default.
        let given_token = [caller, Caller::from(&*node.token)]
            .into_iter()
            .find(|token| !token.is_anonymous());
        let uses_default = given_token.is_none();
        let caller = given_token.unwrap_or_else(|| api.security.access.default_token());
        let token_replacement = default_token_replacement(&api, &caller, uses_default);

        let program = node.program.clone();
        let proxy_request = ProxyRequest {
            caller: caller.clone(),
            // If the proxy uses the agent's default ACL token, the agent calls this function
            // regularly to notice when that token is replaced. The proxy can then be made to
            // reconnect with the new token.
            next_caller: uses_default.then(|| proxy::default_token(&api)),
            // A proxy that resumes an earlier stream is already serving traffic, so the agent may
            // let it reconnect even if it has been deregistered in the meantime.
            is_running: first_request.resumes(),
            // The xDS protocol makes a client acknowledge every configuration (plan).
            confirms_plans: true,
            answers_questions: false,
        };
        let mut session = Session::new(requests.protocol);
        // grpc-go starts to use a new route a moment before it has loaded the route's xDS cluster,
        // and calls fail in between. With `needs_preview`, the session first sends a dummy route
        // that no call matches, which makes grpc-go load the cluster in advance.
        session.needs_preview = program == "gRPC Go";
        session.receive(first_request)?;
        // Charge the names of the client's services and the session's state to the mesh's memory
        // budget.
        requests.count_names(&node.services);
        requests.count_session(&session)?;

        let start = Subject::start(api.clone(), proxy_request, node, self.service_slots.clone());
        // `during` buffers the client's further requests while `start` runs, and `?` returns only
        // an error from that buffering. An error from `start` stays in `start_result`, so that the
        // audit log can record it first.
        let start_result = requests.during(start).await?;
        tribune_http_api::audit_xds(
            &api,
            (caller, address),
            id,
            start_result.as_ref().map(Subject::is_proxy),
        )
        .await?;
        let mut subject = start_result?;
        subject.follow(&session)?;

        tracing::debug!(client = id, %address, program, "an xDS client has connected");
        let id = id.clone();
        let address = address.to_string();
        let is_proxy = subject.is_proxy();
        let list_entry = api.monitoring.xds.add(XdsClient {
            id,
            address,
            program,
            is_proxy,
            ..XdsClient::default()
        });
        Ok(Stream {
            shared: self,
            requests,
            session,
            subject,
            token_replacement,
            awaits_token_check: false,
            list_entry,
            resend_at: None,
            health_check_at: None,
        })
    }
}

/// An open xDS stream, whose client has passed the ACL check.
struct Stream<'a> {
    shared: &'a Streams,
    requests: Requests,
    /// What the client has asked for, been sent and accepted.
    session: Session,
    /// The configuration that is sent to the client and kept up to date: that of one mesh proxy, or
    /// that of a set of services.
    subject: Subject,
    /// The client's entry in the list at `/v1/agent/xds`.
    list_entry: Presence,
    /// Completes when the agent's default ACL token is replaced, if the xDS client uses that token
    /// for lack of its own. The stream must then end, so that the client reconnects with the new
    /// token.
    ///
    /// A mesh proxy's stream stays open until the new token is known to have `service:write`.
    /// Otherwise the proxy might fail to reconnect, and miss changes of intentions. Any other
    /// client's stream ends at once.
    token_replacement: Task,
    /// True if the agent's default ACL token, which this mesh proxy uses, has been replaced. The
    /// stream stays open until the agent has confirmed that the proxy can reconnect with the new
    /// token. Meanwhile, the finished future `token_replacement` must not be polled again.
    awaits_token_check: bool,
    /// If the xDS client has rejected a configuration, the time at which the agent sends it again.
    resend_at: Option<Instant>,
    /// When to run the proxy's health check ahead of its schedule, so that a proxy that has become
    /// ready gets traffic sooner.
    health_check_at: Option<Instant>,
}

impl Stream<'_> {
    /// Keeps the client up to date, until the stream must end with the returned status.
    async fn run(
        &mut self,
        sender: &mut SendStream<Bytes>,
    ) -> Result<std::convert::Infallible, Status> {
        // The oldest response that the client has not answered, and the time by which it must.
        let mut unanswered = None;
        let mut answer_due_at = None;
        let began = Instant::now();
        loop {
            // The session counts time from the start of the stream.
            let elapsed = began.elapsed();
            self.publish_problems();
            for response in self.session.respond(self.subject.snapshot(), elapsed) {
                let frame = self.requests.protocol.encode(response);
                self.requests.during(send(sender, frame)).await??;
                self.shared.updates.incr();
                self.list_entry.lock().updates += 1;
            }
            if self.session.has_accepted(self.subject.snapshot()) {
                // Record in the agent's list of proxies that this one is up to date.
                self.subject.confirm();
            }
            if unanswered != self.session.unanswered() {
                unanswered = self.session.unanswered();
                answer_due_at = unanswered.map(|_| Instant::now() + WAIT_MAX);
            }

            let cluster_removal_at = self.session.deadline(elapsed).map(|offset| began + offset);
            // `until(None)` never completes, so a timer that is not set is ignored.
            tokio::select! {
                request = self.requests.next() => self.receive(request?)?,
                changed = self.subject.changed() => match changed {
                    // The agent's default ACL token was replaced. Once the agent has confirmed that
                    // the mesh proxy can reconnect with the new token, it stops the proxy's
                    // updates, which shows up here as an error. So treat an error at this point as
                    // the signal to reconnect.
                    Err(_) if self.awaits_token_check => return Err(token_replaced()),
                    changed => changed?,
                },
                () = &mut self.token_replacement, if !self.awaits_token_check => {
                    if !self.subject.is_proxy() {
                        return Err(token_replaced());
                    }
                    self.awaits_token_check = true;
                }
                () = until(answer_due_at) => {
                    return Err(Status::new(Code::DeadlineExceeded, "the client does not answer"));
                }
                // The next round of the loop removes the clusters that are no longer used.
                () = until(cluster_removal_at) => {}
                () = until(self.resend_at) => {
                    self.resend_at = None;
                    self.session.retry_rejected();
                }
                () = until(self.health_check_at) => {
                    self.health_check_at = None;
                    self.subject.report_listening().await;
                }
            }
            // Subscribe to the services that the xDS client needs now. This runs after every event,
            // because those services depend not only on the client's requests, but also on its
            // routes, its permissions and the catalog.
            self.subject.follow(&self.session)?;
        }
    }

    /// Shows at `/v1/agent/xds` what the client's configuration still waits for, and its warnings.
    fn publish_problems(&mut self) {
        self.list_entry.lock().waits_for = self.subject.waits_for();
        self.list_entry.lock().warnings = self.subject.warnings();
    }

    /// Handles a request, which may also accept or reject an earlier response.
    fn receive(&mut self, request: Request) -> Result<(), Status> {
        let reaction = self.session.receive(request)?;
        self.requests.count_session(&self.session)?;
        let mut client = self.list_entry.lock();
        let rejections = self
            .session
            .rejections()
            .map(|(kind, reason)| (kind.name(), reason.clone()));
        let earlier_rejections =
            std::mem::replace(&mut client.rejections, rejections.collect_map());
        match reaction {
            Some(Reaction::Rejected(kind, why)) => {
                self.shared.rejections.incr();
                self.resend_at = Some(Instant::now() + RETRY_PAUSE);
                if earlier_rejections != client.rejections {
                    tracing::warn!(
                        client = client.id,
                        resources = kind.name(),
                        why,
                        "an xDS client has rejected its configuration, and keeps the previous one"
                    );
                }
            }
            Some(Reaction::Accepted(kind)) if client.is_proxy && kind.may_open_ports() => {
                self.health_check_at = Some(Instant::now() + LISTEN_DELAY);
            }
            _ => {}
        }
        if earlier_rejections != client.rejections {
            self.subject
                .report_rejection(client.rejections.iter().next());
        }
        if !earlier_rejections.is_empty() && client.rejections.is_empty() {
            tracing::info!(
                client = client.id,
                "an xDS client accepts its configuration again"
            );
        }
        Ok(())
    }
}

/// Returns a future that completes when the agent's default token no longer equals `token`. If the
/// client has its own token (`uses_default` is false), a change of the default is ignored.
fn default_token_replacement(api: &Api, token: &Caller, uses_default: bool) -> Task {
    let mut tokens = api.security.access.tokens.subscribe();
    let token = token.clone();
    boxed(async move {
        let _ = tokens
            .wait_for(|tokens| uses_default && tokens.default != token)
            .await;
    })
}

/// Sends a response in parts, no faster than the client reads it.
async fn send(sender: &mut SendStream<Bytes>, mut frame: Bytes) -> Result<(), Status> {
    while !frame.is_empty() {
        sender.reserve_capacity(frame.len());
        while sender.capacity() == 0 {
            let capacity = poll_fn(|context| sender.poll_capacity(context));
            let Ok(capacity) = timeout(WAIT_MAX, capacity).await else {
                let message = "the client does not read its responses";
                return Err(Status::new(Code::DeadlineExceeded, message));
            };
            capacity.ok_or(Status::CLOSED)??;
        }
        let part = frame.split_to(sender.capacity().min(frame.len()));
        let ends_stream = false;
        sender.send_data(part, ends_stream)?;
    }
    Ok(())
}

/// Ends a gRPC call with `status`: in the trailers if the response has begun, and otherwise in the
/// headers. Errors are ignored, because they normally mean that the client has disconnected or
/// cancelled the call.
fn send_final_status(
    status: &Status,
    sender: Option<SendStream<Bytes>>,
    respond: &mut SendResponse<Bytes>,
) {
    if let Some(mut sender) = sender {
        let _ = sender.send_trailers(status.trailers());
    } else {
        let mut head = response_head();
        head.headers_mut().extend(status.trailers());
        let ends_stream = true;
        let _ = respond.send_response(head, ends_stream);
    }
}

fn token_replaced() -> Status {
    Status::new(Code::Ok, "the default token has changed")
}

fn response_head() -> hyper::Response<()> {
    let mut head = hyper::Response::new(());
    head.headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    head
}
