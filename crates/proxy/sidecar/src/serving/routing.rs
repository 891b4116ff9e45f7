//! Chooses the route, the split and the backend of a request, and changes its path and headers.
//!
//! A request takes the first *route* that matches it. A route divides its traffic by weight among
//! *splits*. A split lists its targets in failover order, and the first with a working instance is
//! used.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::HOST;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::matcher::{host, path};
use tribune_balancer::proxy::router::RetryPolicy;
use tribune_balancer::proxy::{Refusal, random, set_path};
use tribune_balancer::selection::{by_weight, hash_of};
use tribune_mesh_model::entry::{HashField, HashPolicy};
use tribune_mesh_model::plan;
use tribune_mesh_rules::http_matching::{Request, RequestMatch};
use tribune_state::filter::FilterError;

use crate::backends::Planned;
use crate::serving::headers::{HeaderChanges, Sender};

pub(crate) struct Route {
    /// The pattern that the `Host` header must match, or an empty string for any host.
    host: String,
    condition: RequestMatch,
    /// The text that replaces the matched prefix of the request's path. An empty string means that
    /// the path is not rewritten.
    prefix_rewrite: String,
    retries: Option<Arc<RetryPolicy>>,
    splits: Vec<Split>,
    /// True if the proxy answers this route's requests itself with status 200, instead of
    /// forwarding them. This serves as a health check for a load balancer in front of the proxy.
    pub is_probe: bool,
}

/// One weighted share of a route's traffic.
struct Split {
    weight: u64,
    targets: Vec<Arc<Planned>>,
    request_headers: HeaderChanges,
    response_headers: Arc<HeaderChanges>,
}

/// Where a request or a connection goes.
pub(crate) struct SelectedTarget<'a> {
    pub planned: &'a Planned,
    /// The hash that selects the instance, if the load balancing policy is based on hashing.
    pub key: u64,
    pub retries: Option<Arc<RetryPolicy>>,
    pub response_headers: Arc<HeaderChanges>,
}

/// The condition of a route cannot be compiled.
#[derive(Debug, thiserror::Error)]
#[error("a route of {service:?} is left out: {why}")]
pub struct UnusableRoute {
    service: String,
    why: FilterError,
}

impl Route {
    /// Compiles a route from the proxy's configuration. `route` refers to its destinations by
    /// number, and these numbers are indexes into `backends`. An entry is `None` if the proxy
    /// cannot call that destination, which the route then skips.
    pub fn new(
        route: &plan::Route,
        backends: &[Option<Arc<Planned>>],
    ) -> Result<Route, UnusableRoute> {
        let condition =
            RequestMatch::new(&route.condition.condition()).map_err(|why| UnusableRoute {
                service: route.service.clone(),
                why,
            })?;
        Ok(Route {
            host: route.host.clone(),
            condition,
            prefix_rewrite: route.prefix_rewrite.clone(),
            retries: retry_policy(route),
            splits: route
                .splits
                .iter()
                .map(|split| Split::new(split, backends))
                .collect(),
            is_probe: route.is_probe,
        })
    }

    /// Returns true if the request would match this route with `path` as its path.
    fn matches(&self, head: &Parts, path: &str) -> bool {
        if !self.host.is_empty() {
            let sent_host = head
                .headers
                .get(HOST)
                .and_then(|host| host.to_str().ok())
                .unwrap_or_default();
            if !host::matches(&self.host, sent_host) {
                return false;
            }
        }
        // A route needs exact matching. Only an intention that denies requests matches more
        // loosely, so that a caller cannot evade it.
        let is_deny_rule = false;
        with_request(head, |request| {
            self.condition
                .matches(&Request { path, ..*request }, is_deny_rule)
        })
    }

    /// Returns the preferred target of the first split. An inbound route has no other target.
    pub fn first_target(&self) -> Option<&Arc<Planned>> {
        self.splits.first()?.targets.first()
    }

