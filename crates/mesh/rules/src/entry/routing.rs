//! Checks a resolver, a splitter or a router by itself.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_state::filter::{Filter, INSTANCE};

use super::validate::NO_SAMENESS;
use crate::fields::or;
use crate::request::RequestMatch;
use crate::{Fields, WILDCARD, require};

pub(super) fn resolver(entry: &Value) -> Result<(), String> {
    for (name, subset) in entry.pairs("Subsets") {
        let is_label = name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        require!(
            is_label && (1..=63).contains(&name.len()) && name.trim_matches('-') == name,
            "Subset {name:?} is invalid: must be 63 characters or fewer, begin or end with lower \
             case alphanumeric characters, and contain lower case alphanumeric characters or '-' \
             in between"
        );
        if subset.has("Filter")
            && let Err(why) = Filter::new(subset.text("Filter"), &INSTANCE)
        {
            return Err(format!("Filter for subset {name:?} is not a valid expression: {why}"));
        }
    }
    let (default, is_subset) =
        (entry.text("DefaultSubset"), |name| entry.at("Subsets").get(name).is_some());
    require!(
        default.is_empty() || is_subset(default),
        "DefaultSubset {default:?} is not a valid subset"
    );
    require!(entry.at("Redirect").is_null() || entry.has("Redirect"), "Redirect is empty");
    require!(
        !entry.has("Redirect") || !entry.has("Failover"),
        "Redirect and Failover cannot both be set"
    );
    require!(!entry.has("Redirect.SamenessGroup"), "{NO_SAMENESS}");
    for (name, to) in entry.pairs("Failover") {
        require!(name == WILDCARD || is_subset(name), "Bad Failover[{name:?}]: not a valid subset");
        require!(
            to.has(""),
            "Bad Failover[{name:?}]: one of Service, ServiceSubset, Namespace, Targets, \
             SamenessGroup, or Datacenters is required"
        );
        require!(!to.has("SamenessGroup"), "{NO_SAMENESS}");
        require!(
            !to.has("Targets") || count(to, &["Service", "ServiceSubset", "Datacenters"]) == 0,
            "Bad Failover[{name:?}]: Targets excludes Service, ServiceSubset and Datacenters"
        );
    }
    for name in ["ConnectTimeout", "RequestTimeout"] {
        require!(entry.duration(name).0 >= 0, "Bad {name} '{}', must be >= 0", entry.text(name));
    }
    load_balancer(entry.at("LoadBalancer"))
}

fn load_balancer(settings: &Value) -> Result<(), String> {
    let policy = settings.text("Policy");
    let is_hash = ["ring_hash", "maglev"].contains(&policy);
    require!(
        is_hash || ["", "random", "round_robin", "least_request"].contains(&policy),
        "Bad LoadBalancer policy: {policy:?} is not supported"
    );
    require!(
        is_hash || !settings.has("HashPolicies"),
        "HashPolicies need the Policy ring_hash or maglev"
    );
    for (at, it) in settings.list("HashPolicies").iter().enumerate() {
        let has_field = ["header", "cookie", "query_parameter"].contains(&it.text("Field"))
            && it.has("FieldValue");
        require!(
            has_field != it.has("SourceIP"),
            "HashPolicies[{at}] needs either SourceIP, or a FieldValue with the Field header, \
             cookie or query_parameter"
        );
    }
    Ok(())
}

/// A weight in hundredths of a percent.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
pub(crate) fn share(percent: f64) -> u32 {
    (percent * 100.0).round() as u32
}

pub(super) fn splitter(entry: &Value) -> Result<(), String> {
    require!(entry.has("Splits"), "no splits configured");
    let (mut seen, mut sum) = (BTreeSet::new(), 0_u32);
    for split in entry.list("Splits") {
        let service = or(split.text("Service"), entry.text("Name"));
        let to = format!("service={service:?}, subset={:?}", split.text("ServiceSubset"));
        require!(
            seen.insert(to.clone()),
            "split destination occurs more than once: {to}, namespace=\"\", partition=\"\""
        );
        let weight = split.at("Weight").as_f64().unwrap_or_default();
        require!(weight.is_sign_positive(), "the weight of a split cannot be negative");
        sum = sum.saturating_add(share(weight));
        header_changes(split)?;
    }
    require!(
        sum == share(100.0),
        "the sum of all split weights must be 100, not {:.6}",
        f64::from(sum) / 100.0
    );
    Ok(())
}

