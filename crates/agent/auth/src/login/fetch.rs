//! Sends one HTTP request to an identity provider, with limits on its time and size. Redirects
//! are not followed.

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
/// The largest response from a provider. A key set with hundreds of keys fits within it.
const FETCH_BYTES_MAX: usize = 1 << 20;
const LIMITS: Limits = Limits {
    time: FETCH_TIME_MAX,
    bytes: FETCH_BYTES_MAX,
};
/// The `Accept` header. Kubernetes serves its keys only as `application/jwk-set+json`.
const ACCEPTED_TYPES: &str = "application/json, application/jwk-set+json, */*;q=0.1";
/// The OAuth error codes, which are the only text from a provider that our errors repeat.
///
/// Source: RFC 6749, section 5.2.
const ERROR_CODES: [&str; 6] = [
    "invalid_client",
    "unauthorized_client",
    "invalid_request",
    "invalid_grant",
    "invalid_scope",
    "unsupported_grant_type",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("it answers {status}{}", code.map(|code| format!(" ({code})")).unwrap_or_default())]
    Refused {
        status: StatusCode,
        /// The OAuth error code in the response, if it is one of `ERROR_CODES`.
        code: Option<&'static str>,
    },
    #[error("{0}")]
    Failed(Failure),
}

/// A URL of an identity provider, with the CA certificates that are trusted for it.
pub(super) struct Endpoint {
    url: Uri,
    trusted: Credentials,
}

impl Endpoint {
    /// `ca` contains certificates in PEM form. If it is empty, the system's roots are trusted.
    pub fn new(url: &str, ca: &str) -> Result<Endpoint, EndpointError> {
        let url = if url.contains("://") {
            url.parse::<Uri>()
        } else {
            format!("https://{url}").parse()
        };
        let url = url.map_err(|_| EndpointError::Url)?;
        let Some(authority) = url.authority() else {
            return Err(EndpointError::Url);
        };
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        let has_user_info = authority.as_str().contains('@');
        if !is_http || has_user_info {
            return Err(EndpointError::Url);
        }

        // `Uri::port` returns `None` for an invalid port as well as for a missing one.
        let has_text_after_host = authority.as_str().trim_end_matches(':') != authority.host();
        if url.port().is_none() && has_text_after_host {
            return Err(EndpointError::Port);
        }

        let trusted = Credentials::trusting(ca).ok_or(EndpointError::CaCertificate)?;
        Ok(Endpoint { url, trusted })
    }

    /// Sends a request like `send`, and logs a failure.
    pub async fn json(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, ProviderError> {
        self.send(authorization, body)
            .await
            .map_err(|error| self.report(error))
    }

    /// Logs a failed request, and returns the error together with the provider's host and path.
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

    /// Sends a request and parses the JSON response. With a `body`, given as its content type and
    /// its content, the request is a POST. Otherwise it is a GET.
    pub async fn send(
        &self,
        authorization: Option<&str>,
        body: Option<(&str, String)>,
    ) -> Result<Value, FetchError> {
        let mut request = Request::get(self.url.clone()).header(ACCEPT, ACCEPTED_TYPES);
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = match body {
            Some((content_type, body)) => request
                .method("POST")
                .header(CONTENT_TYPE, content_type)
                .body(body.into()),
            // A GET has an empty body.
            None => request.body(Default::default()),
        };
        let request = request.map_err(failed)?;
        let answer = outside::send(request, &self.trusted, LIMITS)
            .await
            .map_err(failed)?;

        // A body that cannot be read as text counts as empty, and so fails to parse as JSON.
        let body = tribune_api::text::read(answer.body()).unwrap_or_default();
        let json = serde_json::from_slice::<Value>(body.as_bytes());
        let code = json.as_ref().ok().and_then(oauth_error_code);
        // Some providers report an error in the body of a response with status 200.
        if !answer.status().is_success() || code.is_some() {
            return Err(FetchError::Refused {
                status: answer.status(),
                code,
            });
        }
        json.map_err(|_| failed("its response is not JSON"))
    }
}

/// Returns the `error` field of a response, if it is one of the standard OAuth error codes.
fn oauth_error_code(response: &Value) -> Option<&'static str> {
    let sent_code = text(response, "/error");
    ERROR_CODES.into_iter().find(|code| *code == sent_code)
}

/// Returns the string at a JSON pointer, or an empty string if there is none.
pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn failed(error: impl Into<Failure>) -> FetchError {
    FetchError::Failed(error.into())
}
