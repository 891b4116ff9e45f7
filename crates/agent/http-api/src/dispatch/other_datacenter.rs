//! Decides which requests go to another datacenter because of their `dc` parameter. The usual
//! handler serves such a request, but talks to that datacenter's servers.
//!
//! Invariant: a route that is not listed here ignores `dc`, or refuses another datacenter.

use crate::route::Route;
use crate::{Api, Call, HttpError, options};

/// Returns the other datacenter whose servers must serve this request, if there is one.
pub(super) fn datacenter(api: &Api, route: &Route, call: &Call) -> Option<String> {
    let name = options::datacenter(&call.params, &api.config)?;
    let is_under_any = |paths: &[&str]| paths.iter().any(|path| route.pattern.starts_with(path));
    let is_forwarded = is_under_any(FORWARDED) && !is_under_any(NOT_FORWARDED);
    is_forwarded.then_some(name)
}

/// Prepares a request that is addressed to another datacenter. If the route reports that
/// datacenter's Raft leader or term, this fetches their current values first.
pub(super) async fn prepare(api: &Api, route: &Route) -> Result<(), HttpError> {
    let is_under = |path: &str| route.pattern.starts_with(path);
    let reads_status = is_under("/v1/status/") || is_under("/v1/operator/");
    // `refresh_status` fails if the other datacenter is down. Skip it for `/v1/status/problems`,
    // which must report that outage instead of failing.
    if reads_status && !is_under("/v1/status/problems") {
        api.cluster.refresh_status().await?;
    }
    Ok(())
}

/// The prefixes of the routes that can be served for another datacenter, because they need only its
/// servers.
const FORWARDED: &[&str] = &[
    "/v1/acl/",
    "/v1/agent/why/",
    "/v1/catalog/",
    "/v1/config",
    "/v1/connect/",
    "/v1/coordinate/",
    "/v1/discovery-chain/",
    "/v1/dry-run/",
    "/v1/event/fire/",
    "/v1/exported-services",
    "/v1/feed",
    "/v1/health/",
    "/v1/internal/ui/",
    "/v1/kv",
    "/v1/list/",
    "/v1/operator/",
    "/v1/query",
    "/v1/session/",
    "/v1/snapshot",
    "/v1/status/",
    "/v1/txn",
];

/// The exceptions to `FORWARDED`: the `dc` parameter does not send these routes to another
/// datacenter. Catalog registrations and deregistrations can still go there, but their handlers
/// take the datacenter from the request body.
const NOT_FORWARDED: &[&str] = &[
    "/v1/acl/usage",
    "/v1/catalog/datacenters",
    "/v1/catalog/deregister",
    "/v1/catalog/register",
    "/v1/coordinate/datacenters",
    "/v1/list/known-services",
    "/v1/operator/certificates",
    "/v1/operator/datacenters",
    "/v1/operator/keyring",
    "/v1/status/connection",
    "/v1/status/ready",
];
