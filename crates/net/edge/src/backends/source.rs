//! Which instances the backends need from the catalog.

use tokio::sync::watch;
use tribune_balancer::LoadBalancer;
use tribune_balancer::proxy::Instances;
use tribune_routes::model::{BackendKey, Subset};

/// The instances that a query asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub service: String,
    /// Empty for the agent's own.
    pub datacenter: String,
    pub tags: Vec<String>,
    pub filter: String,
    /// True for the service's members of the mesh: `health/connect` instead of `health/service`.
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

    /// None if the rows that declare the backend are also its instances.
    pub(super) fn of(key: &BackendKey, datacenter: &str) -> Option<Source> {
        let (tags, filter) = match &key.subset {
            Subset::Declared(_) if !key.is_mesh => return None,
            Subset::Declared(_) | Subset::All => (Vec::new(), String::new()),
            Subset::Selected { tags, filter } => (tags.clone(), filter.clone()),
        };
        let service = key.service.clone();
        let datacenter = datacenter.to_owned();
        Some(Source {
            service,
            datacenter,
            tags,
            filter,
            is_mesh: key.is_mesh,
        })
    }
}

/// A source that has no feed yet.
pub(crate) enum Demand {
    Backends {
        source: Source,
        needed: watch::Receiver<()>,
    },
    Host {
        source: Source,
        instances: Instances,
    },
}

impl Demand {
    /// For a service that the host of a request has named.
    pub(super) fn of_host(instances: Instances, balancer: &LoadBalancer) -> Demand {
        Demand::Host {
            source: Source::of_service(instances.service(), balancer),
            instances,
        }
    }
}
