//! Sends a single HTTP request to a server outside the cluster, through the proxy that the
//! environment configures. The request is never retried, and redirects are not followed.
//!
//! The file also has helpers for the callers of such servers, which encode URLs and read
//! credentials from the environment or from files.

use std::error::Error;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tribune_api::version::TRIBUNE_VERSION;

use super::proxy::{Proxies, Proxy};
use super::wire::request_body;
use super::{Connection, Pool};
use crate::config::Endpoint;
use crate::tls::Credentials;

/// The connect timeout, which leaves time to reach a third name server. The resolver tries up to
/// three, and waits five seconds for each one that does not respond.
///
/// Source: the manual page resolv.conf(5).
const CONNECT_TIME_MAX: Duration = Duration::from_secs(12);

/// The longest delay that is accepted from a `Retry-After` header, in seconds.
const RETRY_AFTER_MAX_S: u64 = 300;
const TEXT_FILE_BYTES_MAX: u64 = 16 << 20;

pub static OWN_USER_AGENT: LazyLock<String> =
    LazyLock::new(|| format!("tribune/{TRIBUNE_VERSION}"));

/// The limits on the duration and size of a response. The time counts from when the connection is
/// open.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub time: Duration,
    pub bytes: usize,
}

/// A response whose body is still to be read.
#[derive(Debug)]
pub struct Exchange {
    pub response: Response<Incoming>,
    /// The task that drives the connection. Dropping it closes the connection.
    pub driver: JoinSet<()>,
}

/// The proxy and the TLS server name for one HTTP request. The caller attaches this to the request
/// as an extension.
#[derive(Clone, Debug, Default)]
pub struct Route {
    pub skips_proxy: bool,
    /// A proxy that is used for every host, overriding the environment. If this is empty, the
    /// environment decides.
    pub proxy_url: String,
    /// The name to expect in the server's certificate. If this is empty, the host name is used.
    pub server_name: String,
}

type Failure = Box<dyn Error + Send + Sync>;

/// Sends a request and reads its whole response. The request must have an absolute URL.
///
/// # Errors
/// Fails if no complete response arrives within `limits`.
pub fn send(
    request: Request<Bytes>,
    trusted: &Credentials,
    limits: Limits,
) -> BoxFuture<'_, Result<Response<Bytes>, Failure>> {
    Box::pin(send_and_read(request.map(Full::new), trusted, limits))
}

async fn send_and_read(
    mut request: Request<Full<Bytes>>,
    trusted: &Credentials,
    Limits { time, bytes }: Limits,
) -> Result<Response<Bytes>, Failure> {
    let tls = if is_https(&request) {
        let verify_server = true;
        // If the roots cannot be read, the configuration trusts no server, so the handshake fails.
        let (tls_config, _roots_error) = trusted.client_config(verify_server);
        Some(Arc::new(tls_config))
    } else {
        None
    };
    let mut connection = connect(&mut request, tls).await?;
    let request = request.map(request_body);
    let receive_response = async {
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, bytes).collect().await;
        let body =
            body.map_err(|_| format!("its response is incomplete, or longer than {bytes} bytes"))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    timeout(time, receive_response)
        .await
        .map_err(|_| format!("no answer within {time:?}"))?
}

/// Sends a request like [`send`], but leaves it to the caller to limit the time and read the body.
///
/// # Errors
/// Fails if the connection cannot be opened, or breaks before the response headers arrive.
pub async fn open(
    request: Request<Full<Bytes>>,
    make_tls_config: impl FnOnce() -> Arc<ClientConfig>,
) -> Result<Exchange, Failure> {
    let tls = is_https(&request).then(make_tls_config);
    open_with(request, tls).await
}

/// The part of `open` that is not generic. Its future is boxed, so that calling crates do not
/// compile it again.
fn open_with(
    mut request: Request<Full<Bytes>>,
    tls: Option<Arc<ClientConfig>>,
) -> BoxFuture<'static, Result<Exchange, Failure>> {
    Box::pin(async move {
        let Connection {
            mut sender,
            _driver: driver,
        } = connect(&mut request, tls).await?;
        let response = sender.send_request(request.map(request_body)).await?;
        Ok(Exchange { response, driver })
    })
}

