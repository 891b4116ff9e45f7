//! One request to a cloud or to its metadata service, repeated while the cloud throttles it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, Response};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tribune_api::decode::{self, Unknown};
use tribune_client::outside::{self, Limits, Route, query};
use tribune_client::tls::Credentials;

use crate::error::{CallError, CloudError};
use crate::refusal::{Refusal, RefusalKind};

/// The limits for one response. A page of 1,000 machines is about 10 MB.
const LIMITS: Limits = Limits {
    time: Duration::from_secs(60),
    bytes: 64 << 20,
};
/// The timeout for a request to a cloud's instance metadata service. It is short because, on a
/// machine outside that cloud, the request is never answered.
pub(crate) const METADATA_TIME_MAX: Duration = Duration::from_secs(10);
/// The pauses before each retry of a request that a cloud's API has throttled. If the last retry is
/// throttled too, this attempt to find agents to join fails, and the agent starts over later.
const THROTTLE_PAUSES_MS: [u64; 4] = [500, 1000, 2000, 4000];
/// Limits the pages of one list, in case a server keeps returning a link to another page.
pub(crate) const PAGES_MAX: usize = 1000;
/// The content type of a posted form.
pub(crate) const FORM: &str = "application/x-www-form-urlencoded";
/// The value of `Call::action` for every request that fetches a page of machines.
pub(crate) const LIST_ACTION: &str = "list the machines";
pub(crate) const LOGIN_ACTION: &str = "log in";

#[derive(Default)]
pub(crate) struct Call {
    /// What the request is for, in words that complete the error message "cannot ...".
    pub action: &'static str,
    /// The cloud's name for the permission that the request needs, if it needs one.
    pub permission: Option<&'static str>,
    pub method: Method,
    pub url: String,
    pub headers: Vec<Header>,
    pub body: String,
    /// True for a request to a metadata service, which is never sent through a proxy.
    pub is_metadata: bool,
    /// The timeout for one attempt. The default is one minute.
    pub time_max: Option<Duration>,
    /// The root certificates that the server's certificate is verified against.
    pub trusted: Arc<Credentials>,
    /// Strings to hide in error messages, because clouds quote parts of a request in their errors.
    pub secrets: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Header {
    /// The header's name in lower case, which is the form that an AWS signature needs.
    pub name: String,
    pub value: String,
}

impl Call {
    /// Builds a request to the metadata service of a machine or a container.
    pub fn metadata(action: &'static str, url: String) -> Call {
        Call {
            action,
            url,
            is_metadata: true,
            time_max: Some(METADATA_TIME_MAX),
            ..Call::default()
        }
    }

    /// Builds a login request that posts a form. Fields with an empty value are left out.
    pub fn login(url: String, fields: &[(&str, &str)]) -> Call {
        let body = query(fields);
        let call = Call {
            action: LOGIN_ACTION,
            method: Method::POST,
            url,
            body,
            ..Call::default()
        };
        call.with_header("content-type", FORM)
    }

    /// Builds a request for a page of machines, authorized by a bearer token.
    pub fn list(permission: &'static str, url: String, token: &str) -> Call {
        let call = Call {
            action: LIST_ACTION,
            permission: Some(permission),
            url,
            ..Call::default()
        };
        call.with_header("authorization", &format!("Bearer {token}"))
            .with_secret(token)
    }

    /// Adds a header, unless its value is empty.
    pub fn with_header(mut self, name: &str, value: &str) -> Call {
        if !value.is_empty() {
            self.headers.push(Header {
                name: name.to_owned(),
                value: value.to_owned(),
            });
        }
        self
    }

    pub fn with_secret(mut self, secret: &str) -> Call {
        self.secrets.push(secret.to_owned());
        self
    }

    /// Sends the request, and returns the body of a successful response. A throttled request is
    /// retried. The future is boxed, so that the futures of its many callers stay small.
    pub fn text(&self) -> Pin<Box<dyn Future<Output = Result<String, CloudError>> + Send + '_>> {
        Box::pin(async move {
            for pause in THROTTLE_PAUSES_MS.map(Duration::from_millis) {
                match self.attempt().await {
                    Err(CloudError::Throttled { retry_after, .. }) => {
                        sleep(pause.max(retry_after)).await;
                    }
                    result => return result,
                }
            }
            self.attempt().await
        })
    }

