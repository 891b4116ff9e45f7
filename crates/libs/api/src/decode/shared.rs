//! Decoders and encoders of the large types that several crates read or write.
//!
//! A generic function is compiled in the crate that first uses it, and only crates that depend on
//! that one can reuse the result. These functions are not generic, so the code for their types, and
//! for all types inside them, is compiled here once.

use serde_json::Value;

use super::{DecodeError, Unknown, from_value};
use crate::acl::{Policy, Token};
use crate::catalog::CatalogRegistration;
use crate::health::CheckServiceNode;

/// Decodes a registration by Go's rules.
///
/// # Errors
/// Fails in the same cases as [`from_value`].
pub fn registration_from_value(
    value: Value,
    unknown: Unknown,
) -> Result<CatalogRegistration, DecodeError> {
    from_value(value, unknown)
}

/// Decodes a token by Go's rules.
///
/// # Errors
/// Fails in the same cases as [`from_value`].
pub fn token_from_value(value: Value, unknown: Unknown) -> Result<Token, DecodeError> {
    from_value(value, unknown)
}

/// Decodes a policy by Go's rules.
///
/// # Errors
/// Fails in the same cases as [`from_value`].
pub fn policy_from_value(value: Value, unknown: Unknown) -> Result<Policy, DecodeError> {
    from_value(value, unknown)
}

/// Reads the rows in a response of `health/service`. `null` is an empty list.
///
/// # Errors
/// Fails if the bytes are not a JSON list of such rows.
pub fn health_rows_from_json(json: &[u8]) -> serde_json::Result<Vec<CheckServiceNode>> {
    serde_json::from_slice(json).map(Option::unwrap_or_default)
}

/// Encodes rows as JSON that [`health_rows_from_json`] can read. Unlike Go's encoder, this does not
/// escape characters such as `<`, `>` and `&`.
///
/// # Errors
/// Fails in the same cases as [`serde_json::to_string`].
pub fn health_rows_to_json(rows: &[CheckServiceNode]) -> serde_json::Result<String> {
    serde_json::to_string(rows)
}
