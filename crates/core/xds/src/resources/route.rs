//! Builds Envoy's route tables from the plan of a proxy: which requests go to which clusters, with
//! their timeouts and retries.
//!
//! A route divides its requests by weight among *splits*. The *targets* of a split are the groups
//! of instances that serve it, and a *cluster* is Envoy's name for such a destination.
//! `message!` builds one of Envoy's messages from the listed fields, with defaults for the rest.

use tribune_mesh_model::condition::{NamedCondition, RequestCondition};
use tribune_mesh_model::entry::{self, HashField};
use tribune_mesh_model::plan::{self, Plan, RETRIES_MAX, SourceKind, Split, Target};

use super::headers::HeaderChanges;
use super::spellings::with_more_slashes;
use super::{hosts, matchers};
use crate::messages::{
    ClusterWeight, DirectResponse, HashPolicy, HashSource, PreviousHosts, RetryPolicy, Route,
    RouteAction, RouteMatch, RouteTable, StreamLimit, WeightedClusters, count, duration, message,
};

/// The failures that are always retried, because no instance has seen the request.
const SAFE_RETRIES: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];
/// How many times a retry picks an instance in order to find one that has not failed yet.
const HOST_DRAWS_MAX: i64 = 5;

/// A function that returns the name of the cluster that gets the traffic of a split.
pub(super) type ClusterOf<'a> = &'a mut dyn FnMut(&Split) -> Option<String>;

/// Builds a route table, and returns it with the names of the clusters that it uses.
pub(super) fn table(
    name: &str,
    routes: &[plan::Route],
    plan: &Plan,
    cluster_of: ClusterOf<'_>,
) -> (RouteTable, Vec<String>) {
    let mut cluster_names = Vec::new();
    let mut routes_with_hosts = Vec::new();
    for route in routes {
        let splits = route.splits.iter().filter(|split| split.weight > 0);
        let clusters: Vec<_> = splits
            .filter_map(|split| Some(weighted(split, cluster_of(split)?)))
            .collect();
        cluster_names.extend(clusters.iter().map(|cluster| cluster.name.clone()));
        routes_with_hosts.push((route.host.as_str(), envoy_route(route, plan, clusters)));
    }
    let virtual_hosts = hosts::virtual_hosts(routes_with_hosts);
    let table = message!(RouteTable {
        name,
        virtual_hosts,
        ignore_port_in_host_matching: true
    });
    (table, cluster_names)
}

/// Builds a route that forwards to `clusters`. If there are none, Envoy responds by itself: with
/// 200 if the route is for health probes, and with 503 otherwise.
fn envoy_route(route: &plan::Route, plan: &Plan, clusters: Vec<ClusterWeight>) -> Route {
    let first_targets: Vec<_> = route
        .splits
        .iter()
        .filter_map(|split| plan.targets_of(split).next())
        .collect();
    let mut built = message!(Route {
        r#match: route_match(&route.condition.condition())
    });
    if clusters.is_empty() {
        let status = if route.is_probe { 200 } else { 503 };
        built.direct_response = Some(DirectResponse { status });
    } else {
        built.route = Some(action(route, &first_targets, clusters));
    }
    built
}

/// Adapts a route table to gRPC clients. gRPC reads its timeout from a different field. It cannot
/// match on the HTTP method, which is always POST. It cannot hash on its source address either, so
/// it hashes on its channel id instead.
pub(super) fn adapt_to_grpc(table: &mut RouteTable) {
    for route in table
        .virtual_hosts
        .iter_mut()
        .flat_map(|host| &mut host.routes)
    {
        if let Some(action) = &mut route.route {
            adapt_action_to_grpc(action);
        }
        if let Some(condition) = &mut route.r#match {
            remove_post_condition(condition);
        }
    }
}

fn adapt_action_to_grpc(action: &mut RouteAction) {
    action.max_stream_duration = Some(StreamLimit {
        max_stream_duration: action.timeout,
    });
    for policy in &mut action.hash_policy {
        let hashes_source_address = policy.connection_properties.is_some();
        if hashes_source_address {
            policy.connection_properties = None;
            policy.filter_state = Some(message!(HashState {
                key: "io.grpc.channel_id"
            }));
        }
    }
}

/// Removes a condition on the HTTP method if it allows POST, since every gRPC call meets it.
fn remove_post_condition(condition: &mut RouteMatch) {
    condition.headers.retain(|header| {
        let pattern = header
            .string_match
            .as_ref()
            .and_then(|text| text.safe_regex.as_ref());
        let allows_post = header.name == ":method"
            && pattern.is_some_and(|methods| methods.regex.contains("POST"));
        !allows_post
    });
}

/// Adds routes that refuse requests which use repeated slashes to avoid a route. For example,
/// `//admin` does not match a route for `/admin`, but the destination application may treat both as
/// the same path.
pub(super) fn refuse_hidden_routes(table: &mut RouteTable) {
    for host in &mut table.virtual_hosts {
        for route in std::mem::take(&mut host.routes) {
            let refusal = refusal_of_extra_slashes(&route);
            host.routes.push(route);
            if let Some(refusal) = refusal {
                host.routes.push(refusal);
            }
        }
    }
}

/// Builds a route that answers with status 400 if a path differs from that of `route` only by extra
/// slashes. For example, `//admin` would miss a route for `/admin`, although the application may
/// treat both paths alike. Returns `None` if `route` has the prefix `/`, which matches every path.
///
/// The new route also matches the path without extra slashes, so it must be placed after `route`.
fn refusal_of_extra_slashes(route: &Route) -> Option<Route> {
    let condition = route
        .r#match
        .clone()
        .filter(|condition| condition.prefix != "/")?;
    let condition = RouteMatch {
        prefix: String::new(),
        path: String::new(),
        safe_regex: Some(with_more_slashes(&condition)),
        ..condition
    };
    Some(message!(Route {
        r#match: condition,
        direct_response: DirectResponse { status: 400 }
    }))
}

