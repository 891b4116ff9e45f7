//! One HTTP check: it sends a request on a new connection, follows redirects, and reads the whole
//! answer. It does not reuse connections: a check must see what a new client would.
//!
//! `probe` calls `build_request` and `exchange` for each URL, and `judge` turns the last answer
//! into the check's status. The webhooks (HTTP handlers) of watches share this code.
//!
//! Source: Consul 2.1 documentation, "Define health checks"; transcripts/agent/runs.txt.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{self, HeaderName, HeaderValue, InvalidHeaderValue};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;
use tribune_agent_core::{HttpProbe, ProbeOutcome};
use tribune_client::outside;
use tribune_client::wire::request_body;
use tribune_state::catalog::CheckStatus;

use super::dial::ConnectError;
use super::url::{self, Url, UrlError};
use super::{SocketProber, Stream, drive};

/// The user agent of HTTP and gRPC checks.
pub(super) const USER_AGENT: &str = "Consul Health Check";
const ACCEPT: &str = "text/plain, text/*, */*";
/// The maximum number of redirects to follow, as in Go's HTTP client.
const REDIRECTS_MAX: usize = 10;
/// The size limit for a response's status line and headers, which are small for a health check.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The most bytes of a response body that a check reads. A check keeps only a small part as its
/// output, but reads the rest too. If it closed the connection early, the checked program would
/// report a write error on every check.
const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Why a check got no response. The messages are worded like those of Go's HTTP client.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Uri(#[from] InvalidUri),
    #[error("invalid path in URL")]
    InvalidPath,
    #[error("invalid host in URL")]
    InvalidHost,
    #[error("net/http: invalid method {0:?}")]
    InvalidMethod(String),
    #[error("net/http: invalid header field name {0:?}")]
    InvalidHeaderName(String),
    #[error(transparent)]
    InvalidHeaderValue(#[from] InvalidHeaderValue),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// An error of the separate HTTP client that sends the webhooks of watches.
    #[error("{0}")]
    Webhook(Box<dyn std::error::Error + Send + Sync>),
    #[error("net/http: malformed HTTP response")]
    MalformedResponse,
    #[error("EOF")]
    Incomplete,
    #[error(transparent)]
    Broken(hyper::Error),
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Overdue,
    #[error("a hardened agent does not follow a redirect to the host {0}")]
    RedirectToOtherHost(String),
    #[error("stopped after {REDIRECTS_MAX} redirects")]
    TooManyRedirects,
}

impl RequestError {
    /// Returns a cause if the agent could not even try to send the request.
    pub fn obstacle(&self) -> Option<tribune_reporting::Cause> {
        match self {
            RequestError::Connect(error) => error.obstacle(),
            _ => None,
        }
    }
}

/// Formats an error as Go's HTTP client does: the capitalised method, the URL, and then the cause.
pub(super) fn failure(probe: &HttpProbe, error: &RequestError) -> String {
    let mut letters = probe.method.chars();
    let mut method: String = letters
        .by_ref()
        .take(1)
        .flat_map(char::to_uppercase)
        .collect();
    method.extend(letters.flat_map(char::to_lowercase));
    format!("{method} \"{}\": {error}", url::printed(&probe.url))
}

/// How much of an answer's body a check reads.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyLimits {
    /// How many bytes of the body to keep for the check's output.
    pub bytes_max: usize,
    /// The deadline for the body. The check ignores whatever arrives later.
    pub end: Instant,
}

