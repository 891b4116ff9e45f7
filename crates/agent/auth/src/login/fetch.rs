//! One request to a provider, with a limit of time and size. It follows no redirect.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode, Uri};
use serde_json::Value;
use tribune_base::Failure;
use tribune_client::outside::{self, Limits};
use tribune_client::tls::Credentials;

use super::error::{EndpointError, ProviderError};

const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Hundreds of keys fit.
const FETCH_BYTES_MAX: usize = 1 << 20;
const LIMITS: Limits = Limits {
    time: FETCH_TIME_MAX,
    bytes: FETCH_BYTES_MAX,
};
/// Kubernetes offers its keys only in the second type.
const TYPES: &str = "application/json, application/jwk-set+json, */*;q=0.1";
/// The only words of a provider that an error repeats. Source: RFC 6749, section 5.2.
const CODES: [&str; 6] = [
    "invalid_client",
    "unauthorized_client",
    "invalid_request",
    "invalid_grant",
    "invalid_scope",
    "unsupported_grant_type",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("it answers {status}{}", code.map(|it| format!(" ({it})")).unwrap_or_default())]
    Refused {
        status: StatusCode,
        code: Option<&'static str>,
    },
    #[error("{0}")]
    Failed(Failure),
}

pub(super) struct Endpoint {
    url: Uri,
    trusted: Credentials,
}

impl Endpoint {
    /// `ca` has certificates in PEM form; without any, the system's root certificates are used.
    pub fn new(url: &str, ca: &str) -> Result<Endpoint, EndpointError> {
        let url = if url.contains("://") {
            url.parse::<Uri>()
        } else {
            format!("https://{url}").parse()
        };
        let is_plain = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url
                    .authority()
                    .is_some_and(|host| !host.as_str().contains('@'))
        };
        let url = url.ok().filter(is_plain).ok_or(EndpointError::Url)?;
        if url.port().is_none()
            && url
                .authority()
                .is_some_and(|it| it.as_str().trim_end_matches(':') != it.host())
        {
            return Err(EndpointError::Port);
        }
        let trusted = Credentials::trusting(ca).ok_or(EndpointError::CaCertificate)?;
        Ok(Endpoint { url, trusted })
    }

    /// A POST if there is a body with its type, else a GET.
    pub async fn json(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, ProviderError> {
        self.send(authorization, body)
            .await
            .map_err(|error| self.report(error))
    }

    /// Logs an error, and returns it with its place for the caller.
    pub fn report(&self, error: FetchError) -> ProviderError {
        let place = format!("{}{}", self.authority(), self.url.path());
        tracing::warn!(place, %error, "the provider of an auth method failed");
        ProviderError::Failed {
            place,
            error: Arc::new(error),
        }
    }

    fn authority(&self) -> &str {
        self.url.authority().map_or("", |host| host.as_str())
    }

    pub async fn send(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, FetchError> {
        let mut request = Request::get(self.url.clone()).header(ACCEPT, TYPES);
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = match body {
            Some((kind, body)) => request
                .method("POST")
                .header(CONTENT_TYPE, kind)
                .body(body.into()),
            None => request.body(Default::default()),
        };
        let request = request.map_err(failed)?;
        let answer = outside::send(request, &self.trusted, LIMITS)
            .await
            .map_err(failed)?;
        let json = serde_json::from_slice(
            tribune_api::text::read(answer.body())
                .unwrap_or_default()
                .as_bytes(),
        );
        let code = json
            .as_ref()
            .ok()
            .and_then(|json| CODES.into_iter().find(|it| *it == text(json, "/error")));
        // Some providers refuse with the status 200.
        if !answer.status().is_success() || code.is_some() {
            return Err(FetchError::Refused {
                status: answer.status(),
                code,
            });
        }
        json.map_err(|_| failed("its response is not JSON"))
    }
}

/// The text at a JSON pointer; empty if there is none.
pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn failed(error: impl Into<Failure>) -> FetchError {
    FetchError::Failed(error.into())
}
