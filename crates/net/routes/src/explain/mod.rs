//! The table for people: a listing of all routes, and what would happen to one request.
//! Invariant: both contain no secret, and use the same lookup, rewrites and redirects as the proxy.

mod left_out;
mod listing;
mod question;
mod rivals;

use serde::{Deserialize, Serialize};
use tribune_balancer_core::matcher::host;
use tribune_ordering::Order as _;

pub use self::left_out::LeftOutInstances;
pub use self::listing::{BackendRow, Listing, RouteRow, WarningRow, listing};
pub use self::question::{Question, QuestionError};
pub use self::rivals::Rival;
use crate::model::{
    Action, Connection, Effect, Problem, Redirect, Request, Rewrite, Route, Step, Warning,
    forwarded_addresses,
};
use crate::table::{Entry, Found, LookupError, Table};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Explanation {
    pub listener: String,
    pub outcome: Outcome,
    /// The outcome as a sentence without a full stop.
    pub summary: String,
    /// If the balancer answers by itself.
    pub status: Option<u16>,
    /// The target of a redirect.
    pub location: Option<String>,
    /// The path that an instance gets, unless the backends of the route differ in it.
    pub path: Option<String>,
    pub route: Option<RouteRow>,
    /// Up to the one that ends the request.
    pub steps: Vec<StepRow>,
    /// The first few other routes for this host.
    pub rivals: Vec<Rival>,
    /// The first few that concern this route or this host.
    pub warnings: Vec<WarningRow>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// If it passes the steps that depend on credentials or on load.
    Forward,
    Redirect,
    Respond,
    Refused,
    Closed,
    #[default]
    NoRoute,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StepRow {
    pub step: String,
    /// What it does to this request. Empty if the step says it all.
    pub effect: String,
}

/// A request on its way through a route.
struct Walk<'a> {
    request: Request<'a>,
    knows_client: bool,
    /// As the steps so far have left it.
    path: String,
    steps: Vec<StepRow>,
}

/// How a request ends.
struct End {
    outcome: Outcome,
    summary: String,
    status: Option<u16>,
    location: Option<String>,
}

/// # Errors
/// If the question has no valid URL, or the balancer has no listener for it.
pub fn explain(
    table: &Table,
    left_out: &LeftOutInstances,
    question: &Question,
) -> Result<Explanation, QuestionError> {
    let (request, listener) = question.request(table.settings())?;
    let mut walk = Walk {
        request,
        knows_client: question.client.is_some(),
        path: request.path.to_owned(),
        steps: Vec::new(),
    };
    let server_name = request.is_tls.then(|| host::name(request.host));
    let connection = Connection {
        listener: request.listener,
        server_name,
        client: request.client,
    };
    let https_redirect = table.https_redirect(&request);
    let needs_certificate = table.settings().tls.requires_client_certificate;
    let (entry, end) = if let Some(entry) = table.lookup_tcp(connection) {
        (Some(entry), walk.through(&entry.route))
    } else if listener.is_tcp {
        (
            None,
            End::new(Outcome::NoRoute, None, "no route matches the connection"),
        )
    } else if let Some(end) = https_redirect.and_then(|redirect| walk.redirect(&redirect)) {
        (None, end)
    } else {
        match table.lookup(&request) {
            Ok(Found { entry, .. })
                if !request.is_tls
                    && (needs_certificate || entry.route.tls.needs_client_certificate) =>
            {
                (Some(entry), walk.without_certificate(&entry.route))
            }
            Ok(found) => {
                found.path.into_iter().for_each(|path| walk.normalize(path));
                (Some(found.entry), walk.through(&found.entry.route))
            }
            Err(why @ LookupError::NoRoute) => (None, End::new(Outcome::NoRoute, Some(404), why)),
            Err(why @ LookupError::Ambiguous) => (None, End::new(Outcome::Refused, Some(400), why)),
        }
    };
    let entry = entry.map(|entry| &**entry);
    let has_path = entry.is_some_and(|entry| has_one_path(&entry.route));
    Ok(Explanation {
        listener: listener.name.clone(),
        outcome: end.outcome,
        summary: end.summary,
        status: end
            .status
            .filter(|_| !entry.is_some_and(|entry| entry.route.transport.is_tcp())),
        location: end.location,
        path: (end.outcome == Outcome::Forward && has_path).then_some(walk.path),
        route: entry.map(|entry| RouteRow::of(&entry.route)),
        steps: walk.steps,
        rivals: rivals::of(table, &request, listener, entry),
        warnings: warnings(table, left_out, &request, entry),
    })
}