/// Runs an HTTP probe. Pass its error to [`failure`] to get the check's output.
pub(super) async fn probe(
    probe: &HttpProbe,
    prober: &SocketProber,
    limits: BodyLimits,
) -> Result<ProbeOutcome, RequestError> {
    let mut target = url::parse(&probe.url)?;
    let mut method = Method::from_bytes(probe.method.as_bytes())
        .map_err(|_| RequestError::InvalidMethod(probe.method.clone()))?;
    let mut body = Bytes::from(probe.body.clone());
    let first_url = target.clone();
    let mut sent_headers = SentHeaders::All;
    for _ in 0..=REDIRECTS_MAX {
        let request = build_request(probe, &target, &method, body.clone(), sent_headers)?;
        let answer = exchange(probe, &target, prober, request, limits).await?;
        match &answer.location {
            Some(location) => target = url::join(&target, location)?,
            None => return Ok(judge(probe, &answer)),
        }

        if prober.stays_at_host && !target.host().eq_ignore_ascii_case(first_url.host()) {
            return Err(RequestError::RedirectToOtherHost(target.host().to_owned()));
        }
        sent_headers = sent_headers.after_redirect(&target, &first_url);
        let keeps_method = answer.code == StatusCode::TEMPORARY_REDIRECT
            || answer.code == StatusCode::PERMANENT_REDIRECT;
        if !keeps_method && method != Method::HEAD {
            method = Method::GET;
            body = Bytes::new();
        }
    }
    Err(RequestError::TooManyRedirects)
}

/// Which of the headers from an HTTP check's definition are sent with a request. The first request
/// has all of them. A redirect may lead to another host, so later requests leave some out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentHeaders {
    All,
    /// All headers except `Host`. This applies after a redirect, whose URL determines the host.
    WithoutHost,
    /// All headers except `Host` and those with credentials. This applies after a redirect to
    /// another host.
    WithoutSecrets,
}

/// The headers with credentials. When a check follows a redirect, it sends them only to the
/// original host and its subdomains.
///
/// Source: the documentation of `Client` in Go's package net/http, which lists the first three. The
/// last two are their counterparts for proxy authentication.
const SECRETS: [HeaderName; 5] = [
    header::AUTHORIZATION,
    header::WWW_AUTHENTICATE,
    header::COOKIE,
    header::PROXY_AUTHORIZATION,
    header::PROXY_AUTHENTICATE,
];
/// The name of the obsolete `Cookie2` header, which is treated as a secret like `Cookie`.
const COOKIE_2: &str = "cookie2";

impl SentHeaders {
    /// Returns which headers to send after a redirect to `target`.
    fn after_redirect(self, target: &Url, first_url: &Url) -> SentHeaders {
        // Once credentials are withheld, they stay withheld even if a redirect leads back to the
        // first host, because another host has chosen that URL.
        if self != SentHeaders::WithoutSecrets && url::is_within(target.host(), first_url.host()) {
            SentHeaders::WithoutHost
        } else {
            SentHeaders::WithoutSecrets
        }
    }

    fn includes(self, name: &HeaderName) -> bool {
        let is_secret = || SECRETS.contains(name) || name == COOKIE_2;
        match self {
            SentHeaders::All => true,
            SentHeaders::WithoutHost => name != header::HOST,
            SentHeaders::WithoutSecrets => name != header::HOST && !is_secret(),
        }
    }
}

/// The parts of an HTTP response that a check uses.
struct Answer {
    code: StatusCode,
    reason: String,
    /// The next URL, if this is a redirect and the check follows it.
    location: Option<String>,
    /// The beginning of the body.
    body: Vec<u8>,
}

/// Sends one request on a new connection, and reads its response.
async fn exchange(
    probe: &HttpProbe,
    target: &Url,
    prober: &SocketProber,
    mut request: Request<Full<Bytes>>,
    limits: BodyLimits,
) -> Result<Answer, RequestError> {
    let is_h2 = false;
    if prober.is_for_webhooks {
        // Webhooks go through the HTTP client `outside`, which can use a proxy. That client needs
        // the full URL in the request, and not only the path.
        *request.uri_mut() =
            format!("{}://{}{}", target.scheme(), target.authority, target.path).parse()?;
        let tls = || prober.trust.config(probe.tls.skip_verify, is_h2);
        let exchange = outside::open(request, tls)
            .await
            .map_err(RequestError::Webhook)?;
        return Ok(read_answer(probe, exchange.response, limits).await);
    }
    let stream = prober
        .connect(
            &target.address(),
            target.is_tls.then_some(&probe.tls),
            is_h2,
        )
        .await?;
    let read = async |response| read_answer(probe, response, limits).await;
    send(stream, request, read).await.map_err(request_error)
}

