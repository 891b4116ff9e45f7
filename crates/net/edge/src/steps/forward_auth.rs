//! Asks an authentication server about each request.
//!
//! Invariants: only a 2xx response lets a request pass. A header that the server may set never
//! reaches an instance with a value from the client.
//! Source: Traefik 3 documentation, "ForwardAuth", for the headers that such servers expect.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use tribune_balancer::matcher::path;
use tribune_balancer::matcher::url::Url;
use tribune_balancer::proxy::router::{Dispatch, HeaderChange, now};
use tribune_balancer::proxy::{Refusal, is_spelling_of, set_path};
use tribune_routes::model::{self, AuthServer, resolved_path};

use super::headers::{X_REAL_IP, are_alike, remove_if, set};
use crate::backends::{Backends, Slot};

pub(crate) struct ForwardAuth {
    settings: model::ForwardAuth,
    server: Arc<Slot>,
    endpoint: Endpoint,
    /// In seconds since the start of the process.
    next_warning_s: AtomicU64,
}

/// What a request to the server says about the server.
struct Endpoint {
    /// The path and the query.
    target: Uri,
    /// Empty for the name of the service.
    host: HeaderValue,
    /// The user and the password in the URL.
    authorization: Option<HeaderValue>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is not a valid address for an authentication server")]
pub struct InvalidUrl(String);

impl ForwardAuth {
    /// # Errors
    /// If the address of the server is invalid.
    pub fn new(
        auth: &model::ForwardAuth,
        backends: &mut Backends,
    ) -> Result<ForwardAuth, InvalidUrl> {
        let (url, endpoint) = parse(&auth.server)?;
        let server = match &auth.server {
            AuthServer::Service { backend, .. } => backends.slot(backend, false),
            AuthServer::Url(_) => {
                let address = match url.port() {
                    Some(port) if !url.has_port() => format!("{}:{port}", url.host),
                    _ => url.host.to_owned(),
                };
                backends.server(&address, url.is_https(), !auth.skips_verify)
            }
        };
        Ok(ForwardAuth {
            settings: auth.clone(),
            server,
            endpoint,
            next_warning_s: 0.into(),
        })
    }

    /// # Errors
    /// The server's response unless that is 2xx, 503 if there is none, or 400 for a path that the
    /// server and an instance might read in different ways.
    pub async fn pass(
        &self,
        head: &mut Parts,
        client: IpAddr,
        dispatch: Dispatch<'_>,
    ) -> Result<(), Refusal> {
        let target = settle_path(head)?;
        let server = self
            .server
            .backend()
            .map_err(|refusal| self.unavailable(refusal.text()))?;
        let call = dispatch.call(
            &server,
            self.question(head, &target, client),
            RESPONSE_BYTES_MAX,
        );
        let response = match timeout(RESPONSE_TIME_MAX, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(refusal)) => return Err(self.unavailable(refusal.text())),
            Err(_) => return Err(self.unavailable("it did not respond in time")),
        };
        if !response.status().is_success() {
            return Err(Refusal::of_response(response));
        }
        remove_if(&mut head.headers, |name| self.is_copied(name));
        for (name, value) in response
            .headers()
            .iter()
            .filter(|(name, _)| self.is_copied(name.as_str()))
        {
            HeaderChange::Append(name.clone(), value.clone()).apply(&mut head.headers);
        }
        Ok(())
    }

    /// The request to the server.
    fn question(&self, head: &Parts, target: &str, client: IpAddr) -> Parts {
        let listed = &self.settings.request_headers;
        let is_sent = |name: &str| {
            let is_wanted = listed.is_empty() || listed.iter().any(|wanted| wanted == name);
            let is_claim = DESCRIPTIONS.iter().any(|known| is_spelling_of(name, known));
            OF_BALANCER.contains(&name)
                || OF_TRACE.contains(&name)
                || is_wanted && !is_claim && !OF_MESSAGE.contains(&name)
        };
        let sent = head
            .headers
            .iter()
            .filter(|(name, _)| is_sent(name.as_str()));
        let mut headers =
            HeaderMap::from_iter(sent.map(|(name, value)| (name.clone(), value.clone())));
        let text = |text: &str| HeaderValue::from_bytes(text.as_bytes()).ok();
        let Endpoint {
            host,
            authorization,
            ..
        } = &self.endpoint;
        for (name, value) in [
            (HOST, Some(host.clone())),
            // The one that chose the route, whatever an earlier proxy has passed on.
            (
                HeaderName::from_static("x-forwarded-host"),
                head.headers.get(HOST).cloned(),
            ),
            (
                HeaderName::from_static("x-forwarded-method"),
                text(head.method.as_str()),
            ),
            (HeaderName::from_static("x-forwarded-uri"), text(target)),
            (X_REAL_IP, text(&client.to_string())),
            (
                AUTHORIZATION,
                authorization
                    .clone()
                    .filter(|_| !headers.contains_key(AUTHORIZATION)),
            ),
        ] {
            value
                .into_iter()
                .for_each(|value| set(&mut headers, name.clone(), value));
        }
        let (mut question, ()) = Request::new(()).into_parts();
        question.uri = self.endpoint.target.clone();
        question.headers = headers;
        question
    }