/// Removes the spellings of `x-forwarded-client-cert` that contain underscores. Envoy replaces the
/// header itself, but would pass these on, so that a client could claim an identity.
pub(super) fn remove_claimed_identities(table: &mut RouteTable) {
    const SPELLINGS: [&str; 7] = [
        "x_forwarded-client-cert",
        "x-forwarded_client-cert",
        "x_forwarded_client-cert",
        "x-forwarded-client_cert",
        "x_forwarded-client_cert",
        "x-forwarded_client_cert",
        "x_forwarded_client_cert",
    ];
    table.request_headers_to_remove = SPELLINGS.map(str::to_owned).into();
}

fn route_match(condition: &RequestCondition) -> RouteMatch {
    let path = matchers::text(&condition.path).unwrap_or(message!(StringMatcher { prefix: "/" }));
    let parameter = |NamedCondition { name, value }: &NamedCondition| {
        let string_match = matchers::text(value);
        message!(QueryMatcher {
            name,
            present_match: string_match.is_none(),
            string_match
        })
    };
    RouteMatch {
        prefix: path.prefix,
        path: path.exact,
        safe_regex: path.safe_regex,
        case_sensitive: condition.path.ignores_case.then_some(false),
        headers: matchers::headers(condition),
        query_parameters: condition.parameters.iter().map(parameter).collect(),
    }
}

fn weighted(split: &Split, name: String) -> ClusterWeight {
    let request = HeaderChanges::of(split.headers.iter().map(|rules| &rules.request));
    let response = HeaderChanges::of(split.headers.iter().map(|rules| &rules.response));
    ClusterWeight {
        name,
        weight: count(split.weight),
        host_rewrite_literal: request.host,
        request_headers_to_add: request.added,
        request_headers_to_remove: request.removed,
        response_headers_to_add: response.added,
        response_headers_to_remove: response.removed,
    }
}

/// Builds the action of a route. Envoy has one timeout and one hash policy for all splits of a
/// route, so the first target that sets one decides.
fn action(route: &plan::Route, targets: &[&Target], clusters: Vec<ClusterWeight>) -> RouteAction {
    let hash_policies = targets
        .iter()
        .map(|target| &target.balancing.hash_policies)
        .find(|policies| !policies.is_empty());
    // A route to the local application behind a sidecar gets no retries, because there is no other
    // instance to try.
    let is_local_application = targets
        .iter()
        .all(|target| target.source.kind == SourceKind::Address);
    let rewrites_host = targets.iter().any(|target| target.rewrites_host);
    let timeout = targets
        .iter()
        .find_map(|target| duration(target.response_timeout));
    message!(RouteAction {
        weighted_clusters: WeightedClusters { clusters },
        prefix_rewrite: &route.prefix_rewrite,
        auto_host_rewrite: rewrites_host.then_some(true),
        timeout: timeout.unwrap_or_default(),
        idle_timeout: duration(route.destination.idle_timeout),
        retry_policy: (!is_local_application).then(|| retry_policy(route)),
        hash_policy: hash_policies
            .into_iter()
            .flatten()
            .map(hash_policy)
            .collect::<Vec<_>>(),
    })
}

fn retry_policy(route: &plan::Route) -> RetryPolicy {
    let wanted = route
        .destination
        .retry_on
        .iter()
        .map(|condition| condition.as_str());
    let conditions: Vec<&str> = SAFE_RETRIES
        .into_iter()
        .chain(["retriable-status-codes"])
        .chain(wanted)
        .collect();
    let previous_hosts = message!(HostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts",
        typed_config: PreviousHosts {}.packed(),
    });
    RetryPolicy {
        retry_on: conditions.join(","),
        // Allow at least one retry, even if the route is configured with none. Failures in which no
        // instance has seen the request, such as a failed connection attempt, should always be
        // retried.
        num_retries: count(route.retries.clamp(1, RETRIES_MAX)),
        retry_host_predicate: vec![previous_hosts],
        host_selection_retry_max_attempts: HOST_DRAWS_MAX,
        retriable_status_codes: route.destination.retry_on_status_codes.clone(),
    }
}

fn hash_policy(policy: &entry::HashPolicy) -> HashPolicy {
    let name = &policy.field_value;
    let mut built = message!(HashPolicy {
        terminal: policy.terminal
    });
    match policy.field.known() {
        Some(HashField::Header) => {
            built.header = Some(message!(HashHeader {
                header_name: name.to_lowercase()
            }));
        }
        Some(HashField::QueryParameter) => {
            built.query_parameter = Some(message!(HashParameter { name }));
        }
        Some(HashField::Cookie) => {
            let cookie = policy.cookie.clone().unwrap_or_default();
            // Envoy creates a session cookie if the TTL is present and zero.
            let zero_if_session_cookie = cookie.session.then(Default::default);
            let ttl = duration(cookie.ttl.0).or(zero_if_session_cookie);
            built.cookie = Some(message!(HashCookie {
                name,
                ttl,
                path: cookie.path
            }));
        }
        // Validation allows a hash policy without a header, query parameter or cookie only if it
        // sets `SourceIP`.
        None => built.connection_properties = Some(HashSource { source_ip: true }),
    }
    built
}
