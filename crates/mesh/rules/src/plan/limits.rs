//! Reads the settings of a proxy's connections from its `Config`. They have the names of a load
//! balancer's, with times in milliseconds.

use std::time::Duration;

use serde_json::Value;
use tribune_balancer::limits::{LimitError, Limits, parse_network};

use super::Plan;
use crate::Fields;

const TRUSTED_PROXIES: &str = "trusted_proxies";

pub(crate) fn is_setting(name: &str) -> bool {
    name == TRUSTED_PROXIES
        || Limits::count_names().any(|known| known == name)
        || Limits::time_names().any(|known| name.strip_suffix("_ms") == Some(known))
}

/// A value that cannot be used leaves the default, and a warning.
pub(crate) fn read(config: &Value, plan: &mut Plan) {
    let mut problems = Vec::new();
    for (name, value) in config.pairs("").into_iter().filter(|(name, _)| is_setting(name)) {
        if name == TRUSTED_PROXIES {
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                match parse_network(&as_text(item)) {
                    Ok(network) => plan.trusted_proxies.push(network),
                    Err(why) => problems.push(format!("{name}: {why}")),
                }
            }
            continue;
        }
        // HCL and Go's JSON may write a whole number with a point.
        let number = as_text(value);
        let number = number.strip_suffix(".0").unwrap_or(&number).parse().ok();
        let set = match name.strip_suffix("_ms") {
            Some(name) => plan.limits.set_time(name, number.map(Duration::from_millis)),
            None => plan.limits.set_count(name, number),
        };
        problems.extend(set.err().map(|why| match why {
            LimitError::Time => format!("{name} = {value} must be a number of milliseconds"),
            why => format!("{name} = {value} {why}"),
        }));
    }
    plan.warnings.extend(problems.iter().map(|why| format!("a setting is ignored: {why}")));
}

fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::Update;

    #[test]
    fn each_value_is_used_or_named() {
        let config = json!({
            "idle_timeout_ms": "1500", "max_streams": 7.0, "send_timeout_ms": "1s",
            "max_connections": 0, "trusted_proxies": ["10.0.0.0/8", "edge"],
        });
        let mut plan = Plan::default();
        read(&config, &mut plan);
        let idle_timeout = Duration::from_millis(1500);
        assert_eq!(plan.limits, Limits { idle_timeout, max_streams: 7, ..Limits::default() });
        assert_eq!(plan.trusted_proxies, ["10.0.0.0/8".parse().unwrap()]);
        for (warning, name) in plan.warnings.iter().zip(["send_timeout", "max_connections", "edge"])
        {
            assert!(warning.contains(name), "{warning}");
        }
        assert_eq!(plan.warnings.len(), 3);
    }

    /// It refuses a field that it does not know, and would then miss new intentions too.
    #[test]
    fn a_proxy_of_an_earlier_version_gets_none_of_these_settings() {
        let mut plan = Plan::default();
        read(&json!({ "handshake_timeout_ms": 5000, "trusted_proxies": "::1" }), &mut plan);
        plan.adapt_to(1);
        let line = Update::Plan(plan.into()).to_line();
        assert!(!line.contains(r#""limits""#) && !line.contains(r#""trusted_proxies""#), "{line}");
        assert!(line.contains("upgrade") && Update::from_line(line.as_bytes()).is_ok());
    }
}