    /// True if the server decides on this header of the request, in any spelling.
    pub fn is_copied(&self, name: &str) -> bool {
        let model::ForwardAuth {
            response_headers,
            response_headers_pattern,
            ..
        } = &self.settings;
        let is_listed = |known: &String| are_alike(name, known);
        let matches = response_headers_pattern.as_ref().is_some_and(|pattern| {
            let usual = capitalized(name);
            pattern.is_match(name)
                || pattern.is_match(&usual)
                || pattern.is_match(usual.to_lowercase())
        });
        !OF_MESSAGE.contains(&name)
            && (response_headers.iter().any(is_listed) || matches && !OF_BALANCER.contains(&name))
    }

    fn unavailable(&self, reason: &str) -> Refusal {
        let now_s = now().as_secs();
        let postpone = |next_s| (now_s >= next_s).then_some(now_s + WARNING_INTERVAL_S);
        if self
            .next_warning_s
            .fetch_update(Relaxed, Relaxed, postpone)
            .is_ok()
        {
            tracing::warn!(
                server = %self.settings.server, reason,
                "an authentication server is failing, so its routes refuse all requests"
            );
        }
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the authentication server is not available",
        )
    }
}

/// # Errors
/// If the address of the server is invalid.
pub(crate) fn check(auth: &model::ForwardAuth) -> Result<(), InvalidUrl> {
    parse(&auth.server).map(drop)
}

/// Returns the target to ask about. A server that lets `/public/` pass must not see
/// `/public/../admin`, which a later step or the instance would resolve.
fn settle_path(head: &mut Parts) -> Result<String, Refusal> {
    let refuse = |why: model::UnsafePath| Refusal::new(StatusCode::BAD_REQUEST, why.to_string());
    let mut target = resolved_path(head.uri.path()).map_err(refuse)?.into_owned();
    if path::has_dots(head.uri.path()) {
        set_path(head, target.clone())?;
    }
    target.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
    Ok(target)
}

fn parse(server: &AuthServer) -> Result<(Url<'_>, Endpoint), InvalidUrl> {
    let read = || {
        let url = match server {
            AuthServer::Url(text) => Url::of_server(text)?,
            AuthServer::Service { path, .. } => path.starts_with('/').then(|| Url::split(path))?,
        };
        let login = url.login.filter(|login| !login.is_empty());
        let credentials =
            login.map(|login| STANDARD.encode(Vec::from_iter(percent_decode_str(login))));
        let endpoint = Endpoint {
            target: url.target().parse().ok()?,
            host: url.host.parse().ok()?,
            authorization: credentials.and_then(|encoded| format!("Basic {encoded}").parse().ok()),
        };
        Some((url, endpoint))
    };
    read().ok_or_else(|| InvalidUrl(server.to_string()))
}

/// A name as people write it, such as `X-User` for `x_user`.
fn capitalized(name: &str) -> String {
    let words = name
        .split(|sign: char| !sign.is_ascii_alphanumeric())
        .map(|word| {
            let (first, rest) = word.split_at_checked(1).unwrap_or_default();
            first.to_ascii_uppercase() + rest
        });
    Vec::from_iter(words).join("-")
}

/// These belong to one message, and pass in neither direction.
const OF_MESSAGE: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The balancer has written or checked these. The server always gets them.
const OF_BALANCER: [&str; 6] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The server always gets these too, so that its span joins the request's trace.
const OF_TRACE: [&str; 2] = ["traceparent", "tracestate"];

/// Servers read these as the request that they are asked about, so a client must not supply them.
const DESCRIPTIONS: [&str; 5] = [
    "x-forwarded-method",
    "x-forwarded-uri",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
];

/// With all retries.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// Enough for a login page. A longer body is left out.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const WARNING_INTERVAL_S: u64 = 10;
