//! Selects the instances of a prepared query in one datacenter, and ranks how usable they are.

use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_mesh_control_core::FailoverRank;
use tribune_mesh_control_core::endpoints::{Endpoints, ServiceBehindProxies, has_proxies};
use tribune_state::catalog::{CatalogBody, ServiceRead};
use tribune_state::prepared_query::execute::{Execution, QueryTarget, ServiceQuery, selects};
use tribune_state::query::instances as instances_query;
use tribune_state::{Body, Index};

/// Who runs a prepared query: a client that asks once, a watch, or a mesh proxy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A client runs the query once, through HTTP or DNS, instead of watching it. The instances are
    /// shuffled, to spread clients over them.
    Lookup,
    /// A client watches the query's result for changes. Unlike for a single lookup, the service
    /// instances are not shuffled, because every new order would look like a changed result.
    Watch,
    /// A mesh proxy uses the query to find the addresses of an upstream service.
    ///
    /// In the mesh, those addresses may belong to sidecars or gateways in front of the service. So
    /// the decision to fail over also considers the health of the service behind them.
    Upstream,
}

/// The instances that a prepared query selects for one target: a service in a datacenter.
pub(super) struct Candidate {
    pub(super) found: Execution,
    /// The index of the catalog's answer.
    pub(super) index: Index,
    /// How suitable the instances in `found` are for receiving traffic. `Normal` is best. Higher
    /// ranks, such as `Drained`, make the query look for a better datacenter or service.
    pub(super) rank: FailoverRank,
}

impl Candidate {
    pub(super) fn ends_failover(&self) -> bool {
        !self.found.instances.is_empty() && self.rank == FailoverRank::Normal
    }

    /// True if this result should be used instead of `earlier`, the best one that has arrived so
    /// far. An empty `earlier` is always replaced. Otherwise this result must have instances, and
    /// they must be in a better condition (a lower `FailoverRank`).
    pub(super) fn replaces(&self, earlier: &Candidate) -> bool {
        if earlier.found.instances.is_empty() {
            return true;
        }
        !self.found.instances.is_empty() && self.rank < earlier.rank
    }
}

/// Runs `query` for one `target`, which names a service and a datacenter. Reads the service's
/// instances from that datacenter's catalog, and keeps those that match the query.
pub(super) async fn candidate(
    cluster: &dyn Cluster,
    target: &QueryTarget,
    query: &ServiceQuery,
    read: Read,
    purpose: Purpose,
) -> Result<Candidate, ClusterError> {
    let service_read = ServiceRead {
        service: target.service.as_str().into(),
        ..ServiceRead::default()
    };
    // With `connect`, this read finds the instances that accept mesh connections, such as proxies.
    let wanted = instances_query(ServiceRead {
        connect: query.connect,
        ..service_read.clone()
    });
    let response = cluster.ask(wanted.query.into(), read.clone()).await?;
    // The answer lists the instances, unless the read has exceeded its limit on work
    // (`CatalogBody::TooCostly`). Report that case as `AnswerTooLong`.
    let Body::Catalog(CatalogBody::Instances(registered)) = &response.answer().body else {
        return Err(ClusterError::AnswerTooLong);
    };
    let instances: Vec<_> = registered
        .iter()
        .filter(|instance| selects(query, instance))
        .cloned()
        .collect();
    let mut rank = FailoverRank::Normal;
    if purpose == Purpose::Upstream {
        let mut behind_proxies = None;
        if has_proxies(&instances) {
            // The health of the instances behind the proxies counts too, so read the service again
            // without `connect`.
            let service_instances = cluster.read(instances_query(service_read), read).await?;
            let is_filtered = service_instances.shared().answer().is_filtered;
            let subset = None;
            // If ACLs hide all of the service's instances, this gives `None`, and the proxies are
            // ranked by their own health alone.
            behind_proxies = ServiceBehindProxies::new(&service_instances, is_filtered, subset);
        }
        rank = Endpoints::new(&instances, behind_proxies, query.only_passing).rank_in_query();
    }
    let found = Execution {
        service: target.service.clone(),
        instances,
        datacenter: target.datacenter.clone(),
        is_filtered: response.answer().is_filtered,
        ..Execution::default()
    };
    Ok(Candidate {
        found,
        index: response.answer().index,
        rank,
    })
}
