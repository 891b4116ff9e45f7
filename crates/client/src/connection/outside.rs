//! One request to a server outside of the cluster, through the proxy that the environment names.
//! It is never repeated, and follows no redirect.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
use tokio::time::timeout;

use super::Pool;
use super::proxy::{Proxies, Proxy};
use crate::config::Endpoint;
use crate::tls::Credentials;

/// The resolver waits five seconds for each silent name server, and asks up to three.
/// Source: the manual page resolv.conf(5).
const CONNECT_TIME_MAX: Duration = Duration::from_secs(12);

/// The limits of a response. The time starts once the connection is open.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub time: Duration,
    pub bytes: usize,
}

/// The request must have an absolute URL.
///
/// # Errors
/// If there is no whole response within the limits.
pub async fn send(
    request: Request<Bytes>,
    trusted: &Credentials,
    Limits { time, bytes }: Limits,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (url, mut request) = (request.uri().clone(), request.map(Full::new));
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let tls = url.scheme_str() == Some("https");
    let endpoint =
        Endpoint::Tcp { host: host.to_owned(), port: url.port_u16(), prefix: String::new(), tls };
    let proxy =
        Proxies::from_lookup(|name| std::env::var(name).ok()).find(tls, host, endpoint.port())?;
    let pool = Pool::new(
        endpoint,
        tls.then(|| trusted.client_config(true).0.into()),
        String::new(),
        proxy,
    );
    let headers = request.headers_mut();
    headers.insert(HOST, pool.endpoint.authority().parse()?);
    headers.insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("tribune/", env!("CARGO_PKG_VERSION"))),
    );
    if let Some(authorization) = pool.forwarding_proxy().and_then(Proxy::authorization) {
        headers.insert(PROXY_AUTHORIZATION, authorization.parse()?);
    }
    if pool.forwarding_proxy().is_none() {
        *request.uri_mut() = url.path_and_query().map_or("/", |it| it.as_str()).parse()?;
    }
    let mut connection = pool.connect(CONNECT_TIME_MAX).await.map_err(String::from)?;
    let exchange = async {
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, bytes).collect().await;
        let body =
            body.map_err(|_| format!("its answer is incomplete, or longer than {bytes} bytes"))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    timeout(time, exchange).await.map_err(|_| format!("no answer within {time:?}"))?
}
