//! One request to a server outside of the cluster, through the proxy that the environment names.
//! It is never repeated, and follows no redirect.

use std::error::Error;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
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

/// The resolver waits five seconds for each silent name server, and asks up to three.
/// Source: the manual page resolv.conf(5).
const CONNECT_TIME_MAX: Duration = Duration::from_secs(12);

pub static OWN_USER_AGENT: LazyLock<String> =
    LazyLock::new(|| format!("tribune/{TRIBUNE_VERSION}"));

/// The limits of a response. The time starts once the connection is open.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub time: Duration,
    pub bytes: usize,
}

/// A response whose body is still to be read.
#[derive(Debug)]
pub struct Exchange {
    pub response: Response<Incoming>,
    /// The connection closes when this is dropped.
    pub driver: JoinSet<()>,
}

/// An extension of a request that changes how it is sent.
#[derive(Clone, Debug, Default)]
pub struct Route {
    pub skips_proxy: bool,
    /// The proxy for any host, instead of the one in the environment. Empty for none.
    pub proxy_url: String,
    /// The name in the server's certificate, if it is not the host.
    pub server_name: String,
}

type Failure = Box<dyn Error + Send + Sync>;

/// Reads the whole response. The request must have an absolute URL.
///
/// # Errors
/// If there is no whole response within the limits.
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
    let tls = is_https(&request).then(|| Arc::new(trusted.client_config(true).0));
    let mut connection = connect(&mut request, tls).await?;
    let request = request.map(request_body);
    let exchange = async {
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, bytes).collect().await;
        let body =
            body.map_err(|_| format!("its response is incomplete, or longer than {bytes} bytes"))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    timeout(time, exchange)
        .await
        .map_err(|_| format!("no answer within {time:?}"))?
}

/// Like [`send`], for a caller that limits the time and the body itself.
///
/// # Errors
/// If no response starts.
pub async fn open(
    request: Request<Full<Bytes>>,
    tls: impl FnOnce() -> Arc<ClientConfig>,
) -> Result<Exchange, Failure> {
    let tls = is_https(&request).then(tls);
    open_with(request, tls).await
}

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

/// A segment of a path, or a part of a query.
pub fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A query or a form, without the fields that are empty.
pub fn query(fields: &[(&str, &str)]) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .collect::<Vec<_>>()
        .join("&")
}

/// The pause that a server asks for, up to five minutes.
pub fn retry_after(headers: &hyper::HeaderMap) -> Duration {
    let seconds = headers
        .get("retry-after")
        .and_then(|it| it.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0).min(300))
}

/// An environment variable, unless it is blank.
pub fn variable(name: &str) -> Option<String> {
    let value = crate::config::env_var_lossy(name)?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// A file with the credentials for a server, in any usual encoding.
///
/// # Errors
/// If it cannot be read, is not text, or is longer than 16 MiB.
pub fn read_text(path: &std::path::Path) -> Result<String, Failure> {
    let read = || -> Result<String, Failure> {
        let about = path.metadata()?;
        if about.len() > 16 << 20 || !about.is_file() && path != "/dev/null" {
            return Err("it is not a regular file of at most 16 MiB".into());
        }
        Ok(tribune_api::text::read(&std::fs::read(path)?)?.to_string())
    };
    read().map_err(|why| format!("cannot read {path:?}: {why}").into())
}

/// Connects to the server of a request or to its proxy, and adapts the request to that.
async fn connect(
    request: &mut Request<Full<Bytes>>,
    config: Option<Arc<ClientConfig>>,
) -> Result<Connection, Failure> {
    let url = request.uri().clone();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let tls = config.is_some();
    let endpoint = Endpoint::Tcp {
        host: host.to_owned(),
        port: url.port_u16(),
        prefix: String::new(),
        tls,
    };
    let route = request
        .extensions_mut()
        .remove::<Route>()
        .unwrap_or_default();
    let proxy = if route.proxy_url.is_empty() {
        let proxies = Proxies::from_lookup(|name| variable(name).filter(|_| !route.skips_proxy));
        proxies.find(tls, host, endpoint.port())?
    } else {
        Some(Proxy::parse(&route.proxy_url).ok_or("the URL of the proxy is invalid")?)
    };
    let pool = Pool::new(endpoint, config, route.server_name, proxy);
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
        let query = url.query().map(|it| format!("?{it}")).unwrap_or_default();
        *request.uri_mut() = format!("{}{query}", url.path()).parse()?;
    }
    Ok(pool.connect(CONNECT_TIME_MAX).await.map_err(String::from)?)
}
