//! Route tables: which requests go to which clusters, with their timeouts and retries.

use serde_json::Value;
use tribune_mesh::Fields;
use tribune_mesh::plan::{self, Plan, RETRIES_MAX, SourceKind, Split, Target};

use super::headers::HeaderChanges;
use super::matchers;
use super::spellings::with_more_slashes;
use crate::messages::{
    ClusterWeight, DirectResponse, HashPolicy, HashSource, PreviousHosts, RetryPolicy, Route,
    RouteAction, RouteMatch, RouteTable, StreamLimit, WeightedClusters, count, duration, message,
};

/// No instance has seen such a request, so it is always retried.
const SAFE_RETRIES: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];
/// A retry draws this often to find an instance that has not failed yet.
const HOST_DRAWS_MAX: i64 = 5;

/// The name of the cluster that gets the traffic of a split.
pub(super) type ClusterOf<'a> = &'a mut dyn FnMut(&Split) -> Option<String>;

/// Returns the table, and the clusters that it uses.
pub(super) fn table(
    name: &str,
    routes: &[plan::Route],
    plan: &Plan,
    cluster_of: ClusterOf<'_>,
) -> (RouteTable, Vec<String>) {
    let has_ports = routes.iter().any(|route| route.host.contains(':'));
    let mut table = message!(RouteTable { name, ignore_port_in_host_matching: !has_ports });
    let mut used = Vec::new();
    for route in routes {
        let splits = route.splits.iter().filter(|split| split.weight > 0);
        let clusters = Vec::from_iter(splits.filter_map(|it| Some(weighted(it, cluster_of(it)?))));
        used.extend(clusters.iter().map(|it| it.name.clone()));
        let targets = Vec::from_iter(
            route.splits.iter().filter_map(|it| plan.targets.get(*it.targets.first()?)),
        );
        let built = message!(Route {
            r#match: condition(&route.condition),
            direct_response: clusters.is_empty().then_some(DirectResponse { status: 503 }),
            route: (!clusters.is_empty()).then(|| action(route, &targets, clusters)),
        });
        let name = if route.host.is_empty() { "*" } else { &route.host };
        if let Some(host) = table.virtual_hosts.iter_mut().find(|it| it.name == name) {
            host.routes.push(built);
        } else {
            let any_port = (has_ports && !name.contains([':', '*'])).then(|| format!("{name}:*"));
            let domains = Vec::from_iter([name.to_owned()].into_iter().chain(any_port));
            table.virtual_hosts.push(message!(VirtualHost { name, domains, routes: [built] }));
        }
    }
    (table, used)
}

/// gRPC reads its timeout from another field. It sees no method, which is always POST, and no
/// address of its own, for which its channel stands.
pub(super) fn adapt_to_grpc(table: &mut RouteTable) {
    for route in table.virtual_hosts.iter_mut().flat_map(|host| &mut host.routes) {
        if let Some(action) = &mut route.route {
            action.max_stream_duration = Some(StreamLimit { max_stream_duration: action.timeout });
            for policy in &mut action.hash_policy {
                if policy.connection_properties.take().is_some() {
                    policy.filter_state = Some(message!(HashState { key: "io.grpc.channel_id" }));
                }
            }
        }
        if let Some(condition) = &mut route.r#match {
            condition.headers.retain(|it| {
                let methods = it.string_match.as_ref().and_then(|it| it.safe_regex.as_ref());
                it.name != ":method" || methods.is_none_or(|it| !it.regex.contains("POST"))
            });
        }
    }
}

/// Refuses a request whose route would be another one if its application merged slashes.
pub(super) fn refuse_hidden_routes(table: &mut RouteTable) {
    let refusal = |route: &Route| {
        let condition = route.r#match.clone().filter(|condition| condition.prefix != "/")?;
        let safe_regex = Some(with_more_slashes(&condition));
        let (prefix, path) = (String::new(), String::new());
        let direct_response = DirectResponse { status: 400 };
        Some(message!(Route {
            r#match: RouteMatch { prefix, path, safe_regex, ..condition },
            direct_response
        }))
    };
    for host in &mut table.virtual_hosts {
        let routes = std::mem::take(&mut host.routes).into_iter();
        let with_refusals =
            routes.flat_map(|route| refusal(&route).into_iter().chain([route]).rev());
        host.routes = with_refusals.collect();
    }
}

