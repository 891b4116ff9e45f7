//! Warns about the settings in a plan (the configuration of one proxy) that its xDS client ignores.
//! That client is either Envoy or a gRPC program.
//!
//! Source: gRPC proposals A28 (routes), A42 (ring hash) and A44 (retries).

use std::collections::BTreeSet;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{Balancing, BalancingPolicy, HashField, RetryCondition};
use tribune_mesh_model::plan::{Plan, Route};

/// The largest hash ring that gRPC builds by default.
const RING_SIZE_MAX: u32 = 4096;
/// The most retries that gRPC makes by default.
const RETRIES_MAX: u64 = 4;
/// The retry conditions that gRPC clients support. The first five are gRPC status codes. The last
/// two need no configuration, because gRPC always retries a call that never reached a server.
const RETRY_CONDITIONS: [RetryCondition; 7] = [
    RetryCondition::Cancelled,
    RetryCondition::DeadlineExceeded,
    RetryCondition::Internal,
    RetryCondition::ResourceExhausted,
    RetryCondition::Unavailable,
    RetryCondition::ConnectFailure,
    RetryCondition::RefusedStream,
];

/// Returns a warning about the settings of `plan` that the client ignores, if there are any.
pub fn warning(plan: &Plan, is_grpc: bool) -> Option<String> {
    if is_grpc {
        grpc_warning(plan)
    } else {
        envoy_warning(plan)
    }
}

fn envoy_warning(plan: &Plan) -> Option<String> {
    if plan.limits.is_default() {
        return None;
    }
    let text =
        "Envoy ignores the settings of the built-in proxy's connections, such as max_streams";
    Some(text.to_owned())
}

fn grpc_warning(plan: &Plan) -> Option<String> {
    let mut ignored = IgnoredSettings::default();
    for route in &plan.direct.as_ref()?.routes {
        ignored.check_route(route);
    }
    for target in &plan.targets {
        ignored.check_balancing(&target.balancing);
    }

    if ignored.names.is_empty() {
        return None;
    }
    let names: Vec<String> = ignored.names.into_iter().collect();
    Some(format!(
        "a gRPC client ignores these settings: {}",
        names.join(", ")
    ))
}

/// Collects the settings that are in use, but that a gRPC client ignores.
#[derive(Default)]
struct IgnoredSettings {
    names: BTreeSet<String>,
}

impl IgnoredSettings {
    fn check_route(&mut self, route: &Route) {
        self.add_if(
            route.condition.parameters.is_set(),
            "routes with QueryParam",
        );
        let changes_headers = route.splits.iter().any(|split| !split.headers.is_empty());
        self.add_if(changes_headers, "changes of headers");
        self.add_if(route.retries > RETRIES_MAX, "NumRetries above 4");

        let destination = &route.destination;
        self.add_if(destination.prefix_rewrite.is_set(), "PrefixRewrite");
        self.add_if(destination.idle_timeout.is_set(), "IdleTimeout");
        self.add_if(
            destination.retry_on_status_codes.is_set(),
            "RetryOnStatusCodes",
        );
        for condition in &destination.retry_on {
            let is_unsupported = RETRY_CONDITIONS
                .iter()
                .all(|supported| condition != supported);
            self.add_if(is_unsupported, &format!("RetryOn {condition}"));
        }
    }

    fn check_balancing(&mut self, balancing: &Balancing) {
        let policy = &balancing.policy;
        let is_unsupported =
            *policy == BalancingPolicy::LeastRequest || *policy == BalancingPolicy::Random;
        self.add_if(is_unsupported, &format!("the policy {policy}"));

        if let Some(ring_sizes) = &balancing.ring_hash {
            self.add_if(
                ring_sizes.minimum > RING_SIZE_MAX,
                "MinimumRingSize above 4096",
            );
        }

        for hash in &balancing.hash_policies {
            let name = hash.field_value.to_lowercase();
            // gRPC hashes only text headers. The name of a binary header ends in `-bin`.
            let is_text_header = hash.field == HashField::Header && !name.ends_with("-bin");
            self.add_if(
                hash.field.is_set() && !is_text_header,
                &format!("the hash of the {} {name}", hash.field),
            );
        }
    }

    fn add_if(&mut self, is_used: bool, name: &str) {
        if is_used {
            self.names.insert(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_mesh_model::codec::decode_checked;
    use tribune_mesh_model::plan::{DirectRoutes, Target};

    use super::*;

    #[test]
    fn only_what_grpc_cannot_do_is_named() {
        let hashes = json!([{ "SourceIP": true }, { "Field": "cookie", "FieldValue": "user" }]);
        let balancing = json!({ "Policy": "ring_hash", "HashPolicies": hashes });
        let destination = json!({ "RetryOn": ["unavailable", "5xx"], "RequestTimeout": "1s" });
        let routes = vec![Route {
            destination: decode_checked(&destination),
            ..Route::default()
        }];
        let plan = Plan {
            direct: Some(DirectRoutes {
                routes,
                own_targets: vec![0],
            }),
            targets: vec![Target {
                balancing: decode_checked(&balancing),
                ..Target::default()
            }],
            ..Plan::default()
        };
        let expected =
            "a gRPC client ignores these settings: RetryOn 5xx, the hash of the cookie user";
        assert_eq!(
            [warning(&plan, true), warning(&plan, false)],
            [Some(expected.into()), None]
        );
    }
}
