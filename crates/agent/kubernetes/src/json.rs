//! Decodes JSON from programs that are written in Go, and so send `null` for an empty list or map.

use serde::de::DeserializeOwned;
use tribune_api::decode::{self, Unknown};

use crate::error::ResponseError;

/// A field that is null or missing has its default, and an unknown field is ignored.
pub(crate) fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, ResponseError> {
    Ok(decode::from_value(
        serde_json::from_slice(bytes)?,
        Unknown::Ignore,
    )?)
}