fn is_https(request: &Request<Full<Bytes>>) -> bool {
    request.uri().scheme_str() == Some("https")
}

/// Percent-encodes `text` for use as a path segment or as a value in a query string.
pub fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Encodes `fields` as a query string or form body. Fields with an empty value are left out.
pub fn query(fields: &[(&str, &str)]) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .collect::<Vec<_>>()
        .join("&")
}

/// Returns the delay in a `Retry-After` header, up to five minutes, or zero if there is none.
pub fn retry_after(headers: &hyper::HeaderMap) -> Duration {
    let seconds = headers
        .get("retry-after")
        .and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0).min(RETRY_AFTER_MAX_S))
}

/// Returns the trimmed value of an environment variable, or `None` if it is unset or blank.
pub fn variable(name: &str) -> Option<String> {
    let value = crate::config::env_var_lossy(name)?;
    let value = value.trim();
    if value.is_empty() {
        return None;
    }
    Some(value.to_owned())
}

/// Reads a text file, such as the credentials for a server, in any common text encoding.
///
/// # Errors
/// If it cannot be read, is not text, or is longer than 16 MiB.
pub fn read_text(path: &std::path::Path) -> Result<String, Failure> {
    read_text_file(path).map_err(|error| format!("cannot read {path:?}: {error}").into())
}

fn read_text_file(path: &std::path::Path) -> Result<String, Failure> {
    let metadata = path.metadata()?;
    let is_file_or_null = metadata.is_file() || path == "/dev/null";
    if metadata.len() > TEXT_FILE_BYTES_MAX || !is_file_or_null {
        return Err("it is not a regular file of at most 16 MiB".into());
    }
    Ok(tribune_api::text::read(&std::fs::read(path)?)?.to_string())
}

/// Connects to the request's server, directly or through a proxy, and rewrites the request's
/// headers and URI to suit that connection.
async fn connect(
    request: &mut Request<Full<Bytes>>,
    tls_config: Option<Arc<ClientConfig>>,
) -> Result<Connection, Failure> {
    let url = request.uri().clone();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let uses_tls = tls_config.is_some();
    let endpoint = Endpoint::Tcp {
        host: host.to_owned(),
        port: url.port_u16(),
        prefix: String::new(),
        tls: uses_tls,
    };
    let route = request
        .extensions_mut()
        .remove::<Route>()
        .unwrap_or_default();
    let proxy = if !route.proxy_url.is_empty() {
        Some(Proxy::parse(&route.proxy_url).ok_or("the URL of the proxy is invalid")?)
    } else if route.skips_proxy {
        None
    } else {
        Proxies::from_lookup(variable).find(uses_tls, host, endpoint.port())?
    };
    // A `Pool` is created for this single connection, because it has the code for TLS and proxies.
    let pool = Pool::new(endpoint, tls_config, route.server_name, proxy);
    adapt_request(request, &url, &pool)?;
    Ok(pool.connect(CONNECT_TIME_MAX).await.map_err(String::from)?)
}

/// Sets the headers and the URI that a request for `url` needs on a connection of `pool`.
fn adapt_request(
    request: &mut Request<Full<Bytes>>,
    url: &Uri,
    pool: &Pool,
) -> Result<(), Failure> {
    let headers = request.headers_mut();
    headers
        .entry(HOST)
        .or_insert(pool.endpoint.authority().parse()?);
    headers
        .entry(USER_AGENT)
        .or_insert(HeaderValue::from_static(&OWN_USER_AGENT));
    if let Some(authorization) = pool.forwarding_proxy().and_then(Proxy::authorization) {
        headers.insert(PROXY_AUTHORIZATION, authorization.parse()?);
    }
    if pool.forwarding_proxy().is_none() {
        // Only a forwarding proxy gets the absolute URL. A server expects the path and the query.
        let query = url
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        *request.uri_mut() = format!("{}{query}", url.path()).parse()?;
    }
    Ok(())
}