    /// Sends the request, and decodes the body of a successful response with `decode_json`.
    pub async fn json<T: DeserializeOwned + Default>(&self) -> Result<T, CloudError> {
        decode_json(&self.text().await?).map_err(|cause| self.failed(cause))
    }

    pub fn failed(&self, cause: CallError) -> CloudError {
        CloudError::Failed {
            action: self.action,
            cause,
        }
    }

    /// Sends the request once, and turns an unsuccessful status into an error.
    async fn attempt(&self) -> Result<String, CloudError> {
        let response = self.send().await.map_err(|cause| self.failed(cause))?;
        let body = String::from_utf8_lossy(response.body());
        if response.status().is_success() {
            return Ok(body.into_owned());
        }
        let refusal = Refusal::new(response.status().as_u16(), &body, &self.secrets);
        Err(match (refusal.kind, self.permission) {
            (RefusalKind::Throttled, _) => CloudError::Throttled {
                cause: refusal,
                retry_after: outside::retry_after(response.headers()),
            },
            (RefusalKind::Denied, Some(permission)) => CloudError::Denied {
                permission,
                cause: refusal,
            },
            _ => self.failed(CallError::Refused(refusal)),
        })
    }

    async fn send(&self) -> Result<Response<Bytes>, CallError> {
        let route = Route {
            skips_proxy: self.is_metadata,
            ..Route::default()
        };
        let mut request = Request::builder()
            .method(&self.method)
            .uri(&self.url)
            .extension(route);
        for header in &self.headers {
            request = request.header(&header.name, header.value.as_bytes());
        }
        let request = request.body(Bytes::from(self.body.clone()))?;
        let time_max = self.time_max.unwrap_or(LIMITS.time);
        match timeout(time_max, outside::send(request, &self.trusted, LIMITS)).await {
            Ok(result) => result.map_err(CallError::Connection),
            Err(_) => Err(CallError::Timeout(time_max)),
        }
    }
}

/// Decodes JSON leniently: a field that is null or missing gets its default, and an unknown field
/// is ignored. The error never quotes a string from the input, since that might be a secret.
pub(crate) fn decode_json<T: DeserializeOwned + Default>(text: &str) -> Result<T, CallError> {
    let tree = serde_json::from_slice(text.as_bytes()).map_err(|_| CallError::NotJson)?;
    decode::from_value(tree, Unknown::Ignore).map_err(CallError::WrongType)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::MockCloud;

    #[tokio::test]
    async fn a_denial_names_the_permission_but_not_the_token() {
        let cloud = MockCloud::start().await;
        let call = Call::list("vm.list", cloud.url.clone(), "hush-token");
        let body = r#"{"error": {"message": "hush-token may not"}}"#;
        let (result, _) = tokio::join!(call.text(), cloud.respond(403, body));
        assert_eq!(
            result.unwrap_err().to_string(),
            "the credentials are invalid or lack the permission vm.list: status 403 hidden may not"
        );
    }

    #[tokio::test]
    async fn a_failed_login_names_no_permission() {
        let cloud = MockCloud::start().await;
        let call = Call::login(cloud.url.clone(), &[("id", "a b"), ("unset", "")]);
        let body = r#"{"error": "invalid_client"}"#;
        let (result, request) = tokio::join!(call.text(), cloud.respond(401, body));
        assert_eq!(
            result.unwrap_err().to_string(),
            "cannot log in: status 401 invalid_client"
        );
        assert_eq!(request.body, "id=a%20b");
    }

    #[test]
    fn an_unexpected_response_is_not_quoted() {
        for body in ["hush", r#""hush""#, r#"[["hush"]]"#] {
            let message = decode_json::<Vec<String>>(body).unwrap_err().to_string();
            assert!(
                message.starts_with("the response ") && !message.contains("hush"),
                "{message}"
            );
        }
    }
}
