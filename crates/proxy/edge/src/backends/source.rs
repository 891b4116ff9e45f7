//! Describes the catalog queries with which a load balancer finds the instances of its backends. A
//! backend is the set of instances to which a route sends traffic.

use tokio::sync::watch;
use tribune_balancer::LoadBalancer;
use tribune_balancer::proxy::Instances;
use tribune_routes::model::{BackendKey, Subset};

/// The instances that a query asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub service: String,
    /// The datacenter to query. An empty string means the agent's own datacenter.
    pub datacenter: String,
    /// The tags that an instance must have.
    pub tags: Vec<String>,
    /// A filter expression that an instance must match, or empty for no filter.
    pub filter: String,
    /// True to query the service's mesh members, with `health/connect` instead of `health/service`.
    pub is_mesh: bool,
}

impl Source {
    /// The instances of a service that the `tags` and the `filter` of a balancer select.
    pub fn of_service(service: &str, balancer: &LoadBalancer) -> Source {
        let (tags, filter) = balancer.selected(service);
        Source {
            service: service.to_owned(),
            datacenter: balancer.datacenter.clone(),
            tags: tags.to_vec(),
            filter: filter.to_owned(),
            is_mesh: false,
        }
    }

    /// Returns the catalog query that finds the instances of the backend `key`.
    ///
    /// Returns `None` if the backend is defined by service tags and does not use the mesh. Its
    /// instances were already fetched together with those tags.
    pub(super) fn of(key: &BackendKey, datacenter: &str) -> Option<Source> {
        let (tags, filter) = match &key.subset {
            Subset::Declared(_) if !key.is_mesh => return None,
            Subset::Declared(_) | Subset::All => (Vec::new(), String::new()),
            Subset::Selected { tags, filter } => (tags.clone(), filter.clone()),
        };
        Some(Source {
            service: key.service.clone(),
            datacenter: datacenter.to_owned(),
            tags,
            filter,
            is_mesh: key.is_mesh,
        })
    }
}

/// Asks for a new `CatalogWatch`, which runs a catalog query to keep the load balancer's list of a
/// service's instances up to date.
pub(crate) enum CatalogWatchRequest {
    /// A catalog query for the instances of a service that a route names explicitly.
    Backends {
        source: Source,
        /// Carries no messages. Its sender is dropped when no backend needs the query anymore.
        needed: watch::Receiver<()>,
    },
    /// A query for the instances of a service that an HTTP request has named in its `Host` header.
    /// This is used with the setting `service = "*"`.
    Host {
        source: Source,
        /// The service's list of instances, which is updated with each result of the catalog query
        /// `source`.
        instances: Instances,
    },
}

impl CatalogWatchRequest {
    /// Describes the catalog query that keeps `instances` up to date. This is used with the setting
    /// `service = "*"`, where the host name of each HTTP request selects a service.
    pub(super) fn of_host(instances: Instances, balancer: &LoadBalancer) -> CatalogWatchRequest {
        CatalogWatchRequest::Host {
            source: Source::of_service(instances.service(), balancer),
            instances,
        }
    }
}
