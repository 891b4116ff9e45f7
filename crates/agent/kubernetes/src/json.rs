//! Decodes JSON from programs that are written in Go, and so send `null` for an empty list or map.

use serde::de::DeserializeOwned;
use tribune_api::decode::{self, Unknown};

use crate::error::ResponseError;

/// Decodes JSON. A null or missing field gets its default value, and an unknown field is ignored.
pub(crate) fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, ResponseError> {
    let tree = serde_json::from_slice(bytes)?;
    Ok(decode::from_value(tree, Unknown::Ignore)?)
}
