//! The settings that proxies replace with the nearest value that they can use.

use crate::codec::{DurationForm, Field, Shape};
use crate::plan::{DURATION_S_MAX, RETRIES_MAX, RING_SIZE_MAX};

/// Says for each such field within `root` which value counts. Their paths begin with `path`.
pub(crate) fn find(root: &dyn Field, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    root.visit_fields(path, &mut |path, key, field| {
        let given = || field.encode(DurationForm::Nanos);
        if let Some((least, most)) = bounds(key.name) {
            let number = given()
                .as_u64()
                .filter(|number| !(least..=most).contains(number));
            found.extend(number.map(|number| {
                format!(
                    "{path} is {number}, but proxies use {}",
                    number.clamp(least, most)
                )
            }));
        } else if key.name == "RingHashConfig" {
            let sizes = given();
            let size = |name| sizes.get(name)?.as_u64();
            if let (Some(least), Some(most)) = (size("MinimumRingSize"), size("MaximumRingSize"))
                && least > most
            {
                found.push(format!(
                    "{path}.MinimumRingSize is {least}, but proxies use {most}"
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

/// The least and the most that a field with this key can be, if it is not zero.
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
