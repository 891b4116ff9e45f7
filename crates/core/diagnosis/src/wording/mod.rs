//! Puts problems into English. Every sentence is derived from the typed fields of a problem, so the
//! web UI can derive its own from the same fields.

mod cause;
mod command;
mod gap;
mod next_step;
mod summary;

use tribune_outcomes::Part;

pub use self::cause::describe_cause;
pub use self::command::command;
pub(crate) use self::gap::gap;
use crate::report::{FailedRequests, Problem};
use crate::shorten::cut_text;

/// Fills in the sentences and the command of a problem. `remote` is the problem's datacenter, if
/// the viewer is in another one.
pub(crate) fn describe(problem: &mut Problem, remote: Option<&str>) {
    problem.summary = summary::summary(problem);
    problem.cause = cut_text(&cause::cause(problem));
    if let Some(reason) = &problem.calls_reason {
        problem.calls = cause::sentence(reason, problem);
    }
    problem.next_step = next_step::next_step(problem);
    problem.command = command(problem, remote).unwrap_or_default();
}

/// Returns a phrase such as "9 of 10 DNS lookups for web".
pub fn describe_requests(requests: &FailedRequests) -> String {
    let noun = match requests.part {
        Part::Dns => "DNS lookups",
        Part::DnsForwarding => "forwarded DNS questions",
        Part::HttpApi | Part::ApiAccess | Part::RegistryApi => "API requests",
        Part::ApiLookups => "API lookups",
        Part::ApiConnections => "API connections",
        Part::Route => "balanced requests",
        Part::MeshCalls => "calls",
        Part::ConsulAgent => "requests of Consul's agents",
        _ => "attempts",
    };
    let share = format!("{} of {} {noun}", requests.failures, requests.attempts);
    if requests.service.is_empty() {
        share
    } else {
        format!("{share} for {}", requests.service)
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