/// Sends a request over `stream`, and passes the response to `read`. The `read` callback must
/// consume as much of the body as it needs, because the connection closes when this function
/// returns.
pub(super) async fn send<T>(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    read: impl AsyncFnOnce(Response<Incoming>) -> T,
) -> Result<T, hyper::Error> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    let request = request.map(request_body);
    drive(connection, async move {
        Ok(read(sender.send_request(request).await?).await)
    })
    .await
}

fn request_error(error: hyper::Error) -> RequestError {
    if error.is_parse() {
        RequestError::MalformedResponse
    } else if error.is_incomplete_message() {
        RequestError::Incomplete
    } else {
        RequestError::Broken(error)
    }
}

/// Builds the request for `target`. Headers from the check's definition replace the default ones.
fn build_request(
    probe: &HttpProbe,
    target: &Url,
    method: &Method,
    body: Bytes,
    sent_headers: SentHeaders,
) -> Result<Request<Full<Bytes>>, RequestError> {
    let mut request = Request::new(Full::new(body.clone()));
    *request.method_mut() = method.clone();
    *request.uri_mut() = target.path.parse().map_err(|_| RequestError::InvalidPath)?;
    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    headers.insert(header::ACCEPT, HeaderValue::from_static(ACCEPT));
    let host = HeaderValue::from_bytes(target.authority.as_str().as_bytes())
        .map_err(|_| RequestError::InvalidHost)?;
    headers.insert(header::HOST, host);
    if let Some(user) = &target.user {
        let credentials: Vec<u8> = percent_decode_str(user).collect();
        let basic = format!("Basic {}", STANDARD.encode(credentials));
        headers.insert(
            header::AUTHORIZATION,
            HeaderValue::from_bytes(basic.as_bytes())?,
        );
    }
    for (name, values) in &probe.headers {
        let invalid = || RequestError::InvalidHeaderName(name.to_string());
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        if !sent_headers.includes(&name) {
            continue;
        }
        headers.remove(&name);
        for value in values {
            let value = HeaderValue::from_bytes(value.as_bytes())?;
            headers.append(name.clone(), value);
        }
    }
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    Ok(request)
}

/// Reads the status code, the redirect location and the beginning of the body from a response. An
/// error or a timeout while reading the body is ignored, because the status code alone decides
/// whether the check passes.
async fn read_answer(
    probe: &HttpProbe,
    response: Response<Incoming>,
    limits: BodyLimits,
) -> Answer {
    let code = response.status();
    let is_redirect = matches!(code.as_u16(), 301 | 302 | 303 | 307 | 308);
    let location = if is_redirect && probe.follow_redirects {
        let value = response.headers().get(header::LOCATION);
        value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    } else {
        None
    };
    let reason = match response.extensions().get::<hyper::ext::ReasonPhrase>() {
        Some(value) => String::from_utf8_lossy(value.as_bytes()).into_owned(),
        None => code.canonical_reason().unwrap_or_default().to_owned(),
    };
    let mut answer = Answer {
        code,
        reason,
        location,
        body: Vec::new(),
    };

    let mut body = response.into_body();
    let mut bytes_read = 0;
    let read_body = async {
        while bytes_read < BODY_BYTES_MAX {
            let Some(Ok(frame)) = body.frame().await else {
                break;
            };
            let Ok(data) = frame.into_data() else {
                continue;
            };
            bytes_read += data.len();
            let room = limits.bytes_max.saturating_sub(answer.body.len());
            answer
                .body
                .extend_from_slice(data.get(..room).unwrap_or(&data));
        }
    };
    let _ = tokio::time::timeout_at(limits.end, read_body).await;
    answer
}

/// Converts a response to the status and the output of the check.
fn judge(probe: &HttpProbe, answer: &Answer) -> ProbeOutcome {
    let code = answer.code;
    let reason = &answer.reason;
    let status = if code.is_success() {
        CheckStatus::Passing
    } else if code == StatusCode::TOO_MANY_REQUESTS {
        CheckStatus::Warning
    } else {
        CheckStatus::Critical
    };
    let method = &probe.method;
    let url = &probe.url;
    let code = code.as_u16();
    let body = String::from_utf8_lossy(&answer.body);
    ProbeOutcome::new(
        status,
        format!("HTTP {method} {url}: {code} {reason} Output: {body}"),
    )
}
