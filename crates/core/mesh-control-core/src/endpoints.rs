//! Turns the answers of the catalog into what a proxy gets: the endpoints that it connects to, and
//! their rank in a failover. Agents use it for upstreams, and servers for the prepared queries that
//! are upstreams.

use tribune_api::health::CheckServiceNode;
use tribune_state::catalog::Instance;
use tribune_state::filter::{Budget, Filter};

use crate::service_health::{self, FailoverRank};

/// The addresses to which a proxy can connect for one upstream destination. If an address is a
/// sidecar, its health includes the health of the service instance behind that sidecar.
pub struct Endpoints {
    pub rows: Vec<CheckServiceNode>,
    /// The priority of this destination among the targets of a failover.
    pub rank: FailoverRank,
}

/// The instances of a service that callers reach through sidecars or terminating gateways, rather
/// than directly.
pub struct ServiceBehindProxies {
    /// All instances of the service. Each sidecar is matched with its instance in this list, so
    /// that the sidecar inherits the instance's failing checks.
    for_sidecars: Vec<Instance>,
    /// The instances to which a terminating gateway forwards calls, limited to the requested
    /// subset. This is `None` if the list may be incomplete, because ACLs have hidden some
    /// instances or the subset's filter was too expensive to evaluate.
    for_gateways: Option<Vec<Instance>>,
}

impl Endpoints {
    /// Computes the health of `endpoints`, the addresses that a caller in the mesh connects to.
    /// Also computes their `rank`, which says whether the caller should prefer its other failover
    /// targets to these endpoints.
    ///
    /// An endpoint is usually a sidecar or a gateway, and `behind_proxies` lists the service
    /// instances to which those forward calls. A sidecar inherits the failing checks of its
    /// instance. A gateway gets a worse rank if none of its instances is healthy. If
    /// `behind_proxies` is `None`, only the endpoints' own checks count.
    pub fn new(
        endpoints: &[Instance],
        behind_proxies: Option<ServiceBehindProxies>,
        only_passing: bool,
    ) -> Endpoints {
        let mut rows = health_rows(endpoints);
        // The health of the service instances behind the gateways, which affects this destination's
        // place in the failover order. It stays `None` if no endpoint is a gateway, or if those
        // instances are not fully known.
        let mut behind_gateways = None;
        if let Some(ServiceBehindProxies {
            for_sidecars,
            for_gateways,
        }) = behind_proxies
        {
            service_health::join_instances(&mut rows, &health_rows(&for_sidecars));
            if rows.iter().any(service_health::is_gateway) {
                behind_gateways = for_gateways.as_deref().map(health_rows);
            }
        }
        if only_passing {
            rows.retain(service_health::is_passing);
        }
        let rank = FailoverRank::of(&rows, behind_gateways.as_deref(), only_passing);
        Endpoints { rows, rank }
    }

    /// A server that runs a prepared query for a proxy must pick one of the query's failover
    /// targets. It calls this function on the endpoints of each target, to find out how good a
    /// choice that target is.
    ///
    /// `self.rank` does not penalize a target without healthy endpoints, because a proxy normally
    /// skips such a target by itself. But with a prepared query, the proxy sees only the target
    /// that the server picks. So this function gives such a target the worst rank.
    pub fn rank_in_query(&self) -> FailoverRank {
        // If the caller wanted only passing endpoints, `new` has already removed the others.
        let only_passing = false;
        if service_health::usable(&self.rows, only_passing).is_empty() {
            return FailoverRank::Failing;
        }
        self.rank
    }
}

impl ServiceBehindProxies {
    /// Collects the instances of a service, so that their health can be applied to the sidecars and
    /// gateways in front of them. `is_filtered` is true if ACLs have hidden some of the instances.
    ///
    /// Returns `None` if ACLs have hidden all instances. With an empty list, every sidecar would
    /// seem to have lost its instance, and callers would use the sidecars only as a last resort.
    pub fn new(
        instances: &[Instance],
        is_filtered: bool,
        subset: Option<&Filter>,
    ) -> Option<ServiceBehindProxies> {
        if is_filtered && instances.is_empty() {
            return None;
        }
        let budget = Budget::default();
        let mut in_subset = instances.to_vec();
        if let Some(subset) = subset {
            in_subset.retain(|instance| subset.matches(instance, &budget));
        }
        // `instances` lists the instances of a service, whose health also counts for the sidecars
        // and gateways in front of them. The list is incomplete if ACLs hide some instances, or if
        // the subset's filter expression has exceeded its evaluation budget.
        //
        // A terminating gateway counts as failing if none of the instances is healthy. Only a
        // complete list can show that, so gateways get no list otherwise. Each sidecar needs only
        // its own instance, so sidecars always get the list.
        let is_complete = !is_filtered && !budget.is_exceeded();
        Some(ServiceBehindProxies {
            for_sidecars: instances.to_vec(),
            for_gateways: is_complete.then_some(in_subset),
        })
    }
}

/// Returns true if any endpoint is a proxy or a gateway, rather than a plain service instance.
pub fn has_proxies(endpoints: &[Instance]) -> bool {
    endpoints
        .iter()
        .any(|endpoint| !endpoint.service.kind.is_empty())
}

fn health_rows(instances: &[Instance]) -> Vec<CheckServiceNode> {
    instances.iter().map(health_row).collect()
}

/// Converts an instance to the form in which the health API shows it.
fn health_row(instance: &Instance) -> CheckServiceNode {
    CheckServiceNode {
        node: (&*instance.node).into(),
        service: (&*instance.service).into(),
        checks: instance
            .checks
            .iter()
            .map(|check| (&**check).into())
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_the_token_may_not_read_does_not_count_as_deregistered() {
        assert!(ServiceBehindProxies::new(&[], true, None).is_none());
        assert!(ServiceBehindProxies::new(&[], false, None).is_some());
    }

    #[test]
    fn only_a_prepared_query_moves_a_target_without_healthy_instances_back() {
        let endpoints = Endpoints::new(&[], None, false);
        assert_eq!(endpoints.rank, FailoverRank::Normal);
        assert_eq!(endpoints.rank_in_query(), FailoverRank::Failing);
    }
}
