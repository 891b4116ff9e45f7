//! Filters the trailers of requests, because some servers merge trailers into the headers.
//!
//! Invariant: a header that the edge proxy writes or removes never reaches an instance as a trailer
//! from the client.

use std::sync::Arc;

use hyper::HeaderMap;
use tribune_request_log::Recorder;
use tribune_routes::table::Entry;

use crate::plan::Plan;
use crate::steps::headers::{are_alike, remove_if};
use crate::steps::{Authentication, PlannedStep};

pub(crate) fn filter(
    entry: Arc<Entry>,
    recorder: Option<Arc<Recorder>>,
) -> Box<dyn Fn(&mut HeaderMap)> {
    Box::new(move |trailers| {
        let Ok(plan) = Plan::of(&entry) else {
            return trailers.clear();
        };
        remove_if(trailers, |name| {
            let recorded = recorder
                .iter()
                .flat_map(|recorder| recorder.written_headers());
            let is_reserved = RESERVED
                .into_iter()
                .chain(recorded)
                .any(|known| are_alike(name, known));
            is_reserved || plan.steps.iter().any(|step| controls_header(step, name))
        });
    })
}

/// Returns true if the step may set or remove the request header `name`.
fn controls_header(step: &PlannedStep, name: &str) -> bool {
    match step {
        PlannedStep::RequestHeaders(edits) => edits.touches(name),
        PlannedStep::Authentication(Authentication::Basic(auth)) => auth
            .user_header
            .as_ref()
            .is_some_and(|known| are_alike(name, known.as_str())),
        PlannedStep::Authentication(Authentication::Forward(auth)) => auth.is_copied(name),
        PlannedStep::Redirect(_)
        | PlannedStep::Rewrite(_)
        | PlannedStep::ResponseHeaders(_)
        | PlannedStep::Addresses(_)
        | PlannedStep::RateLimit(_)
        | PlannedStep::InFlight(_)
        | PlannedStep::BodyLimit { .. }
        | PlannedStep::Closed => false,
    }
}

/// The trailers that this module removes on every route. `Authorization`, `X-Forwarded-For` and
/// similar ones are not listed, because the `tribune_balancer` crate already removes them.
const RESERVED: [&str; 2] = ["x-client-subject", "x-replaced-path"];
