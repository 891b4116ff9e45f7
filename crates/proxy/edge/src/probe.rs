//! Tells a probe from `tribune why url -try` how far it has come. A probe takes the same path as
//! any other request, and learns only what the body of an error response would tell it.

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use tribune_routes::probe::{PROBE_HEADER, PROBLEM_HEADER, STAGE_HEADER, Stage};

/// Returns true if the request is a probe, and removes the header that says so.
#[inline]
pub(crate) fn take_mark(head: &mut Parts) -> bool {
    head.method == Method::HEAD && head.headers.remove(PROBE_HEADER).is_some()
}

/// Adds the stage and the balancer's own error, if any, to the response to a probe.
pub(crate) fn describe(stage: Stage, problem: &str, headers: &mut HeaderMap) {
    headers.insert(STAGE_HEADER, HeaderValue::from_static(stage.as_str()));
    match HeaderValue::from_str(problem) {
        Ok(problem) if !problem.is_empty() => headers.insert(PROBLEM_HEADER, problem),
        _ => headers.remove(PROBLEM_HEADER),
    };
}
