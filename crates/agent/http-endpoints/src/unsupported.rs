//! Routes that always give the same response.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::messages;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;

/// Answers `/v1/operator/utilization` with an error saying that it requires Consul Enterprise, as
/// Consul's free edition does.
///
/// Source: Consul's responses, as recorded in transcripts/status/paths.txt.
pub async fn utilization(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(
        StatusCode::NOT_FOUND,
        messages::UTILIZATION_ENTERPRISE,
    ))
}

/// Serves `/robots.txt`, the rules for web crawlers.
pub async fn robots(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::text(StatusCode::OK, messages::ROBOTS))
}
