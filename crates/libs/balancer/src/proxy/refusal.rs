//! The error responses that the balancer sends itself, for a request that is denied or has failed.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};

use super::reply::Reply;
use super::tally::{Fault, FaultKind, is_failure_status};
use crate::selection::Selection;
use crate::settings::LoadBalancer;

/// The message that a client receives if its access is withdrawn while its request is in progress.
pub(in crate::proxy) const REVOKED_TEXT: &str = "access denied: the permissions have changed";

/// The reason why a request is denied or has failed, which the client gets as an error response.
/// A redirect or another intended response is a [`Reply`](super::Reply) instead.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub(in crate::proxy) text: String,
    /// True if the service instance cancelled the request, for example at its gRPC deadline. This
    /// is not logged as a problem.
    pub(in crate::proxy) is_cancelled: bool,
    /// True if `text` names the service, so `hide_details` must hide it even with a 4xx status.
    pub(in crate::proxy) names_service: bool,
    /// How the service's instances failed to serve the request. `None` if the error has another
    /// cause, such as denied access.
    pub(in crate::proxy) failure: Option<Failure>,
    /// The failure to report to the operator, if more is known than the message for the client
    /// says.
    pub(in crate::proxy) fault: Option<Box<Fault>>,
    /// The complete response for the client, if it consists of more than the status and the text.
    pub(in crate::proxy) response: Option<Box<Response<Bytes>>>,
}

/// Why a request or a connection got no response, or only an incomplete one, from the instances of
/// a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The service has no healthy instance.
    NoInstance,
    /// Every instance has reached its limit of concurrent requests.
    AtLimit,
    /// The last instance that was tried did not accept the request.
    Unreachable,
    /// An instance received the request, but did not respond in time.
    Timeout,
    /// An instance received the request, but ended it without a valid response.
    Broken,
}

impl Refusal {
    #[cold]
    pub fn new(status: StatusCode, text: impl Into<String>) -> Refusal {
        Refusal {
            status,
            text: text.into(),
            is_cancelled: false,
            names_service: false,
            failure: None,
            fault: None,
            response: None,
        }
    }

    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Refusal {
        let mut response = self
            .response
            .take()
            .unwrap_or_else(|| Box::new(self.text_response()));
        response.headers_mut().insert(name, value);
        Refusal {
            response: Some(response),
            ..self
        }
    }

    /// Sets what a [`Tally`](super::Tally) records for this refusal. The client does not see it.
    #[must_use]
    pub fn with_fault(self, fault: Fault) -> Refusal {
        Refusal {
            fault: Some(Box::new(fault)),
            ..self
        }
    }

    /// Returns why the request has failed, or `None` if it was refused on purpose or the client is
    /// at fault.
    pub fn fault(&self) -> Option<Fault> {
        if let Some(fault) = &self.fault {
            return Some(Fault::clone(fault));
        }
        let has_failed = is_failure_status(self.status) && !self.is_cancelled;
        has_failed.then(|| Fault::new(FaultKind::Other, &self.text))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    #[cold]
    pub fn body_too_long() -> Refusal {
        let text = "the body of the request is longer than this route allows";
        Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }

    #[cold]
    pub(in crate::proxy) fn revoked() -> Refusal {
        Refusal::new(StatusCode::FORBIDDEN, REVOKED_TEXT)
    }

    #[cold]
    pub(in crate::proxy) fn failed(status: StatusCode, text: String, failure: Failure) -> Refusal {
        Refusal {
            failure: Some(failure),
            ..Refusal::new(status, text)
        }
    }

    /// Returns the message for the operator's logs. It is empty if the client is at fault or the
    /// request was cancelled.
    pub(in crate::proxy) fn problem(&self) -> &str {
        if self.status.is_client_error() || self.is_cancelled {
            ""
        } else {
            &self.text
        }
    }

    /// Replaces the message with the name of the status, unless it only describes what is wrong
    /// with the client's own request.
    pub(in crate::proxy) fn hide_details(&mut self) {
        if self.status.is_server_error() || self.names_service {
            let name = self.status.canonical_reason().unwrap_or_default();
            name.clone_into(&mut self.text);
            self.response = None;
        }
    }

    #[cold]
    pub fn ambiguous_path() -> Refusal {
        let text = "the path could belong to several routes: send it without //, ; and %2F";
        Refusal::new(StatusCode::BAD_REQUEST, text)
    }

    /// Builds the 503 response that explains why no instance of a service can take a request.
    #[cold]
    pub fn no_instance(settings: &LoadBalancer, name: &str, selection: &Selection) -> Refusal {
        let critical_count = selection.out_count();
        // If a service has no healthy instance, the balancer goes on trying the last known ones for
        // a while, since they may still work while their agents restart. `is_away` is true during
        // that time. Those instances are in `targets`, but must not be reported as healthy.
        let has_healthy_instance = selection.targets().next().is_some() && !selection.is_away();
        let text = if has_healthy_instance {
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
        } else if critical_count > 0 {
            // Clients may match this text, so it keeps the plural even if there is only one
            // instance.
            format!(
                "all {critical_count} instances of {name} have a critical check; see `tribune why \
                 service {name}`"
            )
        } else {
            no_match_text(settings, name)
        };
        let failure = if has_healthy_instance {
            Failure::AtLimit
        } else {
            Failure::NoInstance
        };
        let kind = if has_healthy_instance {
            FaultKind::AtLimit
        } else if !selection.is_known || selection.is_hidden {
            FaultKind::InstancesUnread
        } else if critical_count > 0 {
            FaultKind::NoHealthyInstance
        } else {
            FaultKind::NoInstance
        };
        let fault = Fault::new(kind, &text);
        Refusal::failed(StatusCode::SERVICE_UNAVAILABLE, text, failure).with_fault(fault)
    }

    #[cold]
    pub(in crate::proxy) fn into_response(mut self) -> Response<Bytes> {
        self.response
            .take()
            .map_or_else(|| self.text_response(), |response| *response)
    }

    /// Builds the plain-text response from the status and the text.
    fn text_response(&self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from([&self.text, "\n"].concat()));
        *response.status_mut() = self.status;
        let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response
                .headers_mut()
                .insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Says that no instance of the service `name` has the tags and passes the filter in `settings`.
fn no_match_text(settings: &LoadBalancer, name: &str) -> String {
    let (tags, filter) = settings.selected(name);
    let tags_clause: String = tags
        .iter()
        .map(|tag| format!(" with the tag {tag}"))
        .collect();
    let filter_clause = if filter.is_empty() {
        String::new()
    } else {
        format!(" for which {filter} is true")
    };
    format!("the catalog has no instance of {name}{tags_clause}{filter_clause}")
}

impl Refusal {
    /// Sends a complete response to the client. Its `Content-Length` is computed from its body.
    #[deprecated(note = "return `Decision::Respond` from a `Handler`")]
    pub fn of_response(response: Response<Bytes>) -> Refusal {
        let status = response.status();
        Refusal {
            response: Some(Reply::new(response).0),
            ..Refusal::new(status, "")
        }
    }
}