    fn random_split(&self) -> Option<&Split> {
        let position = by_weight(random(), || self.splits.iter().map(|split| split.weight))?;
        self.splits.get(position)
    }

    /// Replaces the prefix of the path that this route has matched, if the route asks for that.
    fn rewrite_prefix(&self, head: &mut Parts) -> Result<(), Refusal> {
        if !self.prefix_rewrite.is_empty() {
            let prefix_bytes = self.condition.prefix_bytes();
            let rest = head.uri.path().get(prefix_bytes..).unwrap_or_default();
            set_path(head, format!("{}{rest}", self.prefix_rewrite))?;
        }
        Ok(())
    }
}

/// Returns how a route retries its requests, or `None` if it does not.
fn retry_policy(route: &plan::Route) -> Option<Arc<RetryPolicy>> {
    let has_retries = route.retries > 0 || !route.retry_statuses.is_empty();
    if !has_retries {
        return None;
    }
    // A route that lists statuses to retry, but no count, gets one retry.
    let count = route.retries.clamp(1, plan::RETRIES_MAX);
    Some(Arc::new(RetryPolicy {
        count: count.try_into().unwrap_or(1),
        statuses: route.retry_statuses.clone(),
        // `RETRY_ON_RESET` is not a real HTTP status. The agent puts it in the list of statuses to
        // say that requests which get no response at all should be retried too.
        on_reset: route.retry_statuses.contains(&plan::RETRY_ON_RESET),
    }))
}

impl Split {
    fn new(split: &plan::Split, backends: &[Option<Arc<Planned>>]) -> Split {
        Split {
            weight: split.weight,
            targets: split
                .targets
                .iter()
                .filter_map(|position| backends.get(*position)?.clone())
                .collect(),
            request_headers: HeaderChanges::new(split.headers.iter().map(|rules| &rules.request)),
            response_headers: HeaderChanges::new(split.headers.iter().map(|rules| &rules.response))
                .into(),
        }
    }
}

/// Refuses a request whose path would match a different route if repeated slashes were merged. The
/// application that receives the request may treat `//admin` as `/admin`, so a client could
/// otherwise bypass the route that is meant for `/admin`.
pub(crate) fn check_slashes(routes: &[Route], head: &Parts) -> Result<(), Refusal> {
    let sent_path = head.uri.path();
    let route_of = |path: &str| routes.iter().position(|route| route.matches(head, path));
    let is_ambiguous =
        sent_path.contains("//") && route_of(sent_path) != route_of(&path::merged(sent_path));
    if is_ambiguous {
        return Err(Refusal::ambiguous_path());
    }
    Ok(())
}

/// Returns the first route that matches a request, and its position. If `head` is `None`, the route
/// is for a whole TCP connection, which any route matches.
pub(crate) fn find_route<'a>(
    routes: &'a [Route],
    head: Option<&Parts>,
) -> Option<(usize, &'a Route)> {
    let mut routes = routes.iter().enumerate();
    match head {
        Some(head) => routes.find(|(_, route)| route.matches(head, head.uri.path())),
        None => routes.next(),
    }
}

/// Chooses the backend of a request, and applies the route's changes to its path and headers. If
/// `head` is `None`, the choice is for a whole TCP connection.
pub(crate) fn choose<'a>(
    route: &'a Route,
    head: Option<&mut Parts>,
    sender: Sender,
) -> Result<SelectedTarget<'a>, Refusal> {
    let unusable = || {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "this route has no usable target: see the proxy's log",
        )
    };
    let split = route.random_split().ok_or_else(unusable)?;
    let planned = match &*split.targets {
        [only] => only,
        // Choose the first target with the best (lowest) rank. A target ranks best if it has a
        // working instance, or if its instances are not known yet. Next comes a target whose
        // instances are all ejected or unhealthy, and last a target without instances.
        targets => targets
            .iter()
            .min_by_key(|target| target.backend.rank())
            .ok_or_else(unusable)?,
    };

    let mut key = 0;
    let mut response_headers = split.response_headers.clone();
    if let Some(head) = head {
        let policies = &planned.target.balancing.hash_policies;
        if !policies.is_empty() {
            key = with_request(head, |request| hash_key(policies, request, sender.origin));
        }
        // Header values may contain variables that refer to the request. Fill them in before
        // editing the request, so that they reflect what the client has sent.
        if let Some(filled) = response_headers.filled(head, sender) {
            response_headers = filled.into();
        }
        match split.request_headers.filled(head, sender) {
            Some(filled) => filled.apply(&mut head.headers),
            None => split.request_headers.apply(&mut head.headers),
        }
        route.rewrite_prefix(head)?;
    }
    Ok(SelectedTarget {
        planned,
        key,
        retries: route.retries.clone(),
        response_headers,
    })
}

