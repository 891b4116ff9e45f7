//! Asks a service for the page that replaces an error response.

use std::sync::Arc;
use std::time::Duration;

use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tribune_balancer::proxy::remove_headers_if;
use tribune_balancer::proxy::router::{Substitute, SubstituteError};
use tribune_base::warning_pace::WarningPace;
use tribune_routes::model;

use super::headers::{PER_MESSAGE_HEADERS, host_of};
use crate::backends::{Backends, Slot};

/// How often the step may warn that the server of the error pages is failing.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The bytes that are escaped in a query. Source: RFC 3986, section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(crate) struct ErrorPages {
    settings: model::ErrorPages,
    server: Arc<Slot>,
    warnings: WarningPace,
}

/// The URL and the headers of the client's request, which are passed on in the request for an error
/// page.
pub(crate) struct OriginalRequest {
    url: String,
    headers: HeaderMap,
}

impl ErrorPages {
    pub fn new(settings: &model::ErrorPages, backends: &mut Backends) -> ErrorPages {
        let is_tcp = false;
        ErrorPages {
            settings: settings.clone(),
            server: backends.slot(&settings.backend, is_tcp),
            warnings: WarningPace::new(WARNING_INTERVAL),
        }
    }

    /// Logs why a page could not be fetched, unless another failure was logged recently.
    pub fn warn(&self, reason: &SubstituteError) {
        if self.warnings.claim() {
            let service = self.settings.backend.service.as_str();
            tracing::warn!(service, %reason, "an error page could not be fetched");
        }
    }

    /// Returns the request for the page that replaces a response, or `None` if the response stays.
    pub fn substitute(&self, status: StatusCode, original: &OriginalRequest) -> Option<Substitute> {
        let new_status = self.settings.status_for(status.as_u16())?;
        let url = utf8_percent_encode(&original.url, RESERVED).to_string();
        let (mut head, ()) = Request::new(()).into_parts();
        head.uri = self.settings.target(status.as_u16(), &url).parse().ok()?;
        head.headers = original.headers.clone();
        remove_headers_if(&mut head.headers, |name| !applies_to_page(name));
        Some(Substitute {
            backend: self.server.backend().ok()?,
            head,
            status: StatusCode::from_u16(new_status).ok()?,
        })
    }
}

impl OriginalRequest {
    pub fn of(head: &Parts, is_secure: bool) -> OriginalRequest {
        let scheme = if is_secure { "https" } else { "http" };
        let target = head
            .uri
            .path_and_query()
            .map_or("/", |target| target.as_str());
        OriginalRequest {
            url: format!("{scheme}://{}{target}", host_of(&head.headers)),
            headers: head.headers.clone(),
        }
    }
}

/// True if a header of the client's request is copied into the request for an error page. False for
/// the headers that describe only the client's own message, and for conditional and range headers,
/// which would make the service send part of the page or none of it.
fn applies_to_page(name: &str) -> bool {
    let is_conditional = name.starts_with("if-") || name == "range";
    name == "host" || !is_conditional && !PER_MESSAGE_HEADERS.contains(&name)
}
