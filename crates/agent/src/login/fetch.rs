//! One request to a provider, with a limit of time and size. It follows no redirect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use tribune_client::tls::{Credentials, shake};

use crate::Failure;

/// A client agent waits a little longer for the server.
const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Hundreds of keys fit.
const FETCH_BYTES_MAX: usize = 1 << 20;

pub(super) struct Endpoint {
    url: Uri,
    trusted: Credentials,
}

impl Endpoint {
    /// `ca` has certificates in PEM form; without any, those of the system count.
    pub fn new(url: &str, ca: &str) -> Result<Endpoint, String> {
        let url =
            if url.contains("://") { url.parse::<Uri>() } else { format!("https://{url}").parse() };
        let is_plain = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.authority().is_some_and(|host| !host.as_str().contains('@'))
        };
        let url = url
            .ok()
            .filter(is_plain)
            .ok_or("the address of the provider must be an HTTP or HTTPS URL without a password")?;
        let trusted = Credentials::trusting(ca).ok_or("the CA certificate is not in PEM form")?;
        Ok(Endpoint { url, trusted })
    }

    /// A POST if there is a body with its type, else a GET.
    pub async fn json(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, String> {
        let answer = tokio::time::timeout(FETCH_TIME_MAX, self.send(authorization, body)).await;
        let answer =
            answer.unwrap_or_else(|_| Err(format!("no answer within {FETCH_TIME_MAX:?}").into()));
        answer.map_err(|error| {
            let place = format!("{}{}", self.authority(), self.url.path());
            tracing::warn!(place, %error, "the provider of an auth method fails");
            format!("the provider at {place} fails: {error}")
        })
    }

    fn authority(&self) -> &str {
        self.url.authority().map_or("", |host| host.as_str())
    }

    async fn send(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, Failure> {
        let target = self.url.path_and_query().map_or("/", |target| target.as_str());
        let mut request =
            Request::get(target).header(HOST, self.authority()).header(ACCEPT, "application/json");
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = match body {
            Some((kind, body)) => {
                request.method("POST").header(CONTENT_TYPE, kind).body(body.into())?
            }
            None => request.body(Full::default())?,
        };
        let has_tls = self.url.scheme_str() == Some("https");
        let host = self.url.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream = TcpStream::connect((
            host,
            self.url.port_u16().unwrap_or(if has_tls { 443 } else { 80 }),
        ))
        .await?;
        if !has_tls {
            return exchange(stream, request).await;
        }
        exchange(
            shake(Arc::new(self.trusted.client_config(true).0), &[host], stream).await?,
            request,
        )
        .await
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<Value, Failure> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let answer = sender.send_request(request).await?;
    if !answer.status().is_success() {
        return Err(format!("it answers {}", answer.status()).into());
    }
    let body = Limited::new(answer.into_body(), FETCH_BYTES_MAX).collect().await;
    let body = body
        .map_err(|_| format!("its answer is incomplete, or longer than {FETCH_BYTES_MAX} bytes"))?;
    let bytes = body.to_bytes();
    let text = tribune_api::text::read(&bytes).unwrap_or_default();
    Ok(serde_json::from_str(&text).map_err(|_| "its answer is not JSON")?)
}

/// The text at a JSON pointer; empty if there is none.
pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
