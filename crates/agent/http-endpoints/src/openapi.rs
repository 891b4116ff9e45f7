//! Serves the OpenAPI document. The test `reference` generates it from the files in `openapi/`.

use std::sync::Arc;

use bytes::Bytes;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;

/// The document is sent straight from the program's file, without being parsed or copied. It
/// therefore takes no memory until somebody requests it.
static DOCUMENT: &[u8] = include_bytes!("../../../../docs/reference/openapi.json");

/// Serves `/v1/openapi.json`.
pub async fn document(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::encoded(Bytes::from_static(DOCUMENT)))
}
