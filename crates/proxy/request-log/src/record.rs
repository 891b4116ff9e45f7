//! Collects the facts about one request or TCP connection in a `Record`. When it ends, a `Summary`
//! of the facts goes to the access log and to the tracer.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use hyper::header::{HOST, HeaderValue, REFERER, USER_AGENT};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode, Uri, Version};
use smallvec::SmallVec;

use crate::access::AccessLog;
use crate::ids::{X_REQUEST_ID, set_request_id};
use crate::query_redaction::without_login;
use crate::trace::{SpanContext, SpanKind, Tracer};

const FIELD_BYTES_MAX: usize = 2048;

/// The destinations to which a proxy records requests. A proxy that records nothing does not need
/// a `Recorder`.
#[derive(Default)]
pub struct Recorder {
    pub access_log: Option<AccessLog>,
    pub tracer: Option<Tracer>,
    pub sets_request_id: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// The client's address. Behind a trusted proxy, this is the address that the proxy reports.
    pub address: IpAddr,
    /// True if the client's request id and its trace sampling decision are accepted.
    pub is_trusted: bool,
    pub is_tls: bool,
}

/// Collects the facts about one request or TCP connection while it is in progress.
pub struct Record {
    recorder: Arc<Recorder>,
    client: Client,
    /// The head of the request, or `None` for a TCP connection.
    request: Option<RequestHead>,
    began: Instant,
    /// The response status, and the time from the start of the request until it was known.
    response: Cell<Option<(StatusCode, Duration)>>,
    received_bytes: Cell<u64>,
    sent_bytes: Cell<u64>,
    /// The address of the last instance that was tried, as text.
    instance: RefCell<SmallVec<[u8; 48]>>,
    /// Why the proxy itself has responded, or why the response is incomplete. Otherwise empty.
    problem: RefCell<String>,
}

/// The head of a request as its client sent it. The values share memory with the request.
pub(crate) struct RequestHead {
    pub method: Method,
    pub uri: Uri,
    pub version: Version,
    pub host: Option<HeaderValue>,
    pub referer: Option<HeaderValue>,
    pub user_agent: Option<HeaderValue>,
    /// The request's `X-Request-Id`, if the proxy sets request ids.
    pub id: Option<HeaderValue>,
    pub span: Option<SpanContext>,
}

/// The facts about a request that the proxy supplies when the request ends. Empty strings are left
/// out of log lines and spans.
#[derive(Clone, Copy, Debug, Default)]
pub struct Labels<'a> {
    pub kind: SpanKind,
    pub route: &'a str,
    /// The service that the request is for.
    pub service: &'a str,
    /// The calling service, in the mesh.
    pub source: &'a str,
}

/// A request or a connection that has ended.
pub(crate) struct Summary<'a> {
    pub client: Client,
    /// The head of the request, or `None` if this summary describes a TCP connection.
    pub request: Option<&'a RequestHead>,
    pub labels: Labels<'a>,
    /// When the request or connection ended, as the time since 1970.
    pub end: Duration,
    pub duration: Duration,
    /// The response status and the time until it was known. `None` if the client left before that.
    pub response: Option<(StatusCode, Duration)>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The address of the last instance that was tried.
    pub instance: &'a [u8],
    pub problem: &'a str,
}

impl Recorder {
    /// Returns the names of the headers that this recorder sets on forwarded requests. An instance
    /// may assume that they come from the proxy, so a client must not be able to send them as
    /// trailers.
    pub fn written_headers(&self) -> impl Iterator<Item = &'static str> {
        let headers: &[&str] = match (self.sets_request_id, &self.tracer) {
            (true, Some(_)) => &["x-request-id", "traceparent", "tracestate"],
            (true, None) => &["x-request-id"],
            (false, Some(_)) => &["traceparent", "tracestate"],
            (false, None) => &[],
        };
        headers.iter().copied()
    }
}

impl Record {
    /// Starts a record, and adds the request id and the trace context to the request's headers. If
    /// `head` is `None`, the record describes a whole TCP connection.
    pub fn begin(recorder: Arc<Recorder>, client: Client, head: Option<&mut Parts>) -> Record {
        Record {
            request: head.map(|head| RequestHead::new(&recorder, client.is_trusted, head)),
            recorder,
            client,
            began: Instant::now(),
            response: Cell::new(None),
            received_bytes: Cell::new(0),
            sent_bytes: Cell::new(0),
            instance: RefCell::default(),
            problem: RefCell::default(),
        }
    }

