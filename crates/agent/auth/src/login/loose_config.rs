//! Decodes the `Config` of an auth method as loosely as Consul does: a single value is accepted for
//! a list, a number for a string, and so on. The stored JSON stays as the operator wrote it.
//!
//! Invariant: a value that cannot be converted is left alone, so that the decoder reports it.
//! Source: Consul 1.8.7, observed. That version has no boolean fields, so booleans are converted
//! by analogy with the other scalars.

use serde_json::{Map, Value};
use tribune_api::decode::parse::parse;
use tribune_api::decode::{DecodeError, Unknown, from_value};

use super::method::MethodConfig;

type Conversion = fn(Value) -> Value;

/// The conversion for each field of the `Config` that is not a string.
const CONVERSIONS: &[(&str, Conversion)] = &[
    ("JWTValidationPubKeys", list),
    ("JWTSupportedAlgs", list),
    ("BoundAudiences", list),
    ("OIDCScopes", list),
    ("OIDCACRValues", list),
    ("AllowedRedirectURIs", list),
    ("OIDCPostLogoutRedirectURIs", list),
    ("ClaimMappings", map),
    ("ListClaimMappings", map),
    ("ExpirationLeeway", duration),
    ("NotBeforeLeeway", duration),
    ("ClockSkewLeeway", duration),
    ("OIDCClientUsePKCE", boolean),
    ("VerboseOIDCLogging", boolean),
];

pub(super) fn decode(json: &str) -> Result<MethodConfig, DecodeError> {
    let mut config = parse(json.as_bytes())?;
    if let Some(fields) = config.as_object_mut() {
        for (name, value) in fields {
            let convert = conversion_for(name);
            *value = convert(value.take());
        }
    }
    from_value(config, Unknown::Refuse)
}

/// Returns the conversion for the field `name`. A field that `CONVERSIONS` omits is a string.
fn conversion_for(name: &str) -> Conversion {
    for (field, conversion) in CONVERSIONS {
        if field.eq_ignore_ascii_case(name) {
            return *conversion;
        }
    }
    string
}

/// Converts a number or a boolean to a string. A boolean becomes "1" or "0".
fn string(value: Value) -> Value {
    match value {
        Value::Bool(is_set) => u8::from(is_set).to_string().into(),
        Value::Number(number) => number.to_string().into(),
        other => other,
    }
}

/// Converts a value to a list. A string becomes one element, even if it is empty or has commas.
fn list(value: Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Object(fields) if fields.is_empty() => Value::Null,
        Value::Array(items) => items.into_iter().map(string).collect(),
        one => Value::Array(vec![string(one)]),
    }
}

/// Converts a value to a map. A list of maps is merged, because HCL turns a block into such a list.
fn map(value: Value) -> Value {
    let parts = match value {
        Value::Object(_) => vec![value],
        Value::Array(parts) if parts.iter().all(Value::is_object) => parts,
        other => return other,
    };
    let mut merged = Map::new();
    for part in parts {
        let Value::Object(entries) = part else {
            continue;
        };
        merged.extend(
            entries
                .into_iter()
                .map(|(name, value)| (name, string(value))),
        );
    }
    merged.into()
}

/// Converts a value to a duration. A number means nanoseconds, even if it is given as a string.
fn duration(value: Value) -> Value {
    let nanos = match &value {
        Value::Bool(is_set) => Some(i64::from(*is_set)),
        // Going through a string drops the fraction, and fails if the number exceeds an `i64`.
        Value::Number(number) => number
            .as_f64()
            .and_then(|nanos| nanos.trunc().to_string().parse().ok()),
        Value::String(text) => match text.strip_prefix("0x") {
            Some(digits) => i64::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        },
        _ => None,
    };
    nanos.map_or(value, Value::from)
}

/// Converts a value to a boolean. It accepts the same spellings as Go's `strconv.ParseBool`.
fn boolean(value: Value) -> Value {
    match string(value.clone()).as_str() {
        Some("1" | "t" | "T" | "true" | "True" | "TRUE") => true.into(),
        Some("0" | "f" | "F" | "false" | "False" | "FALSE") => false.into(),
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_string_stands_for_any_list() {
        let json = json!({
            "JWTValidationPubKeys": "a,b", "jwtsupportedalgs": "a,b", "BoundAudiences": "a,b",
            "OIDCScopes": "a,b", "OIDCACRValues": "a,b", "AllowedRedirectURIs": "a,b",
            "OIDCPostLogoutRedirectURIs": "a,b",
        });
        let config = decode(&json.to_string()).unwrap();
        for list in [
            config.public_keys,
            config.algorithms,
            config.bound_audiences,
            config.scopes,
            config.acr_values,
            config.redirect_uris,
            config.logout_redirect_uris,
        ] {
            assert_eq!(list, ["a,b"]);
        }
    }

    #[test]
    fn scalars_and_lists_of_maps_are_converted() {
        let json = json!({
            "BoundAudiences": [5, true, 1.5], "OIDCScopes": {}, "OIDCClientID": 12,
            "ClaimMappings": [{ "a": "b" }, { "c": 1 }], "ListClaimMappings": [],
            "ExpirationLeeway": "60", "NotBeforeLeeway": 1.5, "ClockSkewLeeway": "1s",
            "OIDCClientUsePKCE": "false", "VerboseOIDCLogging": 1,
        });
        let config = decode(&json.to_string()).unwrap();
        assert_eq!(config.bound_audiences, ["5", "1", "1.5"]);
        assert!(config.scopes.is_empty() && config.list_claim_mappings.is_empty());
        assert_eq!(config.client_id, "12");
        assert_eq!(json!(config.claim_mappings), json!({ "a": "b", "c": "1" }));
        let leeways = [
            config.expiration_leeway,
            config.not_before_leeway,
            config.clock_skew_leeway,
        ];
        assert_eq!(leeways.map(|leeway| leeway.0), [60, 1, 1_000_000_000]);
        assert_eq!((config.uses_pkce, config.logs_claims), (Some(false), true));
    }

    #[test]
    fn an_error_names_what_cannot_be_converted() {
        for (field, value) in [
            ("BoundAudiences", json!({ "a": "b" })),
            ("BoundAudiences", json!([["a"]])),
            ("BoundIssuer", json!(["a"])),
            ("ClaimMappings", json!(["a"])),
            ("VerboseOIDCLogging", json!("yes")),
            ("bound_issuer", json!("a")),
        ] {
            let error = decode(&json!({ field: value }).to_string())
                .err()
                .unwrap()
                .to_string();
            assert!(error.contains(field), "{error}");
        }
    }
}