/// Envoy replaces the header that names the caller, but passes its other spellings on.
pub(super) fn remove_claimed_identities(table: &mut RouteTable) {
    let sign = |bits: u8, bit: u8| if bits & bit == 0 { '-' } else { '_' };
    let name =
        |bits| format!("x{}forwarded{}client{}cert", sign(bits, 1), sign(bits, 2), sign(bits, 4));
    table.request_headers_to_remove = (1..8).map(name).collect();
}

fn condition(http: &Value) -> RouteMatch {
    let path = matchers::text(http, "Path").unwrap_or(message!(StringMatcher { prefix: "/" }));
    let parameter = |fields: &Value| {
        let string_match = matchers::text(fields, "");
        message!(QueryMatcher {
            name: fields.text("Name"),
            present_match: string_match.is_none(),
            string_match
        })
    };
    RouteMatch {
        prefix: path.prefix,
        path: path.exact,
        safe_regex: path.safe_regex,
        case_sensitive: http.has("CaseInsensitive").then_some(false),
        headers: matchers::headers(http),
        query_parameters: http.list("QueryParam").iter().map(parameter).collect(),
    }
}

fn weighted(split: &Split, name: String) -> ClusterWeight {
    let [request, response] =
        ["RequestHeaders", "ResponseHeaders"].map(|it| HeaderChanges::of(&split.headers, it));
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

/// Envoy has one timeout and one hash for all splits. The first target that sets one decides.
fn action(route: &plan::Route, targets: &[&Target], clusters: Vec<ClusterWeight>) -> RouteAction {
    let hashed =
        targets.iter().map(|it| it.balancing.list("HashPolicies")).find(|it| !it.is_empty());
    let is_local = targets.iter().all(|it| it.source.kind == SourceKind::Address);
    message!(RouteAction {
        weighted_clusters: WeightedClusters { clusters },
        prefix_rewrite: &route.prefix_rewrite,
        auto_host_rewrite: targets.iter().any(|it| it.rewrites_host).then_some(true),
        timeout: targets.iter().find_map(|it| duration(it.response_timeout)).unwrap_or_default(),
        idle_timeout: duration(route.destination.duration("IdleTimeout")),
        retry_policy: (!is_local).then(|| retry_policy(route)),
        hash_policy: Vec::from_iter(hashed.into_iter().flatten().map(hash_policy)),
    })
}

fn retry_policy(route: &plan::Route) -> RetryPolicy {
    let statuses = route.destination.list("RetryOnStatusCodes").iter();
    let conditions =
        [&SAFE_RETRIES[..], &["retriable-status-codes"], &route.destination.texts("RetryOn")];
    let (name, typed_config) =
        ("envoy.retry_host_predicates.previous_hosts", PreviousHosts {}.packed());
    RetryPolicy {
        retry_on: conditions.concat().join(","),
        num_retries: count(route.retries.clamp(1, RETRIES_MAX)),
        retry_host_predicate: vec![message!(HostPredicate { name, typed_config })],
        host_selection_retry_max_attempts: HOST_DRAWS_MAX,
        retriable_status_codes: statuses.filter_map(|it| count(it.number(""))).collect(),
    }
}

fn hash_policy(fields: &Value) -> HashPolicy {
    let (name, terminal) = (fields.text("FieldValue"), fields.has("Terminal"));
    match fields.text("Field") {
        "header" => message!(HashPolicy {
            terminal,
            header: message!(HashHeader { header_name: name.to_lowercase() })
        }),
        "query_parameter" => {
            message!(HashPolicy { terminal, query_parameter: message!(HashParameter { name }) })
        }
        "cookie" => {
            let settings = fields.at("CookieConfig");
            let ttl = duration(settings.duration("TTL"))
                .or(settings.has("Session").then(Default::default));
            message!(HashPolicy {
                terminal,
                cookie: message!(HashCookie { name, ttl, path: settings.text("Path") })
            })
        }
        _ => {
            message!(HashPolicy { terminal, connection_properties: HashSource { source_ip: true } })
        }
    }
}
