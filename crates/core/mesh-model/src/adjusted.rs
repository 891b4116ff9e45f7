//! Finds the settings that are out of range, which proxies replace with the nearest usable value.

use crate::codec::{DurationForm, Field, Shape};
use crate::plan::{DURATION_S_MAX, RETRIES_MAX, RING_SIZE_MAX};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Returns a warning for each setting within `root` that proxies cannot apply as written. For
/// example, if a number is out of range, proxies use the nearest allowed value instead.
///
/// Each warning names its setting by a path that starts with `path`.
pub(crate) fn find(root: &dyn Field, path: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    root.visit_fields(path, &mut |field_path, key, field| {
        if let Some(warning) = warning_for(field_path, key.name, field) {
            warnings.push(warning);
        }
    });
    warnings
}

/// Checks one setting, `field`, whose JSON key is `name`. If proxies do not support its value and
/// use a different one, such as the allowed maximum, returns a warning that tells the user so.
fn warning_for(path: &str, name: &str, field: &dyn Field) -> Option<String> {
    let json = || field.encode(DurationForm::Nanos);
    if let Some((min, max)) = bounds(name) {
        let number = json().as_u64()?;
        let used = number.clamp(min, max);
        return (used != number).then(|| format!("{path} is {number}, but proxies use {used}"));
    }
    match name {
        "RingHashConfig" => {
            let sizes = json();
            let min = sizes.get("MinimumRingSize")?.as_u64()?;
            let max = sizes.get("MaximumRingSize")?.as_u64()?;
            (min > max).then(|| format!("{path}.MinimumRingSize is {min}, but proxies use {max}"))
        }
        "TLSMinVersion" => {
            let value = json();
            let version = value.as_str()?;
            let is_too_old = matches!(version, "TLSv1_0" | "TLSv1_1");
            is_too_old.then(|| format!("{path} is {version}, but proxies use TLSv1_2"))
        }
        "CipherSuites" if field.is_set() => Some(format!(
            "{path} is set: the list is ignored, and proxies require TLS 1.3"
        )),
        _ if matches!(field.shape(), Shape::Duration) => {
            let seconds = json().as_i64()? / NANOS_PER_SECOND;
            let is_too_long = seconds > DURATION_S_MAX;
            is_too_long.then(|| format!("{path} is too long, so Envoy uses ten years"))
        }
        _ => None,
    }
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
