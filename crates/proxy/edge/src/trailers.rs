//! Filters the trailers of requests, because some servers merge trailers into the headers.
//!
//! Invariant: a header that the edge proxy writes or removes never reaches an instance as a trailer
//! from the client.

use std::sync::Arc;

use hyper::HeaderMap;
use tribune_balancer::proxy::remove_headers_if;
use tribune_request_log::Recorder;

use crate::chain::Chain;
use crate::middlewares::headers::are_alike;
use crate::middlewares::{Authentication, PlannedStep};

/// Returns a function that filters the trailers of a request that passes `chain`. It removes each
/// trailer that has the name of a header that this proxy sets or removes, so that clients cannot
/// forge those headers. This includes the headers that `recorder` sets for logging and tracing.
pub(crate) fn filter(chain: Chain, recorder: Option<Arc<Recorder>>) -> Box<dyn Fn(&mut HeaderMap)> {
    Box::new(move |trailers| {
        remove_headers_if(trailers, |name| is_reserved(name, recorder.as_deref()));
        for step in chain.steps() {
            let Ok(step) = step else {
                // We cannot tell which headers this step sets. Any trailer might forge one of them,
                // so remove all trailers.
                trailers.clear();
                return;
            };
            remove_headers_if(trailers, |name| controls_header(step.planned, name));
        }
    })
}

/// Returns true if `name` is a request header that the proxy itself may set, regardless of the
/// request's route and of that route's middleware.
fn is_reserved(name: &str, recorder: Option<&Recorder>) -> bool {
    let recorder_headers = recorder.into_iter().flat_map(Recorder::written_headers);
    RESERVED
        .into_iter()
        .chain(recorder_headers)
        .any(|reserved| are_alike(name, reserved))
}

/// Returns true if the step may set or remove the request header `name`.
pub(crate) fn controls_header(step: &PlannedStep, name: &str) -> bool {
    match step {
        PlannedStep::RequestHeaders(edits) => edits.touches(name),
        PlannedStep::Authentication(Authentication::Basic(auth)) => auth
            .user_header
            .as_ref()
            .is_some_and(|header| are_alike(name, header.as_str())),
        PlannedStep::Authentication(Authentication::Forward(auth)) => auth.is_copied(name),
        PlannedStep::Redirect(_)
        | PlannedStep::Rewrite(_)
        | PlannedStep::ResponseHeaders(_)
        | PlannedStep::Addresses
        | PlannedStep::RateLimit(_)
        | PlannedStep::InFlight(_)
        | PlannedStep::BodyLimit { .. }
        | PlannedStep::Cors(_)
        | PlannedStep::Compress(_)
        | PlannedStep::ErrorPages(_)
        | PlannedStep::Closed => false,
    }
}

/// Headers that the proxy sets itself. Trailers with these names are removed on every route, so
/// that a client cannot forge them. The `tribune_balancer` crate does the same for `Authorization`,
/// `X-Forwarded-For` and similar headers.
const RESERVED: [&str; 2] = ["x-client-subject", "x-replaced-path"];