impl Walk<'_> {
    fn through(&mut self, route: &Route) -> End {
        if route.tls.needs_client_certificate && !route.is_closed() {
            self.note(
                "ask for a client certificate",
                "a client without a valid one gets 403",
            );
        }
        if let Some(end) = route.steps.iter().find_map(|step| self.step(route, step)) {
            return end;
        }
        let action = &route.action;
        match action {
            Action::Forward(forward) => {
                let shared = forward.splits.first().filter(|_| has_one_path(route));
                let mut rewrites = shared.into_iter().flat_map(|split| &split.rewrites);
                let end = rewrites.find_map(|rewrite| self.rewrite(rewrite));
                end.unwrap_or_else(|| End::new(Outcome::Forward, None, action))
            }
            Action::ForwardByHost(_) => match host::named_service(self.request.host) {
                Some(service) => End::new(Outcome::Forward, None, format!("forward to {service}")),
                None => End::new(
                    Outcome::NoRoute,
                    Some(404),
                    "the host does not name a service",
                ),
            },
            Action::Redirect(redirect) => self.redirect(redirect).unwrap_or_else(|| {
                End::new(
                    Outcome::Respond,
                    Some(404),
                    "the route's redirect does not apply",
                )
            }),
            Action::Respond { status, .. } => End::new(Outcome::Respond, Some(*status), action),
            Action::Closed(_) => End::new(Outcome::Closed, Some(503), action),
        }
    }

    fn without_certificate(&mut self, route: &Route) -> End {
        let is_plain = !self.request.is_secure();
        let mut redirects = route
            .redirects_to_https(self.request.client)
            .filter(|_| is_plain);
        let summary = "the request needs a client certificate, and so it needs HTTPS";
        let redirected = redirects.find_map(|redirect| self.redirect(redirect));
        redirected.unwrap_or_else(|| End::new(Outcome::Refused, Some(403), summary))
    }

    /// None if the request goes on.
    fn step(&mut self, route: &Route, step: &Step) -> Option<End> {
        // The caller has removed the trusted hops, so each remaining one counts like a client.
        let refuses_hop =
            |value: &[u8]| forwarded_addresses(value).any(|hop| step.refuses_client(hop));
        if route.tests_every_hop() && self.request.headers.any("x-forwarded-for", &refuses_hop) {
            self.note(step, "an address in X-Forwarded-For is refused");
            let summary = "the route refuses an address in X-Forwarded-For";
            return Some(End::new(Outcome::Refused, Some(403), summary));
        }
        let effect = match step {
            Step::Redirect(redirect) => return self.redirect(redirect),
            Step::Rewrite(rewrite) => return self.rewrite(rewrite),
            Step::Allow(_) | Step::Deny(_) if !self.knows_client => {
                "depends on the client's address"
            }
            _ if step.refuses_client(self.request.client) => {
                self.note(step, "this client is refused");
                let summary = format!("the route refuses the client {}", self.request.client);
                return Some(End::new(Outcome::Refused, Some(403), summary));
            }
            Step::Allow(_) | Step::Deny(_) => "this client may pass",
            Step::RateLimit(_) | Step::InFlightLimit(_) => "a request over the limit gets 429",
            Step::BodyLimit { .. } => "a longer body gets 413",
            Step::BasicAuth(_) => "a request without valid credentials gets 401",
            Step::ForwardAuth(_) => "unless it answers 2xx, the client gets its response",
            Step::RequestHeaders(_) | Step::ResponseHeaders(_) => "",
        };
        self.note(step, effect);
        None
    }

    fn redirect(&mut self, redirect: &Redirect) -> Option<End> {
        let Some(found) = redirect.apply(&Request {
            path: &self.path,
            ..self.request
        }) else {
            self.note(redirect, "does not apply");
            return None;
        };
        if let Some(why) = found.refusal() {
            self.note(redirect, why);
            return Some(End::new(Outcome::Refused, Some(found.status), why));
        }
        let summary = format!("redirect to {}", found.location);
        self.note(redirect, format!("{} to {}", found.status, found.location));
        let end = End::new(Outcome::Redirect, Some(found.status), summary);
        Some(End {
            location: Some(found.location),
            ..end
        })
    }

    fn rewrite(&mut self, rewrite: &Rewrite) -> Option<End> {
        match rewrite.apply(&self.path) {
            Ok(None) => self.note(rewrite, "does not apply"),
            Ok(Some(new)) => {
                self.note(rewrite, format!("the path becomes {}", new.path));
                self.path = new.path;
            }
            Err(why) => {
                self.note(rewrite, why);
                return Some(End::new(Outcome::Refused, Some(400), why));
            }
        }
        None
    }

    fn normalize(&mut self, path: String) {
        self.note("normalize the path", format!("the path becomes {path}"));
        self.path = path;
    }

    fn note(&mut self, step: impl ToString, effect: impl ToString) {
        self.steps.push(StepRow {
            step: step.to_string(),
            effect: effect.to_string(),
        });
    }
}

impl End {
    fn new(outcome: Outcome, status: Option<u16>, summary: impl ToString) -> End {
        End {
            outcome,
            summary: summary.to_string(),
            status,
            location: None,
        }
    }
}

/// True if all backends of a route get the same path.
fn has_one_path(route: &Route) -> bool {
    match &route.action {
        _ if route.transport.is_tcp() => false,
        Action::Forward(forward) => forward
            .splits
            .iter()
            .zip(forward.splits.iter().skip(1))
            .all(|(one, next)| one.rewrites == next.rewrites),
        _ => true,
    }
}

/// Without a route, any route that was left out may be the missing one.
fn warnings(
    table: &Table,
    left_out: &LeftOutInstances,
    request: &Request<'_>,
    entry: Option<&Entry>,
) -> Vec<WarningRow> {
    let names_host = |warning: &Warning| match &warning.problem {
        Problem::NotAllowed { value, .. } => host::matches(value, request.host),
        _ => warning.subject.contains(host::name(request.host)),
    };
    let concerns = |warning: &Warning| match entry.map(|entry| &entry.route) {
        Some(route) => {
            route.origin.service() == Some(&warning.service)
                || route
                    .action
                    .backends()
                    .any(|key| key.service == warning.service)
        }
        None => {
            matches!(warning.effect, Effect::Dropped | Effect::InstanceLeftOut)
                && !matches!(warning.problem, Problem::NotAllowed { .. })
        }
    };
    let mut all = Vec::from_iter(table.warnings());
    all.retain(|warning| names_host(warning) || concerns(warning));
    all.order_by_key(|warning| !names_host(warning));
    all.into_iter()
        .take(ROWS_MAX)
        .map(|warning| WarningRow::of(warning, left_out))
        .collect()
}

/// Of rivals and of warnings. The listing has all.
const ROWS_MAX: usize = 20;
