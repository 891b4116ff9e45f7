//! One request to Kubernetes' API server: its URL, its credentials, and the limits of its response.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::AUTHORIZATION;
use serde::Deserialize;
use tokio::time::timeout;
use tribune_client::outside::{self, Exchange, Route, encoded, query};
use tribune_client::tls::Credentials;

use crate::error::{ConfigError, KubernetesError, ResponseError};
use crate::json;
use crate::kubeconfig::Cluster;
use crate::login::Login;
use crate::objects::Resource;

/// The size limit for one page of a list, and for one event of a watch.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);

/// Selects the objects to read. An empty namespace or selector matches all objects.
#[derive(Clone, Copy, Default)]
pub struct Selection<'a> {
    pub namespace: &'a str,
    pub label_selector: &'a str,
    pub field_selector: &'a str,
}

impl Selection<'_> {
    /// Returns the path and the query string of a request for the selected objects.
    pub(crate) fn target(&self, resource: Resource, parameters: &[(&str, &str)]) -> String {
        let Resource { group, name } = resource;
        let selectors = [
            ("labelSelector", self.label_selector),
            ("fieldSelector", self.field_selector),
        ];
        let query = query(&[parameters, &selectors].concat());
        match self.namespace {
            "" => format!("/{group}/{name}?{query}"),
            namespace => format!("/{group}/namespaces/{}/{name}?{query}", encoded(namespace)),
        }
    }
}

/// The object with which the API server explains a failure.
///
/// Source: Kubernetes 1.34 API reference, "Status".
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    pub code: u16,
    pub message: String,
}

/// Sends a request to the API server. Returns the response with its body still unread if the status
/// is a success, and an error otherwise.
pub(crate) async fn send(
    cluster: &Cluster,
    login: &Login,
    headers: &[(String, String)],
    target: &str,
) -> Result<Exchange, KubernetesError> {
    let credentials = Credentials::trusting(&cluster.ca.read()?)
        .and_then(|trusted| trusted.with_pem_identity(&login.identity_pem))
        .ok_or(ConfigError::InvalidPem)?;
    let tls_config = || {
        // An error from reading the system's root certificates is ignored here, because the
        // handshake then fails and reports the problem.
        let (config, _) = credentials.client_config(!cluster.skips_tls_verify);
        config.into()
    };
    let opening = outside::open(build(cluster, login, headers, target)?, tls_config);
    let opened = timeout(RESPONSE_TIME_MAX, opening)
        .await
        .map_err(ResponseError::Timeout)?;
    let exchange = opened.map_err(ResponseError::Connection)?;
    if exchange.response.status().is_success() {
        Ok(exchange)
    } else {
        Err(refusal(exchange).await)
    }
}

pub(crate) async fn read_body(exchange: Exchange) -> Result<Bytes, ResponseError> {
    // The connection closes when its driver is dropped, so keep the driver until the body is read.
    let Exchange {
        response,
        driver: _driver,
    } = exchange;
    let reading = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
    let body = timeout(RESPONSE_TIME_MAX, reading)
        .await?
        .map_err(ResponseError::Connection)?;
    Ok(body.to_bytes())
}

/// Builds a GET request for `target`, which is a path with a query string.
fn build(
    cluster: &Cluster,
    login: &Login,
    headers: &[(String, String)],
    target: &str,
) -> Result<Request<Full<Bytes>>, ConfigError> {
    let server = cluster.server.trim_end_matches('/');
    let scheme = if server.contains("://") {
        ""
    } else {
        "https://"
    };
    let route = Route {
        server_name: cluster.tls_server_name.clone(),
        proxy_url: cluster.proxy_url.clone(),
        ..Route::default()
    };
    let mut request = Request::get(format!("{scheme}{server}{target}")).extension(route);
    if !login.authorization.is_empty() {
        request = request.header(AUTHORIZATION, &login.authorization);
    }
    for (name, value) in headers {
        request = request.header(name, value.as_bytes());
    }
    Ok(request.body(Full::default())?)
}

/// Converts a response with an error status into an error that has the server's message.
async fn refusal(exchange: Exchange) -> KubernetesError {
    let status = exchange.response.status().as_u16();
    let retry_after = outside::retry_after(exchange.response.headers());
    // A proxy in front of the server may answer with something other than a `Status`.
    let body = read_body(exchange).await.unwrap_or_default();
    let Status { message, .. } = json::decode(&body).unwrap_or_default();
    KubernetesError::Refused {
        status,
        message,
        retry_after,
    }
}
