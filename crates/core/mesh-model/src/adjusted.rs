//! Finds the settings that are out of range, which proxies replace with the nearest usable value.

use crate::codec::{DurationForm, Field, Shape};
use crate::plan::{DURATION_S_MAX, RETRIES_MAX, RING_SIZE_MAX};

/// Returns a warning for each field within `root` whose value proxies replace with another one.
/// `path` is the prefix of the field paths in the warnings.
pub(crate) fn find(root: &dyn Field, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    root.visit_fields(path, &mut |path, key, field| {
        let given = || field.encode(DurationForm::Nanos);
        if let Some((min, max)) = bounds(key.name) {
            if let Some(number) = given().as_u64()
                && !(min..=max).contains(&number)
            {
                let used = number.clamp(min, max);
                found.push(format!("{path} is {number}, but proxies use {used}"));
            }
        } else if key.name == "RingHashConfig" {
            let sizes = given();
            let size = |name| sizes.get(name)?.as_u64();
            if let (Some(min), Some(max)) = (size("MinimumRingSize"), size("MaximumRingSize"))
                && min > max
            {
                found.push(format!(
                    "{path}.MinimumRingSize is {min}, but proxies use {max}"
                ));
            }
        } else if key.name == "TLSMinVersion" {
            if let Some(version @ ("TLSv1_0" | "TLSv1_1")) = given().as_str() {
                found.push(format!("{path} is {version}, but proxies use TLSv1_2"));
            }
        } else if key.name == "CipherSuites" && field.is_set() {
            found.push(format!(
                "{path} is set: the list is ignored, and proxies require TLS 1.3"
            ));
        } else if matches!(field.shape(), Shape::Duration)
            && given()
                .as_i64()
                .is_some_and(|nanos| nanos / 1_000_000_000 > DURATION_S_MAX)
        {
            found.push(format!("{path} is too long, so Envoy uses ten years"));
        }
    });
    found
}

/// Returns the minimum and the maximum for the field with this key. Zero means that the field is
/// not set, and is always allowed.
fn bounds(key: &str) -> Option<(u64, u64)> {
    Some(match key {
        "NumRetries" => (1, RETRIES_MAX),
        "MinimumRingSize" | "MaximumRingSize" => (1, RING_SIZE_MAX),
        "ChoiceCount" => (2, u64::MAX),
        "MaxEjectionPercent" | "EnforcingConsecutive5xx" | "EnforcingConsecutiveGatewayFailure" => {
            (1, 100)
        }
        "MaxConnections" | "MaxPendingRequests" | "MaxConcurrentRequests" => (1, u32::MAX.into()),
        _ => return None,
    })
}
