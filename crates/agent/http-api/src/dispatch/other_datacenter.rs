//! Requests for another datacenter. The usual handler serves them, with that datacenter's cluster.
//!
//! Invariant: a route that is not listed here ignores `dc`, or refuses another datacenter.

use crate::route::Route;
use crate::{Api, Call, HttpError, options};

/// The other datacenter that serves this request, if any.
pub(super) fn datacenter(api: &Api, route: &Route, call: &Call) -> Option<String> {
    let is_in = |paths: &[&str]| paths.iter().any(|path| route.pattern.starts_with(path));
    options::datacenter(&call.params, &api.config).filter(|_| is_in(PASSED_ON) && !is_in(AT_HOME))
}

/// The handlers of some routes read the leader and its term from the cluster's status.
pub(super) async fn prepare(api: &Api, route: &Route) -> Result<(), HttpError> {
    let is_in = |path: &&str| route.pattern.starts_with(path);
    // For the list of problems, a datacenter that is down is an answer.
    if ["/v1/status/", "/v1/operator/"].iter().any(is_in) && !is_in(&"/v1/status/problems") {
        api.cluster.refresh_status().await?;
    }
    Ok(())
}

/// The starts of the routes that need nothing but the servers.
const PASSED_ON: &[&str] = &[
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

/// The exceptions. A registration names its datacenter in the body.
const AT_HOME: &[&str] = &[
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
