//! Counts which requests of HTTP clients succeed and which fail, for `tribune status`. See ADR 45.
//!
//! The reads and the writes of each group of routes are counted separately, so that a program whose
//! requests all fail is noticed among busy ones. Refusals by access control, and requests that
//! another datacenter does not answer, have trackers of their own, which count only failures.
//!
//! Invariant: the number of trackers is fixed by the table of routes.

use std::net::IpAddr;
use std::sync::OnceLock;

use hyper::{Method, StatusCode};
use tribune_http_server::clients::ConnectionLimit;
use tribune_http_server::{LostConnection, Reply};
use tribune_outcomes::balancer::REFUSED_REPORTS;
use tribune_reporting::{Activity, Cause, Failure, Outcomes, Part, Tracker, cause_of_io};
use tribune_routes::inquiry::{ANSWER_PATH, REPORT_PATH};

use crate::route::Route;
use crate::{Call, HttpError};

/// Marks a request that a person makes interactively. Its refusal is not reported to operators,
/// because that person sees it. The web UI sends this header, because it finds out what a token may
/// read by trying.
pub const INTERACTIVE_HEADER: &str = "x-tribune-interactive";

/// The routes that tell a client about its own token. A refusal is a normal answer from them, and
/// is not counted as a failure.
const ROUTES_ABOUT_TOKEN: [&str; 2] = ["/v1/acl/token/self", "/v1/internal/acl/authorize"];
/// CLI commands ask these routes for optional details, and continue if their token may not read
/// them.
const OPTIONAL_ROUTES: [&str; 2] = ["/v1/agent/self", "/v1/operator/backup"];
/// The requests to these routes contain secrets, which an error message may quote.
const ROUTES_WITH_SECRETS: [&str; 3] = ["/v1/acl/", "/v1/agent/token/", "/v1/operator/keyring"];

/// Counts the successful and failed requests to the HTTP API, for `tribune status`.
pub(crate) struct RequestOutcomes {
    outcomes: Outcomes,
    /// The trackers of each route, in the order of the route table.
    routes: Vec<RouteTrackers>,
    connections: Tracker,
    client_limit: Tracker,
    handshakes: Tracker,
    memory: Tracker,
    other_datacenters: Tracker,
}

/// The trackers that count one route's requests. Each is created when a request first needs it. All
/// routes in a group, such as `/v1/kv`, share the same trackers.
struct RouteTrackers {
    pattern: &'static str,
    reads: OnceLock<Tracker>,
    writes: OnceLock<Tracker>,
    refusals: OnceLock<Tracker>,
}

/// What must be remembered of a request until it is answered.
#[derive(Clone, Copy)]
pub(super) struct CountedRequest {
    route_index: usize,
    is_read: bool,
    is_interactive: bool,
    client: IpAddr,
}

impl CountedRequest {
    /// Returns `None` for a request from another part of this process, such as a load balancer,
    /// because that part reports its own outcomes.
    pub fn of(route_index: usize, call: &Call) -> Option<CountedRequest> {
        call.transfer.is_in_request().then(|| CountedRequest {
            route_index,
            is_read: call.method == Method::GET,
            is_interactive: call.header(INTERACTIVE_HEADER).is_some(),
            client: call.transfer.client,
        })
    }
}

impl RequestOutcomes {
    pub fn new(outcomes: &Outcomes, routes: &[Route]) -> RequestOutcomes {
        let routes = routes.iter().map(|route| RouteTrackers {
            pattern: route.pattern,
            reads: OnceLock::new(),
            writes: OnceLock::new(),
            refusals: OnceLock::new(),
        });
        let tracker = |part, name| outcomes.tracker(Activity::of(part).named(name));
        RequestOutcomes {
            outcomes: outcomes.clone(),
            routes: routes.collect(),
            connections: tracker(Part::HttpApi, "connections"),
            client_limit: tracker(Part::ApiConnections, "limit per client"),
            handshakes: tracker(Part::ApiConnections, "TLS handshakes"),
            memory: tracker(Part::HttpApi, "memory"),
            other_datacenters: tracker(Part::HttpApi, "other datacenters"),
        }
    }

    /// Counts an answered request. Any token in `reply` must already be hidden.
    pub(super) fn count(&self, request: CountedRequest, reply: &Reply) {
        let Some(route) = self.routes.get(request.route_index) else {
            return;
        };
        match &reply.failure {
            None => self.requests(route, request).succeeded(),
            Some(failure) => self.count_failure(route, request, reply.status, failure),
        }
    }

