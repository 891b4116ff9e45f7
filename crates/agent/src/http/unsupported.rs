//! Routes of features that are disabled or do not exist yet. They always return an error.
//! Invariant: a known route returns 404 only if Consul's does.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::messages;

use super::{Api, Call, HttpError, Reply};

/// All ACL routes: ACLs are disabled.
///
/// Source: transcripts/status/paths.txt.
pub async fn acl_off(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(StatusCode::UNAUTHORIZED, messages::ACL_DISABLED))
}

/// Source: transcripts/status/paths.txt.
pub async fn utilization(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(StatusCode::NOT_FOUND, messages::UTILIZATION_ENTERPRISE))
}

/// The rules for crawlers.
pub async fn robots(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::text(StatusCode::OK, messages::ROBOTS))
}