    pub fn note_instance(&self, address: &str) {
        self.instance
            .replace(SmallVec::from_slice(address.as_bytes()));
    }

    pub fn note_received(&self, bytes: usize) {
        self.received_bytes
            .set(self.received_bytes.get() + bytes as u64);
    }

    pub fn note_sent(&self, bytes: usize) {
        self.sent_bytes.set(self.sent_bytes.get() + bytes as u64);
    }

    /// Records the status and the time of the response, and adds the `X-Request-Id` header if the
    /// request has an id. If the proxy has generated an error response itself, `problem` says why.
    /// Otherwise it is empty.
    pub fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        self.response.set(Some((status, self.began.elapsed())));
        if !problem.is_empty() {
            self.problem.replace(problem.to_owned());
        }
        if let Some(id) = self.request.as_ref().and_then(|request| request.id.clone()) {
            // Inserting fails only if the response already has many thousands of headers.
            drop(headers.try_insert(X_REQUEST_ID, id));
        }
    }

    /// Records that the instance has failed in the middle of its response. If the response has not
    /// begun, this does nothing, because the response status will show the failure.
    pub fn fail(&self) {
        let has_response_begun = self.response.get().is_some();
        if has_response_begun {
            self.problem
                .replace("the instance did not finish its response".to_owned());
        }
    }

    /// Queues the access log line and the span for the finished request.
    pub fn end(&self, labels: Labels<'_>) {
        let instance = self.instance.borrow();
        let problem = self.problem.borrow();
        let summary = Summary {
            client: self.client,
            request: self.request.as_ref(),
            labels,
            end: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
            duration: self.began.elapsed(),
            response: self.response.get(),
            received_bytes: self.received_bytes.get(),
            sent_bytes: self.sent_bytes.get(),
            instance: &instance,
            problem: &problem,
        };
        if let Some(log) = &self.recorder.access_log {
            log.write(&summary);
        }
        if let Some(tracer) = &self.recorder.tracer {
            tracer.end(&summary);
        }
    }
}

impl RequestHead {
    pub fn new(recorder: &Recorder, is_trusted: bool, head: &mut Parts) -> RequestHead {
        let headers = &mut head.headers;
        RequestHead {
            method: head.method.clone(),
            uri: head.uri.clone(),
            version: head.version,
            host: headers.get(HOST).map(hide_login),
            referer: headers.get(REFERER).map(hide_login),
            user_agent: headers.get(USER_AGENT).cloned(),
            id: if recorder.sets_request_id {
                set_request_id(headers, is_trusted)
            } else {
                None
            },
            span: recorder
                .tracer
                .as_ref()
                .map(|tracer| tracer.begin(headers, is_trusted)),
        }
    }

    /// The path and the query.
    pub fn target(&self) -> &str {
        self.uri
            .path_and_query()
            .map_or("-", |target| target.as_str())
    }

    pub fn protocol(&self) -> &'static str {
        match self.version {
            Version::HTTP_10 => "HTTP/1.0",
            Version::HTTP_2 => "HTTP/2.0",
            _ => "HTTP/1.1",
        }
    }
}

/// Hides the user name and password in a URL, so that they are not recorded.
fn hide_login(url: &HeaderValue) -> HeaderValue {
    match without_login(url.as_bytes()) {
        Cow::Borrowed(_) => url.clone(),
        Cow::Owned(redacted) => redacted
            .try_into()
            .unwrap_or(HeaderValue::from_static("REDACTED")),
    }
}

/// Returns the bytes of a header value, or an empty slice if the header is missing.
pub(crate) fn bytes_of(header: &Option<HeaderValue>) -> &[u8] {
    header
        .as_ref()
        .map(HeaderValue::as_bytes)
        .unwrap_or_default()
}

/// Truncates a value that a client has sent, so that one request cannot fill the queue in which
/// access log lines or trace spans wait to be written.
pub(crate) fn truncate(text: &[u8]) -> &[u8] {
    text.get(..FIELD_BYTES_MAX).unwrap_or(text)
}
