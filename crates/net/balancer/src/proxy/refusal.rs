//! The answers of the balancer itself: why no instance answers a request.

use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};

use crate::selection::Selection;
use crate::settings::LoadBalancer;

/// The message that a client receives if the router denies a request that is already in progress.
pub(in crate::proxy) const REVOKED_TEXT: &str = "access denied: the permissions have changed";

/// Why a request has no answer of an instance.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub(in crate::proxy) text: String,
    pub(in crate::proxy) is_cancelled: bool,
    /// None if the instances have no part in it.
    pub(in crate::proxy) failure: Option<Failure>,
    /// What the client gets, if that is more than the status and the text.
    pub(in crate::proxy) response: Option<Box<Response<Bytes>>>,
}

/// Why the instances of a service have left a request or a connection without a whole answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// None is healthy.
    NoInstance,
    /// All have as many requests as they may.
    AtLimit,
    /// The last one that was tried has not taken the request.
    Unreachable,
    /// It got the request, and has not answered in time.
    Timeout,
    /// It got the request, and has ended it without a valid answer.
    Broken,
}

impl Refusal {
    pub fn new(status: StatusCode, text: impl Into<String>) -> Refusal {
        Refusal {
            status,
            text: text.into(),
            is_cancelled: false,
            failure: None,
            response: None,
        }
    }

    /// The client gets this response, with the length that its body has.
    pub fn of_response(mut response: Response<Bytes>) -> Refusal {
        let status = response.status();
        response.headers_mut().remove(CONTENT_LENGTH);
        if matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            response.body_mut().clear();
        }
        Refusal {
            response: Some(Box::new(response)),
            ..Refusal::new(status, "")
        }
    }

    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Refusal {
        let mut response = self
            .response
            .take()
            .unwrap_or_else(|| Box::new(self.as_text()));
        response.headers_mut().insert(name, value);
        Refusal {
            response: Some(response),
            ..self
        }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn body_too_long() -> Refusal {
        let text = "the body of the request is longer than this route allows";
        Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }

    pub(in crate::proxy) fn revoked() -> Refusal {
        Refusal::new(StatusCode::FORBIDDEN, REVOKED_TEXT)
    }

    pub(in crate::proxy) fn failed(status: StatusCode, text: String, failure: Failure) -> Refusal {
        Refusal {
            failure: Some(failure),
            ..Refusal::new(status, text)
        }
    }

    /// What an operator should know of it; empty if it is the client's doing.
    pub(in crate::proxy) fn problem(&self) -> &str {
        if self.status.is_client_error() || self.is_cancelled {
            ""
        } else {
            &self.text
        }
    }

    pub fn ambiguous_path() -> Refusal {
        let text = "the path could belong to several routes: send it without //, ; and %2F";
        Refusal::new(StatusCode::BAD_REQUEST, text)
    }

    /// No instance can take a request for this service.
    pub fn no_instance(settings: &LoadBalancer, name: &str, selection: &Selection) -> Refusal {
        let critical = selection.out_count();
        let is_at_limit = selection.targets().next().is_some() && !selection.is_away();
        let text = if is_at_limit {
            format!("all instances of {name} have reached max_requests")
        } else if !selection.is_known {
            format!(
                "the instances of {name} are not known: the load balancer cannot read the catalog"
            )
        } else if selection.is_hidden {
            format!(
                "the token of the load balancer is refused, or may not read {name}, or the agent's \
                 block_endpoints forbids it"
            )
        } else if critical > 0 {
            format!(
                "all {critical} instances of {name} have a critical check; see `tribune why \
                 service {name}`"
            )
        } else {
            let (tags, filter) = settings.selected(name);
            let tags: String = tags
                .iter()
                .map(|tag| format!(" with the tag {tag}"))
                .collect();
            let filter = if filter.is_empty() {
                ""
            } else {
                &format!(" for which {filter} is true")
            };
            format!("the catalog has no instance of {name}{tags}{filter}")
        };
        let failure = if is_at_limit {
            Failure::AtLimit
        } else {
            Failure::NoInstance
        };
        Refusal::failed(StatusCode::SERVICE_UNAVAILABLE, text, failure)
    }

    pub(in crate::proxy) fn into_response(mut self) -> Response<Bytes> {
        self.response
            .take()
            .map_or_else(|| self.as_text(), |response| *response)
    }

    fn as_text(&self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from([&self.text, "\n"].concat()));
        *response.status_mut() = self.status;
        let kind = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response
                .headers_mut()
                .insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