pub(super) fn router(entry: &Value) -> Result<(), String> {
    const RETRY_ON: &str = "5xx gateway-error reset connect-failure envoy-ratelimited \
        retriable-4xx refused-stream cancelled deadline-exceeded internal resource-exhausted \
        unavailable";
    for (at, route) in entry.list("Routes").iter().enumerate() {
        let (http, to) = (route.at("Match.HTTP"), route.at("Destination"));
        http_match(http, &format!("Route[{at}]"), ' ')?;
        require!(
            !to.has("PrefixRewrite") || count(http, &["PathExact", "PathPrefix"]) > 0,
            "Route[{at}] PrefixRewrite needs PathExact or PathPrefix"
        );
        for condition in to.texts("RetryOn") {
            require!(
                RETRY_ON.split(' ').any(|it| it == condition),
                "Route[{at}] contains an invalid retry condition: {condition:?}"
            );
        }
        header_changes(to)?;
    }
    Ok(())
}

/// Messages name a field after `place` and `gap`.
pub(super) fn http_match(http: &Value, place: &str, gap: char) -> Result<(), String> {
    const METHODS: &str = "GET HEAD POST PUT PATCH DELETE CONNECT OPTIONS TRACE";
    for name in ["PathExact", "PathPrefix"] {
        let path = or(http.text(name), "/");
        require!(path.starts_with('/'), "{place}{gap}{name} doesn't start with '/': {path:?}");
    }
    require!(
        count(http, &["PathExact", "PathPrefix", "PathRegex"]) <= 1,
        "{place} should only contain at most one of PathExact, PathPrefix, or PathRegex"
    );
    for (list, tests) in [("Header", "Exact, Prefix, Suffix"), ("QueryParam", "Exact")] {
        for (at, it) in http.list(list).iter().enumerate() {
            require!(it.has("Name"), "{place}{gap}{list}[{at}] missing required Name field");
            require!(
                count(it, &["Present", "Exact", "Prefix", "Suffix", "Contains", "Regex"]) == 1,
                "{place}{gap}{list}[{at}] should only contain one of Present, {tests}, or Regex"
            );
        }
    }
    let mut seen = BTreeSet::new();
    for method in http.texts("Methods") {
        require!(
            METHODS.split(' ').any(|it| it == method),
            "{place}{gap}Methods contains an invalid method {method:?}"
        );
        require!(
            seen.insert(method.to_owned()),
            "{place}{gap}Methods contains {method:?} more than once"
        );
    }
    RequestMatch::new(http).map(drop).map_err(|why| format!("{place}: {why}"))
}

pub(super) fn header_changes(owner: &Value) -> Result<(), String> {
    /// A change of these could make two requests out of one.
    const FRAMING: [&str; 4] = ["content-length", "transfer-encoding", "connection", "upgrade"];
    for changes in [owner.at("RequestHeaders"), owner.at("ResponseHeaders")] {
        let removed = changes.texts("Remove").into_iter().map(|name| (name, &Value::Null));
        for (name, value) in
            [changes.pairs("Add"), changes.pairs("Set"), removed.collect()].concat()
        {
            let is_token = name
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&it));
            require!(is_token && !name.is_empty(), "{name:?} is not the name of a header");
            require!(
                !FRAMING.contains(&&*name.to_lowercase()),
                "the header {name} cannot be changed"
            );
            require!(
                !value.text("").contains(char::is_control),
                "the header {name} contains a control character"
            );
        }
    }
    Ok(())
}

fn count(object: &Value, names: &[&str]) -> usize {
    names.iter().filter(|name| object.has(name)).count()
}
