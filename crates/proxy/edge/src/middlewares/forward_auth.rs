//! Asks an authentication server whether a request may pass, before the request is forwarded to an
//! instance (an upstream server).
//!
//! Invariants: only a 2xx response lets a request pass. A header that the server may set never
//! reaches an instance with a value from the client.
//! Source: Traefik 3 documentation, "ForwardAuth", for the headers that such servers expect.

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use tribune_balancer::matcher::path;
use tribune_balancer::matcher::url::Url;
use tribune_balancer::proxy::router::{Dispatch, HeaderChange};
use tribune_balancer::proxy::{Refusal, Reply, is_spelling_of, remove_headers_if, set_path};
use tribune_base::warning_pace::WarningPace;
use tribune_routes::model::{self, AuthServer, resolved_path};

use super::headers::{PER_MESSAGE_HEADERS, X_REAL_IP, are_alike, cookie_name, set};
use crate::backends::{Backends, Slot};

/// How often the step may warn that the authentication server is failing.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const X_FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// The headers with which the load balancer describes where a request came from. They are sent to
/// the authentication server even if the setting `request_headers` does not list them.
const BALANCER_HEADERS: [&str; 6] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The trace headers, which are always sent so that the authentication server's span joins the
/// request's trace.
const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

/// Authentication servers take these headers as the description of the request to authorize, so a
/// client must not be able to supply them.
const REQUEST_DESCRIPTION_HEADERS: [&str; 5] = [
    "x-forwarded-method",
    "x-forwarded-uri",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
];

/// How long to wait for the authentication server, including all retries.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// The longest response body that is passed on from the authentication server, which is enough for
/// a login page. A longer body is left out.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The step of a route that asks an authentication server about each request.
pub(crate) struct ForwardAuth {
    settings: model::ForwardAuth,
    /// The handle to the backend through which the authentication server is reached.
    server: Arc<Slot>,
    endpoint: Endpoint,
    warnings: WarningPace,
}

/// The values that are derived from the authentication server's URL, and sent in every request to
/// that server.
struct Endpoint {
    /// The path and the query that are requested from the authentication server.
    target: Uri,
    /// The `Host` header of requests to the authentication server. It is empty if the server is
    /// configured as a catalog service instead of a URL, and the name of that service is then sent.
    host: HeaderValue,
    /// The `Authorization` header built from the user and password in the server's URL.
    authorization: Option<HeaderValue>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is not a valid address for an authentication server")]
pub struct InvalidUrl(String);

impl ForwardAuth {
    /// Sets up forward authentication for a route, including the backend through which the
    /// authentication server is reached.
    ///
    /// # Errors
    /// Fails if the address of the server is invalid.
    pub fn new(
        auth: &model::ForwardAuth,
        backends: &mut Backends,
    ) -> Result<ForwardAuth, InvalidUrl> {
        let (url, endpoint) = parse(&auth.server)?;
        let server = match &auth.server {
            AuthServer::Service { backend, .. } => {
                let is_tcp = false;
                backends.slot(backend, is_tcp)
            }
            AuthServer::Url(_) => {
                // `url.port()` falls back to the scheme's default port, whereas `has_port` is true
                // only for an explicit port. `url.host` already includes an explicit port.
                let address = match url.port() {
                    Some(default_port) if !url.has_port() => format!("{}:{default_port}", url.host),
                    _ => url.host.to_owned(),
                };
                backends.server(&address, url.is_https(), !auth.skips_verify)
            }
        };
        Ok(ForwardAuth {
            settings: auth.clone(),
            server,
            endpoint,
            warnings: WarningPace::new(WARNING_INTERVAL),
        })
    }

    /// Asks the authentication server about a request, and copies the configured headers from its
    /// response into the request. If the server's status is not 2xx, the request must not
    /// continue, and this returns the server's response for the client, such as a login page.
    /// Otherwise this returns the server's `Set-Cookie` values that the client should get.
    ///
    /// # Errors
    /// Returns 503 if the server does not respond, and 400 for a path that the server and an
    /// instance might interpret differently.
    pub async fn pass(
        &self,
        head: &mut Parts,
        client: IpAddr,
        dispatch: Dispatch<'_>,
    ) -> Result<ControlFlow<Reply, Vec<HeaderValue>>, Refusal> {
        let target = resolve_target(head)?;
        let server = self
            .server
            .backend()
            .map_err(|refusal| self.unavailable(refusal.text()))?;
        let call = dispatch.call(
            &server,
            self.auth_request(head, &target, client),
            RESPONSE_BYTES_MAX,
        );
        let response = match timeout(RESPONSE_TIME_MAX, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(refusal)) => return Err(self.unavailable(refusal.text())),
            Err(_) => return Err(self.unavailable("it did not respond in time")),
        };
        if !response.status().is_success() {
            return Ok(ControlFlow::Break(Reply::new(response)));
        }

        remove_headers_if(&mut head.headers, |name| self.is_copied(name));
        for (name, value) in response.headers() {
            if self.is_copied(name.as_str()) {
                HeaderChange::Append(name.clone(), value.clone()).apply(&mut head.headers);
            }
        }
        let cookies = response.headers().get_all(SET_COOKIE).into_iter();
        let for_client = cookies.filter(|cookie| self.is_for_client(cookie));
        Ok(ControlFlow::Continue(for_client.cloned().collect()))
    }

    fn is_for_client(&self, cookie: &HeaderValue) -> bool {
        let mut names = self.settings.response_cookies.iter();
        names.any(|name| cookie_name(cookie) == name.as_bytes())
    }

