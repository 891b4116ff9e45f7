//! The answers of the balancer itself: why no instance answers a request.

use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};

use crate::selection::Selection;
use crate::settings::LoadBalancer;

/// Why a request has no answer of an instance.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub(in crate::proxy) text: String,
    pub(in crate::proxy) is_cancelled: bool,
}

impl Refusal {
    pub fn new(status: StatusCode, text: impl Into<String>) -> Refusal {
        Refusal { status, text: text.into(), is_cancelled: false }
    }

    /// What an operator should know of it; empty if it is the client's doing.
    pub(in crate::proxy) fn problem(&self) -> &str {
        if self.status.is_client_error() || self.is_cancelled { "" } else { &self.text }
    }

    pub fn ambiguous_path() -> Refusal {
        let text = "the path could belong to several routes: send it without //, ; and %2F";
        Refusal::new(StatusCode::BAD_REQUEST, text)
    }

    /// No instance can take a request for this service.
    pub fn no_instance(settings: &LoadBalancer, name: &str, selection: &Selection) -> Refusal {
        let critical = selection.out_count();
        let text = if selection.targets().next().is_some() && !selection.is_away() {
            format!("all instances of {name} have reached max_requests")
        } else if !selection.is_known {
            format!(
                "the instances of {name} are not known: the load balancer cannot read the catalog"
            )
        } else if selection.is_hidden {
            format!("the token of the load balancer is refused, or may not read {name}")
        } else if critical > 0 {
            format!(
                "all {critical} instances of {name} have a critical check; see `tribune why \
                 service {name}`"
            )
        } else {
            let (tags, filter) = settings.selected(name);
            let tags: String = tags.iter().map(|tag| format!(" with the tag {tag}")).collect();
            let filter =
                if filter.is_empty() { "" } else { &format!(" for which {filter} is true") };
            format!("the catalog has no instance of {name}{tags}{filter}")
        };
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }

    pub(in crate::proxy) fn into_response(self) -> Response<String> {
        let mut response = Response::new(self.text + "\n");
        *response.status_mut() = self.status;
        let kind = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