    #[cold]
    fn count_failure(
        &self,
        route: &RouteTrackers,
        request: CountedRequest,
        status: StatusCode,
        failure: &Failure,
    ) {
        let tracker = match &failure.cause {
            Cause::DatacenterUnreachable { .. } => &self.other_datacenters,
            cause if is_refusal(status, cause) => {
                if request.is_interactive || is_expected_refusal(route.pattern, cause) {
                    return;
                }
                route.refusals.get_or_init(|| {
                    let name = match route.pattern {
                        REPORT_PATH => REFUSED_REPORTS,
                        pattern => group(pattern),
                    };
                    let activity = Activity::of(Part::ApiAccess).named(name);
                    self.outcomes.tracker(activity)
                })
            }
            _ => self.requests(route, request),
        };

        let pattern = route.pattern;
        let has_secrets = ROUTES_WITH_SECRETS
            .iter()
            .any(|prefix| pattern.starts_with(prefix));
        let message = if has_secrets && failure.cause == Cause::Unknown {
            "the message is left out, because it may quote a secret"
        } else {
            &failure.error
        };
        let action = if request.is_read {
            "read of"
        } else {
            "write to"
        };
        let client = request.client.to_canonical();
        let status = status.as_u16();
        tracker.failed(
            failure.cause.clone(),
            &format_args!("a {action} {pattern} from {client} got status {status}: {message}"),
        );
    }

    fn requests<'a>(&self, route: &'a RouteTrackers, request: CountedRequest) -> &'a Tracker {
        let (tracker, kind) = if request.is_read {
            (&route.reads, "reads")
        } else {
            (&route.writes, "writes")
        };
        tracker.get_or_init(|| {
            let name = format!("{} {kind}", group(route.pattern));
            self.outcomes
                .tracker(Activity::of(Part::HttpApi).named(&name))
        })
    }

    pub fn count_lack_of_memory(&self, error: &HttpError) {
        self.memory.failed(Cause::Overloaded, error);
    }

    pub fn count_lost_connection(&self, lost: &LostConnection) {
        let (tracker, cause) = match lost {
            LostConnection::OverLimit { limit, .. } => match limit {
                ConnectionLimit::PerClient => (&self.client_limit, Cause::Overloaded),
                ConnectionLimit::Total => (&self.connections, Cause::Overloaded),
            },
            LostConnection::NotAccepted(error) => (&self.connections, cause_of_io(error)),
            LostConnection::CertificateRefused { .. } => (&self.handshakes, Cause::TlsFailed),
        };
        tracker.failed(cause, &lost.to_string());
    }
}

/// True if access control or a restriction of the HTTP port has refused the request. The status
/// alone does not show that, because one route reports an unknown token with status 500.
fn is_refusal(status: StatusCode, cause: &Cause) -> bool {
    status == StatusCode::FORBIDDEN || matches!(cause, Cause::TokenNotFound { .. })
}

/// True if a client that works as intended may get this refusal again and again.
fn is_expected_refusal(pattern: &str, cause: &Cause) -> bool {
    let is_token_gone = matches!(cause, Cause::TokenNotFound { .. });
    ROUTES_ABOUT_TOKEN.contains(&pattern)
        || pattern == ANSWER_PATH
        || (OPTIONAL_ROUTES.contains(&pattern) && !is_token_gone)
}

/// Returns the group of a route: the start of its pattern, such as `/v1/kv`. The routes below
/// `/v1/agent` serve very different programs, so their groups have one more segment.
fn group(pattern: &str) -> &str {
    let segments = if pattern.starts_with("/v1/agent/") {
        3
    } else {
        2
    };
    let end = pattern.match_indices('/').nth(segments);
    end.and_then(|(end, _)| pattern.get(..end))
        .unwrap_or(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_limit_of_all_clients_is_a_failure_of_the_api() {
        for (limit, expected) in [
            (ConnectionLimit::PerClient, Part::ApiConnections),
            (ConnectionLimit::Total, Part::HttpApi),
        ] {
            let outcomes = Outcomes::default();
            let requests = RequestOutcomes::new(&outcomes, &[]);
            let client = ([127, 0, 0, 1], 1).into();
            requests.count_lost_connection(&LostConnection::OverLimit { limit, client });
            outcomes.sample();

            let rows = outcomes.activities();
            let failed = rows.iter().find(|row| row.minute.failures > 0).unwrap();
            assert_eq!(failed.activity.part, expected);
        }
    }

    #[test]
    fn a_group_is_the_start_of_a_pattern() {
        for (pattern, expected) in [
            ("/v1/kv/", "/v1/kv"),
            ("/v1/txn", "/v1/txn"),
            ("/v1/health/service/", "/v1/health"),
            ("/v1/agent/check/pass/", "/v1/agent/check"),
            ("/ui/", "/ui/"),
        ] {
            assert_eq!(group(pattern), expected);
        }
    }
}
