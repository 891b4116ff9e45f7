//! What the HTTP API and the metrics say about front doors. Consul has no such routes.
//! Invariant: a report contains no secret.

use serde::{Deserialize, Serialize};
use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_api::time::GoTime;

use crate::explain::{Explanation, RouteRow, WarningRow};

pub const ROUTES_PATH: &str = "/v1/agent/load-balancers/routes";
pub const URL_PATH: &str = "/v1/agent/why/url";

/// Which rows a [`RoutesReport`] has.
#[derive(Clone, Debug, Default)]
pub struct RoutesQuery {
    /// Only the rows that contain this, in any case.
    pub search: String,
    /// How many routes are skipped.
    pub offset: usize,
    /// Of routes, of warnings and of certificates.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutesReport {
    pub listeners: Vec<ListenerRow>,
    /// Why the routes may be outdated or incomplete.
    pub problems: Vec<String>,
    /// Of those that match a request, the first wins.
    pub routes: Vec<RouteRow>,
    /// All that the search finds.
    pub route_count: usize,
    pub warnings: Vec<WarningRow>,
    pub warning_count: usize,
    pub certificates: Vec<CertificateRow>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ListenerRow {
    pub name: String,
    pub address: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CertificateRow {
    pub names: Vec<String>,
    /// Empty if it comes from ACME.
    pub file: String,
    /// None if there is none that can be used.
    pub expires: Option<GoTime>,
    /// Empty if all is well.
    pub problem: String,
}

/// The state of a front door in numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    /// Requests fail, because it cannot read the catalog or has no certificate for the mesh.
    pub is_failing: bool,
    /// The front door cannot update what it has read.
    pub is_outdated: bool,
    pub closed_routes: usize,
    /// The warnings about tags that close a route or leave it out.
    pub refused_tags: usize,
}

/// What one front door would do with a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UrlReport {
    /// The address of the listener.
    pub listen: String,
    /// Why the table may be outdated or incomplete, or a handshake may fail.
    pub problems: Vec<String>,
    pub explanation: Explanation,
    /// Why the request would fail although the table says otherwise. Empty if nothing is known.
    pub obstacle: String,
    /// The one for its host, with TLS.
    pub certificate: Option<CertificateRow>,
    /// The route's instances, if the request gets that far.
    pub backends: Vec<BalancedService>,
    /// True while the instances of the service that the host names are being read. Ask again.
    pub is_pending: bool,
}

impl UrlReport {
    /// True if the route has backends, and none of their instances gets requests.
    pub fn lacks_instances(&self) -> bool {
        !self.backends.is_empty() && !self.instances().any(|instance| self.is_used(instance))
    }

    /// True if no instance works, so that requests go to the ejected ones.
    pub fn uses_last_resort(&self) -> bool {
        self.instances().all(|instance| !instance.out.is_empty())
            && self.instances().any(is_ejected)
    }

    pub fn is_used(&self, instance: &BalancedInstance) -> bool {
        instance.out.is_empty() || is_ejected(instance) && self.uses_last_resort()
    }

    pub fn instances(&self) -> impl Iterator<Item = &BalancedInstance> {
        self.backends.iter().flat_map(|backend| &backend.instances)
    }
}

/// True if the instance has failed, and gets no requests for a while.
pub fn is_ejected(instance: &BalancedInstance) -> bool {
    !instance.retry_in.to_std().is_zero()
}
