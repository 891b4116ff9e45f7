//! What a plan asks for that its client does not do.
//!
//! Source: gRPC proposals A28 (routes), A42 (ring hash) and A44 (retries).

use std::collections::BTreeSet;

use tribune_mesh::Fields;
use tribune_mesh::plan::Plan;

/// gRPC makes no larger ring, and no more retries, by default.
const RING_SIZE_MAX: u64 = 4096;
const RETRIES_MAX: u64 = 4;
/// gRPC retries on its own codes, and by itself if no instance has seen a call.
const RETRY_CONDITIONS: [&str; 7] = [
    "cancelled",
    "deadline-exceeded",
    "internal",
    "resource-exhausted",
    "unavailable",
    "connect-failure",
    "refused-stream",
];

pub fn warning(plan: &Plan, is_grpc: bool) -> Option<String> {
    if !is_grpc {
        let text =
            "Envoy ignores the settings of the built-in proxy's connections, such as max_streams";
        return (!plan.limits.is_default()).then(|| text.to_owned());
    }
    let mut ignored = BTreeSet::new();
    let mut add = |is_used: bool, name: &str| ignored.extend(is_used.then(|| name.to_owned()));
    for route in &plan.direct.as_ref()?.routes {
        let (condition, to) = (&route.condition, &route.destination);
        add(condition.has("QueryParam"), "routes with QueryParam");
        add(route.splits.iter().any(|split| !split.headers.is_empty()), "changes of headers");
        add(route.retries > RETRIES_MAX, "NumRetries above 4");
        for name in ["PrefixRewrite", "IdleTimeout", "RetryOnStatusCodes"] {
            add(to.has(name), name);
        }
        for name in to.texts("RetryOn") {
            add(!RETRY_CONDITIONS.contains(&name), &format!("RetryOn {name}"));
        }
    }
    for balancing in plan.targets.iter().map(|target| &target.balancing) {
        let policy = balancing.text("Policy");
        add(["least_request", "random"].contains(&policy), &format!("the policy {policy}"));
        let ring_size = balancing.number("RingHashConfig.MinimumRingSize");
        add(ring_size > RING_SIZE_MAX, "MinimumRingSize above 4096");
        for hash in balancing.list("HashPolicies") {
            let (field, name) = (hash.text("Field"), hash.text("FieldValue").to_lowercase());
            let is_seen = field.is_empty() || field == "header" && !name.ends_with("-bin");
            add(!is_seen, &format!("the hash of the {field} {name}"));
        }
    }
    let names = Vec::from_iter(ignored).join(", ");
    (!names.is_empty()).then(|| format!("a gRPC client ignores these settings: {names}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_mesh::plan::{Direct, Route, Target};

    use super::*;

    #[test]
    fn only_what_grpc_cannot_do_is_named() {
        let hashes = json!([{ "SourceIP": true }, { "Field": "cookie", "FieldValue": "user" }]);
        let balancing = json!({ "Policy": "ring_hash", "HashPolicies": hashes });
        let destination = json!({ "RetryOn": ["unavailable", "5xx"], "RequestTimeout": "1s" });
        let routes = vec![Route { destination, ..Route::default() }];
        let plan = Plan {
            direct: Some(Direct { routes, own_targets: vec![0] }),
            targets: vec![Target { balancing, ..Target::default() }],
            ..Plan::default()
        };
        let expected =
            "a gRPC client ignores these settings: RetryOn 5xx, the hash of the cookie user";
        assert_eq!([warning(&plan, true), warning(&plan, false)], [Some(expected.into()), None]);
    }
}