/// Hashes the fields of a request that the policies list. A request without any of these fields
/// gets a random key, and so goes to any instance.
fn hash_key(policies: &[HashPolicy], request: &Request<'_>, client: IpAddr) -> u64 {
    let mut key = None;
    for policy in policies {
        let name = policy.field_value.as_str();
        let value = match policy.field.known() {
            Some(HashField::Header) => (request.header)(name).pop(),
            Some(HashField::QueryParameter) => request.parameter(name).map(str::to_owned),
            Some(HashField::Cookie) => cookie(request, name),
            // A hash policy without a `Field` asks for `SourceIP`, the client's address. An unknown
            // `Field` is treated in the same way.
            None => Some(client.to_string()),
        };
        if let Some(value) = value {
            let seed = key.unwrap_or(0);
            key = Some(hash_of(value.as_bytes(), seed));
        }
        if key.is_some() && policy.terminal {
            break;
        }
    }
    key.unwrap_or_else(random)
}

/// Returns the value of a cookie. All `cookie` headers are searched, because HTTP/2 may send each
/// cookie in a separate header.
fn cookie(request: &Request<'_>, name: &str) -> Option<String> {
    let headers = (request.header)("cookie");
    let mut pairs = headers.iter().flat_map(|header| header.split(';'));
    pairs.find_map(|pair| {
        let value = pair.trim().strip_prefix(name)?.strip_prefix('=')?;
        Some(value.to_owned())
    })
}

/// Calls `decide` with `head` converted to the `Request` type that the mesh's rules match against.
pub(crate) fn with_request<T>(head: &Parts, decide: impl FnOnce(&Request<'_>) -> T) -> T {
    let header = &|name: &str| header_values(&head.headers, name);
    decide(&Request {
        method: head.method.as_str(),
        path: head.uri.path(),
        query: head.uri.query().unwrap_or_default(),
        header,
    })
}

fn header_values(headers: &HeaderMap, name: &str) -> Vec<String> {
    headers
        .get_all(name)
        .iter()
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_hash_has_the_fields_up_to_a_terminal_one() {
        let policies = json!([
            { "Field": "cookie", "FieldValue": "user", "Terminal": true },
            { "Field": "header", "FieldValue": "X-Tenant" },
        ]);
        let policies: Vec<HashPolicy> = serde_json::from_value(policies).unwrap();
        let key = |headers: &[(&str, &str)]| {
            let add = |request: hyper::http::request::Builder, (name, value): &(&str, &str)| {
                request.header(*name, *value)
            };
            let (head, ()) = headers
                .iter()
                .fold(hyper::Request::get("/"), add)
                .body(())
                .unwrap()
                .into_parts();
            with_request(&head, |request| hash_key(&policies, request, [0; 4].into()))
        };
        let ann = key(&[("cookie", "a=1; user=ann")]);
        assert_eq!(
            key(&[("cookie", "a=1"), ("cookie", "user=ann"), ("x-tenant", "t")]),
            ann
        );
        assert_ne!(key(&[("cookie", "user=bob")]), ann);
        assert_eq!(
            key(&[("x-tenant", "t")]),
            key(&[("x-tenant", "t"), ("cookie", "a=1")])
        );
    }
}
