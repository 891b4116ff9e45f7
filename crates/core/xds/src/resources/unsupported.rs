//! Warns about the settings in a plan that its xDS client ignores.
//!
//! Source: gRPC proposals A28 (routes), A42 (ring hash) and A44 (retries).

use std::collections::BTreeSet;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{BalancingPolicy, HashField, RetryCondition};
use tribune_mesh_model::plan::Plan;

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

pub fn warning(plan: &Plan, is_grpc: bool) -> Option<String> {
    if !is_grpc {
        if plan.limits.is_default() {
            return None;
        }
        let text =
            "Envoy ignores the settings of the built-in proxy's connections, such as max_streams";
        return Some(text.to_owned());
    }

    let mut ignored = BTreeSet::new();
    let mut add = |is_used: bool, name: &str| {
        if is_used {
            ignored.insert(name.to_owned());
        }
    };
    for route in &plan.direct.as_ref()?.routes {
        let to = &route.destination;
        add(
            route.condition.parameters.is_set(),
            "routes with QueryParam",
        );
        add(
            route.splits.iter().any(|split| !split.headers.is_empty()),
            "changes of headers",
        );
        add(route.retries > RETRIES_MAX, "NumRetries above 4");
        add(to.prefix_rewrite.is_set(), "PrefixRewrite");
        add(to.idle_timeout.is_set(), "IdleTimeout");
        add(to.retry_on_status_codes.is_set(), "RetryOnStatusCodes");
        for condition in &to.retry_on {
            add(
                RETRY_CONDITIONS.iter().all(|obeyed| condition != obeyed),
                &format!("RetryOn {condition}"),
            );
        }
    }
    for balancing in plan.targets.iter().map(|target| &target.balancing) {
        let policy = &balancing.policy;
        let is_missing =
            *policy == BalancingPolicy::LeastRequest || *policy == BalancingPolicy::Random;
        add(is_missing, &format!("the policy {policy}"));
        let ring_size = balancing
            .ring_hash
            .as_ref()
            .map_or(0, |sizes| sizes.minimum);
        add(ring_size > RING_SIZE_MAX, "MinimumRingSize above 4096");
        for hash in &balancing.hash_policies {
            let name = hash.field_value.to_lowercase();
            let is_header = hash.field == HashField::Header && !name.ends_with("-bin");
            add(
                hash.field.is_set() && !is_header,
                &format!("the hash of the {} {name}", hash.field),
            );
        }
    }

    if ignored.is_empty() {
        return None;
    }
    let names: Vec<String> = ignored.into_iter().collect();
    Some(format!(
        "a gRPC client ignores these settings: {}",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_mesh_model::codec::decode_checked;
    use tribune_mesh_model::plan::{DirectRoutes, Route, Target};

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