    /// Builds the request to the authentication server.
    fn auth_request(&self, head: &Parts, target: &str, client: IpAddr) -> Parts {
        let sent = head
            .headers
            .iter()
            .filter(|(name, _)| self.is_sent(name.as_str()));
        let mut headers: HeaderMap = sent
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();

        set(&mut headers, HOST, self.endpoint.host.clone());
        // The authentication server must see the host that selected the route, so overwrite any
        // `X-Forwarded-Host` that an earlier proxy has sent.
        if let Some(host) = head.headers.get(HOST) {
            set(&mut headers, X_FORWARDED_HOST, host.clone());
        }
        set_if_valid(&mut headers, X_FORWARDED_METHOD, head.method.as_str());
        set_if_valid(&mut headers, X_FORWARDED_URI, target);
        set_if_valid(&mut headers, X_REAL_IP, &client.to_string());
        if let Some(authorization) = &self.endpoint.authorization
            && !headers.contains_key(AUTHORIZATION)
        {
            set(&mut headers, AUTHORIZATION, authorization.clone());
        }

        let (mut request, ()) = Request::new(()).into_parts();
        request.uri = self.endpoint.target.clone();
        request.headers = headers;
        request
    }

    /// Returns true if this header of the client's request is sent to the authentication server.
    fn is_sent(&self, name: &str) -> bool {
        if BALANCER_HEADERS.contains(&name) || TRACE_HEADERS.contains(&name) {
            return true;
        }
        let listed = &self.settings.request_headers;
        let is_wanted = listed.is_empty() || listed.iter().any(|wanted| wanted == name);
        let describes_request = REQUEST_DESCRIPTION_HEADERS
            .iter()
            .any(|known| is_spelling_of(name, known));
        is_wanted && !describes_request && !PER_MESSAGE_HEADERS.contains(&name)
    }

    /// Returns true if the header `name` is copied from the authentication server's response into
    /// the request. The instance trusts these headers, so the client's values for them are removed.
    ///
    /// Names that differ only in case or punctuation, such as `X-User` and `x_user`, count as the
    /// same. An instance may confuse them, so a client could otherwise forge the header.
    pub fn is_copied(&self, name: &str) -> bool {
        let model::ForwardAuth {
            response_headers,
            response_headers_pattern,
            ..
        } = &self.settings;
        if PER_MESSAGE_HEADERS.contains(&name) {
            return false;
        }
        if response_headers
            .iter()
            .any(|listed| are_alike(name, listed))
        {
            return true;
        }
        let matches_pattern = response_headers_pattern.as_ref().is_some_and(|pattern| {
            // The configured pattern may expect a different spelling of the header name. So try
            // `name` unchanged (`x_user`), then capitalized and with hyphens as separators
            // (`X-User`), and then in lowercase with hyphens (`x-user`).
            let conventional = capitalized(name);
            pattern.is_match(name)
                || pattern.is_match(&conventional)
                || pattern.is_match(conventional.to_lowercase())
        });
        // A broad pattern must not remove the headers that the load balancer sets itself, such as
        // `X-Forwarded-For`. The authentication server can set those only if `response_headers`
        // lists them.
        matches_pattern && !BALANCER_HEADERS.contains(&name)
    }

    /// Builds the 503 response for when the authentication server has not answered. Logs `reason`,
    /// unless another failure was logged recently.
    fn unavailable(&self, reason: &str) -> Refusal {
        if self.warnings.claim() {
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

/// Validates the settings of a `forward_auth` step.
///
/// # Errors
/// Fails if the address of the authentication server is invalid.
pub(crate) fn check(auth: &model::ForwardAuth) -> Result<(), InvalidUrl> {
    parse(&auth.server).map(drop)
}

fn set_if_valid(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        set(headers, name, value);
    }
}

/// Resolves the dot segments in the request's path, and returns the path and query for the
/// authentication server. A server that allows `/public/` must not see `/public/../admin`, which a
/// later step or the instance would resolve.
fn resolve_target(head: &mut Parts) -> Result<String, Refusal> {
    let refuse =
        |error: model::UnsafePath| Refusal::new(StatusCode::BAD_REQUEST, error.to_string());
    let mut target = resolved_path(head.uri.path()).map_err(refuse)?.into_owned();
    if path::has_dots(head.uri.path()) {
        set_path(head, target.clone())?;
    }
    if let Some(query) = head.uri.query() {
        target.push('?');
        target.push_str(query);
    }
    Ok(target)
}

fn parse(server: &AuthServer) -> Result<(Url<'_>, Endpoint), InvalidUrl> {
    try_parse(server).ok_or_else(|| InvalidUrl(server.to_string()))
}

fn try_parse(server: &AuthServer) -> Option<(Url<'_>, Endpoint)> {
    let url = match server {
        AuthServer::Url(text) => Url::of_server(text)?,
        AuthServer::Service { path, .. } if path.starts_with('/') => Url::split(path),
        AuthServer::Service { .. } => return None,
    };
    let login = url.login.filter(|login| !login.is_empty());
    let credentials =
        login.map(|login| STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>()));
    let endpoint = Endpoint {
        target: url.target().parse().ok()?,
        host: url.host.as_bytes().try_into().ok()?,
        authorization: credentials.and_then(|encoded| format!("Basic {encoded}").parse().ok()),
    };
    Some((url, endpoint))
}

/// Returns the conventional spelling of a header name, such as `X-User` for `x_user`.
fn capitalized(name: &str) -> String {
    let words = name
        .split(|character: char| !character.is_ascii_alphanumeric())
        .map(|word| {
            let (first, rest) = word.split_at_checked(1).unwrap_or_default();
            first.to_ascii_uppercase() + rest
        });
    words.collect::<Vec<_>>().join("-")
}
