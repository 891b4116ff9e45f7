//! `/v1/health/`: service instances with their checks, and lists of checks. The `state` crate
//! decides which instances are passing.
//! Invariant: responses that a Consul agent would take from its streaming cache carry the header
//! `X-Consul-Query-Backend: streaming`.

use std::sync::Arc;

use tribune_api::flags::parse_bool;
use tribune_api::messages;
use tribune_http_api::api::fragments::Piece;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_state::catalog::{Catalog, CheckRow, ServiceRead};
use tribune_state::filter::{CHECK, INSTANCE};
use tribune_state::query::{self, TypedQuery};
use tribune_state::{NodeName, ServiceName};

use crate::catalog::{HEALTH_SLOT, Read, ReadSpec, service_read};

// Which of the parameters `filter`, `node-meta` and `near` each kind of route supports.
const INSTANCES: ReadSpec = ReadSpec {
    filter: Some(&INSTANCE),
    node_meta: true,
    near: true,
};
const CHECKS: ReadSpec = ReadSpec {
    filter: Some(&CHECK),
    node_meta: true,
    near: true,
};
const NODE_CHECKS: ReadSpec = ReadSpec {
    filter: Some(&CHECK),
    node_meta: false,
    near: false,
};

/// Lists the instances of a service, with their checks.
pub async fn service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let connect = false;
    instances(&api, &call, connect).await
}

/// Handles `/v1/health/connect/`, which lists the endpoints that accept mesh connections for a
/// service, with their checks. These are the service's proxies, and any of its own instances that
/// support the mesh natively.
pub async fn connect(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let connect = true;
    instances(&api, &call, connect).await
}

async fn instances(api: &Arc<Api>, call: &Call, connect: bool) -> Result<Reply, HttpError> {
    let wanted = wanted_instances(call, connect)?;
    let has_sameness_group = !call.params.get("sg").is_empty();
    if has_sameness_group {
        return Err(HttpError::rejected(messages::SAMENESS_GROUPS_ENTERPRISE));
    }
    // On this endpoint, Consul reports an invalid filter without the query metadata headers, such
    // as `X-Consul-Index`. Omit them too.
    let read = Read::begin(api, call, query::instances(wanted), INSTANCES);
    let mut read = read.map_err(|error| HttpError {
        has_meta: false,
        ..error
    })?;
    let bypasses_streaming = call.params.has("near") || call.params.has("merge-central-config");
    let is_cached_or_blocking = read.options.cached || read.options.read.wait.is_some();
    read.is_streamed = !bypasses_streaming && is_cached_or_blocking;
    read.from_agent_view()
        .list(HEALTH_SLOT, Piece::Health)
        .await
}

/// Parses which instances a request asks for. `connect` selects the service's mesh endpoints.
fn wanted_instances(call: &Call, connect: bool) -> Result<ServiceRead, HttpError> {
    let mut wanted = service_read(call, connect)?;
    wanted.passing = match call.params.find("passing") {
        None => false,
        Some("") => true,
        Some(text) => parse_bool(text).ok_or_else(|| HttpError::bad(messages::INVALID_PASSING))?,
    };
    Ok(wanted)
}

/// The ingress gateways of a service.
pub async fn ingress(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let connect = false;
    let wanted = wanted_instances(&call, connect)?;
    Read::begin(&api, &call, query::ingress(wanted), INSTANCES)?
        .list(HEALTH_SLOT, Piece::Health)
        .await
}

/// Lists the checks of a node.
pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.rest_or(messages::MISSING_NODE_NAME)?;
    checks(
        &api,
        &call,
        query::node_checks(NodeName::from(name)),
        NODE_CHECKS,
    )
    .await
}

/// Lists the checks of a service.
pub async fn checks_of(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.rest_or(messages::MISSING_SERVICE_NAME)?;
    checks(
        &api,
        &call,
        query::service_checks(ServiceName::from(name)),
        CHECKS,
    )
    .await
}

/// Lists the checks that have a given status, such as `critical`.
pub async fn state(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let state = call.rest_or(messages::MISSING_CHECK_STATE)?;
    checks(&api, &call, query::checks_in(state), CHECKS).await
}

async fn checks(
    api: &Arc<Api>,
    call: &Call,
    checks_query: TypedQuery<Vec<Arc<CheckRow>>, Catalog>,
    spec: ReadSpec,
) -> Result<Reply, HttpError> {
    Read::begin(api, call, checks_query, spec)?
        .list(HEALTH_SLOT, Piece::Check)
        .await
}
